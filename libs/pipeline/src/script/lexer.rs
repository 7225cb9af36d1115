//! Splits shell code into words, operators, redirections and comments, following the POSIX rules
//! for quotes, substitutions and here-documents. Nothing is expanded. Time is linear in the input,
//! and nesting uses no recursion.

use std::ops::Range;

/// Redirection operators. A longer operator comes before its prefixes, as in `OPERATORS`.
const REDIRECTIONS: &[&str] =
    &["<<<", "<<-", "&>>", "<<", ">>", "<&", ">&", "<>", ">|", "&>", "<", ">"];
const OPERATORS: &[&str] = &["&&", "||", ";;", "|&", "&", "|", ";", "(", ")", "\n"];

/// A token and its byte range in the script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShellToken {
    pub(super) kind: TokenKind,
    pub(super) span: Range<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TokenKind {
    Word(ShellWord),
    /// A control operator, such as `&&`, `|` or a newline.
    Operator(&'static str),
    /// A redirection with its target, such as `2> err.log`.
    Redirection,
    /// `<<WORD`. The document's lines produce no tokens.
    HereDocument,
    Comment,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ShellWord {
    /// The word without its quotes. Variables and substitutions stay as written.
    pub(super) text: String,
    /// Whether any part is quoted or escaped, so that the word cannot be a keyword.
    pub(super) is_quoted: bool,
    /// Whether the word has a `$` or a backtick that is neither escaped nor in single quotes.
    pub(super) has_expansion: bool,
    /// Whether the word contains a command substitution.
    pub(super) has_command_substitution: bool,
}

/// A construct that the script starts at byte `offset` and does not complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IncompleteScript {
    pub(super) offset: usize,
    /// The construct's name in messages, such as "an unclosed quote".
    pub(super) description: &'static str,
}

impl ShellToken {
    pub(super) fn word(&self) -> Option<&ShellWord> {
        match &self.kind {
            TokenKind::Word(word) => Some(word),
            _ => None,
        }
    }

    pub(super) fn is_operator(&self, operators: &[&str]) -> bool {
        matches!(self.kind, TokenKind::Operator(operator) if operators.contains(&operator))
    }

    pub(super) fn is_keyword(&self, keywords: &[&str]) -> bool {
        self.word().is_some_and(|word| !word.is_quoted && keywords.contains(&word.text.as_str()))
    }
}

impl ShellWord {
    /// Returns whether the word has the form `NAME=VALUE`.
    pub(super) fn is_assignment(&self) -> bool {
        self.text.split_once('=').is_some_and(|(name, _)| {
            name.starts_with(|c: char| !c.is_ascii_digit())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        })
    }
}

/// Returns the tokens of `script`.
pub(super) fn tokenize(script: &str) -> Result<Vec<ShellToken>, IncompleteScript> {
    let mut lexer = ShellLexer { script, offset: 0, delimiters: Vec::new() };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blanks();
        let start = lexer.offset;
        if lexer.rest().is_empty() {
            return Ok(tokens);
        }

        let kind = lexer.token()?;
        let ends_line = kind == TokenKind::Operator("\n");
        tokens.push(ShellToken { kind, span: start..lexer.offset });
        if ends_line {
            lexer.skip_here_documents();
        }
    }
}

struct ShellLexer<'s> {
    script: &'s str,
    offset: usize,
    /// The delimiters of the here-documents that start after the current line, each with whether
    /// leading tabs are ignored (`<<-`).
    delimiters: Vec<(String, bool)>,
}

