//! Translates the patterns of each dialect into globs.

use globset::{Glob, GlobBuilder};

/// Maximum length of an `Include` or `Trigger` pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

/// The rules by which a key's patterns are read. Unless a dialect says otherwise, a pattern must
/// match the whole path, `*` and `?` stop at `/`, and `!` is an ordinary character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PatternDialect {
    /// For `results:` and the members of a uv workspace. A leading `./` is ignored.
    Plain,
    /// For `code:`. `*` and `?` also match `/`, and a directory selects everything in it.
    Code,
    /// For an input's `include:` and a data check's `files:`. A pattern without `/` matches a name
    /// at any depth, a directory selects everything in it, and a leading `!` excludes. If no
    /// pattern includes, every path that is not excluded is selected.
    Include,
    /// For a trigger's `branches:`, `tags:` and `paths:`. `**` crosses `/` even as part of a name,
    /// and a leading `!` excludes.
    Trigger,
}

impl PatternDialect {
    /// Returns whether `pattern` excludes what it matches.
    pub(super) fn is_negated(self, pattern: &str) -> bool {
        matches!(self, Self::Include | Self::Trigger) && pattern.starts_with('!')
    }

    /// Returns each glob that `pattern` stands for, or the reason why it is invalid.
    pub(super) fn globs(self, pattern: &str) -> Vec<Result<Glob, String>> {
        match self.glob_texts(pattern) {
            Ok(texts) => texts.iter().map(|text| self.parse_glob(text)).collect(),
            Err(reason) => vec![Err(reason.to_owned())],
        }
    }

    fn glob_texts(self, pattern: &str) -> Result<Vec<String>, &'static str> {
        let body = if self.is_negated(pattern) { &pattern[1..] } else { pattern };
        match self {
            Self::Plain => Ok(vec![body.strip_prefix("./").unwrap_or(body).to_owned()]),
            Self::Code => Ok(vec![body.to_owned(), format!("{}/**", body.trim_end_matches('/'))]),
            Self::Include => {
                let path = anchor_at_root(body)?;
                let contents = format!("{path}/**");
                Ok(if body.ends_with('/') { vec![contents] } else { vec![path, contents] })
            }
            Self::Trigger if body.is_empty() => Err("the pattern is empty"),
            Self::Trigger if pattern.len() > PATTERN_BYTES_MAX => {
                Err("the pattern is longer than 256 bytes")
            }
            Self::Trigger if body.contains(char::is_control) => {
                Err("the pattern contains a control character")
            }
            Self::Trigger => Ok(vec![widen_double_stars(body)]),
        }
    }

    fn parse_glob(self, text: &str) -> Result<Glob, String> {
        GlobBuilder::new(text)
            .literal_separator(self != Self::Code)
            .backslash_escape(true)
            .build()
            .map_err(|error| error.kind().to_string())
    }
}

/// Returns the glob for a pattern, relative to the input's root and without a trailing `/`.
fn anchor_at_root(pattern: &str) -> Result<String, &'static str> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err("it is longer than 256 bytes");
    }
    if pattern.contains(char::is_control) {
        return Err("it contains a control character");
    }

    let pattern = pattern.strip_suffix('/').unwrap_or(pattern);
    let body = pattern.strip_prefix("./").or(pattern.strip_prefix('/')).unwrap_or(pattern);
    if body.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("it has an empty, `.` or `..` component");
    }
    Ok(if pattern.contains('/') { body.to_owned() } else { format!("**/{body}") })
}

/// Makes `**` cross `/` when it is only part of a component, as in `**.py`. `globset` would read
/// it as `*`.
fn widen_double_stars(pattern: &str) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\\' {
            out.push(c);
            out.extend(chars.next());
        } else if c == '*' && chars.peek() == Some(&'*') {
            while chars.next_if_eq(&'*').is_some() {}
            let starts_component = out.is_empty() || out.ends_with('/');
            let ends_component = matches!(chars.peek(), None | Some('/'));
            out.push_str(if starts_component && ends_component { "**" } else { "{*,*/**/*}" });
        } else {
            out.push(c);
        }
    }
    out
}
