//! Splits an expression into tokens.

use std::ops::Range;

use crate::expr::{ExprError, ExprErrorKind};
use crate::messages::excerpt;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    Int(i64),
    Float(f64),
    Text(String),
    Word(String),
    /// An operator or a bracket.
    Symbol(&'static str),
}

/// Matched in order, so each symbol must come before any symbol that is a prefix of it.
const SYMBOLS: &[&str] = &[
    "||", "&&", "==", "!=", "<=", ">=", "<", ">", "!", "+", "-", "*", "/", "%", "(", ")", "[", "]",
    ",", ".", "?", ":",
];

/// Returns all tokens of `source` with their byte ranges.
pub(super) fn tokens(source: &str) -> Result<Vec<(Token, Range<usize>)>, ExprError> {
    let mut tokens = Vec::new();
    let mut offset = 0;
    while let Some(first) = source[offset..].chars().next() {
        if first.is_ascii_whitespace() {
            offset += 1;
            continue;
        }

        let rest = &source[offset..];
        let (token, len) = if first.is_ascii_digit() {
            lex_number(rest, offset)?
        } else if first.is_ascii_alphabetic() || first == '_' {
            let len = word_len(rest);
            (Token::Word(rest[..len].to_owned()), len)
        } else if first == '"' || first == '\'' {
            lex_string(rest, first, offset)?
        } else if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            (Token::Symbol(symbol), symbol.len())
        } else {
            let span = offset..offset + first.len_utf8();
            let message = format!("unexpected character `{}`", excerpt(&first.to_string()));
            return Err(ExprError::new(ExprErrorKind::Syntax, span, message));
        };

        tokens.push((token, offset..offset + len));
        offset += len;
    }
    Ok(tokens)
}

fn word_len(rest: &str) -> usize {
    rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len())
}

fn lex_number(rest: &str, start: usize) -> Result<(Token, usize), ExprError> {
    let bytes = rest.as_bytes();
    let count_digits =
        |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let mut len = count_digits(0);
    let mut is_float = false;

    // A dot starts a fraction only if a digit follows, so `1.size()` is a method call.
    if bytes.get(len) == Some(&b'.') && bytes.get(len + 1).is_some_and(u8::is_ascii_digit) {
        len += 1;
        len += count_digits(len);
        is_float = true;
    }
    if matches!(bytes.get(len), Some(b'e' | b'E')) {
        let sign_len = usize::from(matches!(bytes.get(len + 1), Some(b'+' | b'-')));
        let exponent_len = count_digits((len + 1 + sign_len).min(bytes.len()));
        if exponent_len > 0 {
            len += 1 + sign_len + exponent_len;
            is_float = true;
        }
    }

    let text = &rest[..len];
    let token = if is_float {
        text.parse().ok().filter(|value: &f64| value.is_finite()).map(Token::Float)
    } else {
        text.parse().ok().map(Token::Int)
    };
    let has_word_suffix = bytes.get(len).is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    match token {
        Some(token) if !has_word_suffix => Ok((token, len)),
        _ => {
            let len = len + word_len(&rest[len..]);
            let message = format!("`{}` is not a valid 64-bit number", excerpt(&rest[..len]));
            Err(ExprError::new(ExprErrorKind::Syntax, start..start + len, message))
        }
    }
}

fn lex_string(rest: &str, quote: char, start: usize) -> Result<(Token, usize), ExprError> {
    let mut text = String::new();
    let mut chars = rest.char_indices().skip(1);
    while let Some((offset, c)) = chars.next() {
        if c == quote {
            return Ok((Token::Text(text), offset + 1));
        }
        if c != '\\' {
            text.push(c);
            continue;
        }

        match chars.next() {
            Some((_, 'n')) => text.push('\n'),
            Some((_, 't')) => text.push('\t'),
            Some((_, c @ ('\\' | '"' | '\''))) => text.push(c),
            escaped_char => {
                let len = escaped_char.map_or(1, |(_, c)| 1 + c.len_utf8());
                let span = start + offset..start + offset + len;
                let message = "unknown escape; expected `\\n`, `\\t`, `\\\\`, `\\\"` or `\\'`";
                return Err(ExprError::new(ExprErrorKind::Syntax, span, message));
            }
        }
    }

    let span = start..start + rest.len();
    Err(ExprError::new(ExprErrorKind::Syntax, span, "unterminated string"))
}
