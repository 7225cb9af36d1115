//! Splits, quotes and edits shell code.

use std::borrow::Cow;
use std::ops::Range;

use runyard_pipeline::ShellCode;

/// Maximum size of a command or a batch script, in bytes.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// Splits `source`. The error gives the cause and the remedy.
pub(crate) fn parse(source: &str) -> Result<ShellCode, String> {
    if source.len() > COMMAND_BYTES_MAX {
        return Err("it is longer than 64 KiB: put it in a script, and name that".into());
    }
    ShellCode::parse(source).map_err(|construct| format!("it has {construct}: complete it"))
}

/// Quotes a path as a single shell word, if necessary. Unlike `shell_quote_if_needed`, it quotes `%`
/// and leaves an empty path empty.
pub(crate) fn quote_path_for_shell(path: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@,=:".contains(c);
    if path.chars().all(is_plain) { path.into() } else { runyard_text::shell_quote(path).into() }
}

/// Splits `NAME=value`, if the name is that of a shell variable.
pub(crate) fn assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    })
}

/// Turns a program's arguments back into shell code. A single argument is shell code already.
pub fn command_from_arguments(arguments: &[String]) -> String {
    if let [code] = arguments {
        return code.clone();
    }

    let words = arguments.iter().map(|argument| match assignment(argument) {
        // With quotes around its name, an assignment would be the name of a program.
        Some((name, value)) => format!("{name}={}", runyard_text::shell_quote_if_needed(value)),
        None => runyard_text::shell_quote_if_needed(argument),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Replacements of parts of a text.
#[derive(Debug, Default)]
pub(crate) struct Edits(Vec<(Range<usize>, String)>);

impl Edits {
    pub(crate) fn replace(&mut self, span: Range<usize>, text: impl Into<String>) {
        self.0.push((span, text.into()));
    }

    /// Returns the edited text. Of edits that overlap, the one that starts first applies.
    pub(crate) fn apply(mut self, source: &str) -> String {
        self.0.sort_by_key(|(span, _)| (span.start, span.end));
        let (mut edited, mut offset) = (String::new(), 0);
        for (span, text) in self.0 {
            if span.start >= offset {
                edited.extend([&source[offset..span.start], &text]);
                offset = span.end;
            }
        }
        edited + &source[offset..]
    }
}
