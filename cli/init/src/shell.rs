//! Splits shell code into simple commands and their words, each with its place in the source.

use std::ops::Range;

/// A word of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Word {
    /// The bytes of the source, with quotes.
    pub(crate) span: Range<usize>,
    /// The word without its quotes. Expansions are kept as written.
    pub(crate) text: String,
    /// Whether the program gets exactly `text`, because the shell expands nothing in it.
    pub(crate) is_literal: bool,
}

/// The commands and comments of shell code. Redirections and here-documents are in neither.
#[derive(Debug, Default)]
pub(crate) struct ShellCode {
    /// No command is empty.
    pub(crate) commands: Vec<Vec<Word>>,
    pub(crate) comments: Vec<Range<usize>>,
    pub(crate) heredocs: Vec<Range<usize>>,
    /// The offset of each `&` that starts a command in the background.
    pub(crate) background_operators: Vec<usize>,
}

/// Splits `source`. Fails if a quote or a substitution is not closed.
pub(crate) fn parse(source: &str) -> Result<ShellCode, String> {
    let mut code = ShellCode::default();
    let mut words: Vec<Word> = Vec::new();
    let mut redirection: Option<&str> = None;
    let mut heredoc_ends: Vec<String> = Vec::new();
    let mut offset = 0;

    while let Some(c) = source[offset..].chars().next() {
        let rest = &source[offset..];
        if rest.starts_with("\\\n") {
            offset += 2;
        } else if c == ' ' || c == '\t' {
            offset += 1;
        } else if c == '#' {
            let end = offset + rest.find('\n').unwrap_or(rest.len());
            code.comments.push(offset..end);
            offset = end;
        } else if c == '<' || c == '>' || rest.starts_with("&>") {
            // The `2` of `2>` is not an argument.
            words.pop_if(|word| word.span.end == offset && word.text.parse::<u8>().is_ok());
            let length = rest.find(|c| !"<>&".contains(c)).unwrap_or(rest.len());
            redirection = Some(&rest[..length]);
            offset += length;
        } else if "\n;&|()".contains(c) {
            code.commands.extend((!words.is_empty()).then(|| std::mem::take(&mut words)));
            redirection = None;
            if c == '&' && !rest.starts_with("&&") && !source[..offset].ends_with(['&', '|', ';']) {
                code.background_operators.push(offset);
            }
            offset += 1;
            if c == '\n' {
                for end in heredoc_ends.drain(..) {
                    let start = offset;
                    offset += heredoc_len(&source[start..], &end);
                    code.heredocs.push(start..offset);
                }
            }
        } else {
            let word = read_word(source, offset)?;
            offset = word.span.end;
            match redirection.take() {
                Some("<<") => heredoc_ends.push(word.text.trim_start_matches('-').to_owned()),
                Some(_) => {}
                None => words.push(word),
            }
        }
    }

    code.commands.extend((!words.is_empty()).then_some(words));
    Ok(code)
}

/// Returns the length of `text` up to and including the line `end`.
fn heredoc_len(text: &str, end: &str) -> usize {
    let mut length = 0;
    for line in text.split_inclusive('\n') {
        length += line.len();
        if line.trim() == end {
            break;
        }
    }
    length
}

fn read_word(source: &str, start: usize) -> Result<Word, String> {
    let mut word = Word { span: start..source.len(), text: String::new(), is_literal: true };
    let mut quote = None;
    let mut chars = source[start..].char_indices().peekable();

    while let Some((index, c)) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some('\''), _) => word.text.push(c),
            (None, '\'' | '"') => quote = Some(c),
            (_, '\\') => match chars.next().map(|(_, escaped)| escaped) {
                None | Some('\n') => {}
                Some(escaped) if quote.is_none() || "$`\"\\".contains(escaped) => {
                    word.text.push(escaped);
                }
                Some(other) => word.text.extend(['\\', other]),
            },
            (_, '$' | '`') => {
                word.is_literal = false;
                word.text.push(c);
                let (open, close) = match (c, chars.peek()) {
                    ('`', _) => ('`', '`'),
                    (_, Some((_, '('))) => ('(', ')'),
                    (_, Some((_, '{'))) => ('{', '}'),
                    _ => continue,
                };

                let mut depth = usize::from(c == '`');
                loop {
                    let (_, inner) = chars.next().ok_or(format!("a `{close}` is missing"))?;
                    word.text.push(inner);
                    depth =
                        if inner == close { depth - 1 } else { depth + usize::from(inner == open) };
                    if depth == 0 {
                        break;
                    }
                }
            }
            (None, _) if " \t\n;&|()<>".contains(c) => {
                word.span.end = start + index;
                break;
            }
            _ => {
                word.is_literal &= quote.is_some() || !"*?[{~".contains(c);
                word.text.push(c);
            }
        }
    }
    quote.map_or(Ok(word), |quote| Err(format!("a closing {quote} is missing")))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_exclude_redirections_comments_and_here_documents() {
        let source = "A=\"é \\\" \\d\" b\\ c \\\n 'it''s' 2>&1 >log # no\ncat <<-'E' | x $(y (z); w)a ~/d\nit's\n\tE\nlast";
        let code = parse(source).expect("valid");
        let shown = code.commands.iter().map(|words| {
            let words = words.iter().map(|word| (word.text.as_str(), word.is_literal));
            words.collect::<Vec<_>>()
        });
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                vec![("A=é \" \\d", true), ("b c", true), ("its", true)],
                vec![("cat", true)],
                vec![("x", true), ("$(y (z); w)a", false), ("~/d", false)],
                vec![("last", true)],
            ]
        );
        for unclosed in ["a 'b", "a \"b", "a $(b", "a `b", "${"] {
            assert!(parse(unclosed).is_err(), "{unclosed}");
        }
    }
}
