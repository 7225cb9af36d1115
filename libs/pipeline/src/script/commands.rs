//! Groups the words of shell code into simple commands, for callers that edit the code.

use std::ops::Range;

use super::lexer::{TokenKind, tokenize};

/// A word of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandWord {
    /// The bytes of the source, with quotes.
    pub span: Range<usize>,
    /// The word without its quotes. Expansions are kept as written.
    pub text: String,
    /// Whether the word has neither a variable nor a command substitution.
    pub is_literal: bool,
}

/// The parts of shell code, without its redirections.
#[derive(Debug, Default)]
pub struct ShellCode {
    /// No command is empty.
    pub commands: Vec<Vec<CommandWord>>,
    pub comments: Vec<Range<usize>>,
    /// The lines of the here-documents.
    pub heredocs: Vec<Range<usize>>,
    /// Whether a `&` starts a command in the background.
    pub has_background_command: bool,
}

impl ShellCode {
    /// Splits `source`.
    ///
    /// # Errors
    /// Names the construct that is incomplete, such as "an unclosed quote".
    pub fn parse(source: &str) -> Result<Self, &'static str> {
        let tokens = tokenize(source).map_err(|incomplete| incomplete.description)?;
        let mut code = Self::default();

        // Besides blanks, the lexer skips only the here-documents that follow a line's end.
        let next_starts = tokens.iter().skip(1).map(|token| token.span.start).chain([source.len()]);
        for (token, next_start) in tokens.iter().zip(next_starts) {
            let skipped = token.span.end..next_start;
            if token.is_operator(&["\n"]) && !source[skipped.clone()].trim().is_empty() {
                code.heredocs.push(skipped);
            }
            if token.kind == TokenKind::Comment {
                code.comments.push(token.span.clone());
            }
            code.has_background_command |= token.is_operator(&["&"]);
        }

        for command in tokens.split(|token| matches!(token.kind, TokenKind::Operator(_))) {
            let words = command.iter().filter_map(|token| {
                let word = token.word()?;
                let (span, text) = (token.span.clone(), word.text.clone());
                Some(CommandWord { span, text, is_literal: !word.has_expansion })
            });
            code.commands.push(words.collect());
        }
        code.commands.retain(|words| !words.is_empty());
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_exclude_redirections_comments_and_here_documents() {
        let source = "A=\"é \\\"\" b\\ c \\\n 'it''$s' 2>&1 >log # no\ncat <<-'E' | x $(y (z); w)a \"$d\" \\$e\nit's\n\tE\nlast &";
        let code = ShellCode::parse(source).expect("valid");
        let shown = code.commands.iter().map(|words| {
            let words = words.iter().map(|word| (word.text.as_str(), word.is_literal));
            words.collect::<Vec<_>>()
        });
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                vec![("A=é \"", true), ("b c", true), ("it$s", true)],
                vec![("cat", true)],
                vec![("x", true), ("$(y (z); w)a", false), ("$d", false), ("$e", true)],
                vec![("last", true)],
            ]
        );
        assert_eq!(&source[code.comments[0].clone()], "# no");
        assert_eq!(&source[code.heredocs[0].clone()], "it's\n\tE\n");
        assert!(code.has_background_command);

        for unclosed in ["a 'b", "a \"b", "a $(b", "a `b", "${"] {
            assert!(ShellCode::parse(unclosed).is_err(), "{unclosed}");
        }
    }
}