impl<'s> ShellLexer<'s> {
    fn rest(&self) -> &'s str {
        &self.script[self.offset..]
    }

    fn take(&mut self, prefix: &str) -> bool {
        let is_next = self.rest().starts_with(prefix);
        self.offset += if is_next { prefix.len() } else { 0 };
        is_next
    }

    fn take_char(&mut self) -> Option<char> {
        let c = self.rest().chars().next()?;
        self.offset += c.len_utf8();
        Some(c)
    }

    /// Advances to the next newline and returns the text before it.
    fn take_line(&mut self) -> &'s str {
        let line = self.rest().split('\n').next().unwrap_or("");
        self.offset += line.len();
        line
    }

    fn skip_blanks(&mut self) {
        while self.take(" ") || self.take("\t") || self.take("\\\n") {}
    }

    fn skip_here_documents(&mut self) {
        for (delimiter, ignores_tabs) in std::mem::take(&mut self.delimiters) {
            loop {
                let line = self.take_line();
                let line = if ignores_tabs { line.trim_start_matches('\t') } else { line };
                if !self.take("\n") || line == delimiter {
                    break;
                }
            }
        }
    }

    fn token(&mut self) -> Result<TokenKind, IncompleteScript> {
        let start = self.offset;
        let rest = self.rest();
        if rest.starts_with('#') {
            self.take_line();
            return Ok(TokenKind::Comment);
        }

        let after_descriptor = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        let redirection =
            REDIRECTIONS.iter().find(|operator| after_descriptor.starts_with(**operator));
        if let Some(operator) = redirection
            && !is_process_substitution(after_descriptor)
        {
            self.offset += rest.len() - after_descriptor.len() + operator.len();
            self.skip_blanks();
            if self.is_at_word_end() || self.rest().starts_with('#') {
                return Err(IncompleteScript {
                    offset: start,
                    description: "a redirection without a file",
                });
            }

            let target = self.word()?;
            if matches!(*operator, "<<" | "<<-") {
                self.delimiters.push((target.text, *operator == "<<-"));
                return Ok(TokenKind::HereDocument);
            }
            return Ok(TokenKind::Redirection);
        }

        match OPERATORS.iter().copied().find(|operator| self.take(operator)) {
            Some(operator) => Ok(TokenKind::Operator(operator)),
            None => self.word().map(TokenKind::Word),
        }
    }

    fn is_at_word_end(&self) -> bool {
        let rest = self.rest();
        rest.is_empty()
            || rest.starts_with([' ', '\t', '\n', '&', '|', ';', '(', ')', '<', '>'])
                && !is_process_substitution(rest)
    }

    fn word(&mut self) -> Result<ShellWord, IncompleteScript> {
        let mut word = ShellWord::default();
        // The closing character and the start of each open quote or substitution, innermost last.
        // `$` stands for the quote that closes bash's `$'…'`, in which a backslash escapes.
        let mut open_constructs: Vec<(char, usize)> = Vec::new();
        let mut open_double_quotes = 0;

        while !(open_constructs.is_empty() && self.is_at_word_end()) {
            let start = self.offset;
            let innermost = open_constructs.last().copied();
            let Some(c) = self.take_char() else {
                let (closer, offset) = innermost.unwrap_or(('"', start));
                let is_quote = matches!(closer, '\'' | '"' | '$');
                let description =
                    if is_quote { "an unclosed quote" } else { "an unclosed substitution" };
                return Err(IncompleteScript { offset, description });
            };

            let innermost = innermost.map(|(closer, _)| closer);
            let closer = match (innermost, c) {
                (Some('\'' | '$'), '\'')
                | (Some('"'), '"')
                | (Some('`'), '`')
                | (Some(')'), ')')
                | (Some('}'), '}') => {
                    open_constructs.pop();
                    open_double_quotes -= usize::from(c == '"');
                    if !(open_constructs.is_empty() && matches!(c, '\'' | '"')) {
                        word.text.push(c);
                    }
                    continue;
                }
                (Some('\''), _) => None,
                (_, '\\') => {
                    let trailing_backslash =
                        IncompleteScript { offset: start, description: "a trailing backslash" };
                    let escaped = self.take_char().ok_or(trailing_backslash)?;
                    if escaped != '\n' {
                        word.text.push(escaped);
                        word.is_quoted = true;
                    }
                    continue;
                }
                (Some('$' | '`'), _) => None,
                (_, '$') if self.take("(") => Some(')'),
                (_, '$') if self.take("{") => Some('}'),
                (_, '`') => Some('`'),
                (Some('"'), _) => None,
                // In `"${name:-it's}"`, the apostrophe is an ordinary character.
                (Some('}'), '\'') if open_double_quotes > 0 => None,
                (None | Some(')'), '$') if self.take("'") => Some('$'),
                (_, '\'' | '"') => Some(c),
                (None, '<' | '>') if self.take("(") => Some(')'),
                (Some(')'), '(') => Some(')'),
                _ => None,
            };

            let is_verbatim = matches!(innermost, Some('\'' | '$')) || closer == Some('$');
            word.has_expansion |= matches!(c, '$' | '`') && !is_verbatim;

            let source_text = &self.script[start..self.offset];
            let is_arithmetic = source_text == "(" || self.rest().starts_with('(');
            word.has_command_substitution |=
                closer == Some('`') || closer == Some(')') && !is_arithmetic;
            if open_constructs.is_empty() && matches!(closer, Some('\'' | '"' | '$')) {
                word.is_quoted = true;
            } else {
                word.text.push_str(source_text);
            }

            open_double_quotes += usize::from(closer == Some('"'));
            open_constructs.extend(closer.map(|closer| (closer, start)));
        }
        Ok(word)
    }
}

fn is_process_substitution(text: &str) -> bool {
    text.starts_with("<(") || text.starts_with(">(")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(script: &str) -> Vec<&str> {
        tokenize(script).unwrap().into_iter().map(|token| &script[token.span]).collect()
    }

    #[test]
    fn operators_inside_quotes_and_substitutions_belong_to_the_word() {
        for word in [
            "'a && b # c'",
            r#""a \" | b""#,
            r"a\;b#c",
            r#""$(a ")" | b)""#,
            "${a:-b;c}",
            r#""${a:-it's}""#,
            "`a | b`",
            "$((1 << (2 | 3)))",
            r"$'a\'; b'",
            "<(a | b)",
            "é\\\né",
        ] {
            assert_eq!(written(&format!("x {word};y")), ["x", word, ";", "y"]);
        }
    }

    #[test]
    fn redirections_include_their_descriptor_and_target() {
        assert_eq!(written("a 2>&1 > 'b c'|d&>e"), ["a", "2>&1", "> 'b c'", "|", "d", "&>e"]);
    }

    #[test]
    fn here_document_lines_produce_no_tokens() {
        let script = "a <<'E' <<-F # c\nit's | x\nE\n\t(\n\tF\nb";
        assert_eq!(written(script), ["a", "<<'E'", "<<-F", "# c", "\n", "b"]);
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_analysed_without_panic(
            script in r#"(if |then |fi|for |do |done|case |in |esac|set -e|[aé1 \n'"`$(){}<>&|;#\\!=-]){0,30}"#,
        ) {
            for token in tokenize(&script).unwrap_or_default() {
                assert!(!script[token.span].is_empty());
            }
            crate::script::can_hide_failure(&script);
            crate::script::args_obstacle(&script);
            crate::script::invoked_files(&script);
            _ = crate::script::ShellCode::parse(&script);
        }
    }
}
