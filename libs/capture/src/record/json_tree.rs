//! A JSON document as slices of its text. Unlike `serde_json::Value`, it keeps the order of fields,
//! repeated fields and the digits of numbers.

use std::borrow::Cow;

use serde::de::IgnoredAny;

/// Maximum nesting of a document, which bounds the stack.
const DEPTH_MAX: usize = 100;

#[derive(Debug)]
pub(super) enum JsonNode<'a> {
    /// The JSON text of a string, number, Boolean or null.
    Scalar(Cow<'a, str>),
    Array(Vec<JsonNode<'a>>),
    /// Each field's name is its JSON text, with the quotes.
    Object(Vec<(&'a str, JsonNode<'a>)>),
}

/// Returns whether the text is JSON as Python writes it, where a missing number is `NaN`.
pub(super) fn is_json(text: &str) -> bool {
    let is_strict = |text: &str| serde_json::from_str::<IgnoredAny>(text).is_ok();
    is_strict(text) || with_finite_numbers(text).is_some_and(|text| is_strict(&text))
}

/// Returns the text with 0 in place of each number that is not finite.
fn with_finite_numbers(mut text: &str) -> Option<String> {
    let mut output = String::with_capacity(text.len());
    while let Some(byte) = text.bytes().next() {
        if is_separator(byte) || matches!(byte, b'[' | b']' | b'{' | b'}') {
            output.push(byte.into());
            text = text.get(1..)?;
        } else {
            let scalar = take_scalar(&mut text)?;
            let is_finite = !matches!(scalar, "NaN" | "Infinity" | "-Infinity");
            output.push_str(if is_finite { scalar } else { "0" });
        }
    }
    Some(output)
}

/// Returns the string that a scalar's JSON text stands for, if it is a valid string.
pub(super) fn unquote(text: &str) -> Option<Cow<'_, str>> {
    let inner = text.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') {
        return serde_json::from_str::<String>(text).ok().map(Cow::Owned);
    }
    Some(Cow::Borrowed(inner))
}

impl<'a> JsonNode<'a> {
    /// Splits text that has passed [`is_json`]. Returns `None` if it is nested too deeply.
    pub(super) fn parse(mut text: &'a str) -> Option<Self> {
        Self::take(&mut text, 0)
    }

    fn take(text: &mut &'a str, depth: usize) -> Option<Self> {
        let opening = skip_separators(text)?;
        if !matches!(opening, b'[' | b'{') {
            return take_scalar(text).map(|scalar| Self::Scalar(scalar.into()));
        }
        if depth == DEPTH_MAX {
            return None;
        }

        *text = text.get(1..)?;
        let (mut items, mut fields) = (Vec::new(), Vec::new());
        while !matches!(skip_separators(text)?, b']' | b'}') {
            if opening == b'[' {
                items.push(Self::take(text, depth + 1)?);
            } else {
                fields.push((take_scalar(text)?, Self::take(text, depth + 1)?));
            }
        }

        *text = text.get(1..)?;
        Some(if opening == b'[' { Self::Array(items) } else { Self::Object(fields) })
    }

    /// Appends the document as JSON without spaces.
    pub(super) fn write(&self, output: &mut String) {
        match self {
            Self::Scalar(text) => output.push_str(text),
            Self::Array(items) => {
                output.push('[');
                for (position, item) in items.iter().enumerate() {
                    output.push_str(if position == 0 { "" } else { "," });
                    item.write(output);
                }
                output.push(']');
            }
            Self::Object(fields) => {
                output.push('{');
                for (position, (name, value)) in fields.iter().enumerate() {
                    output.push_str(if position == 0 { "" } else { "," });
                    output.push_str(name);
                    output.push(':');
                    value.write(output);
                }
                output.push('}');
            }
        }
    }
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b',' | b':')
}

/// Advances to the next value or closing bracket, and returns its first byte.
fn skip_separators(text: &mut &str) -> Option<u8> {
    *text = text.get(text.bytes().position(|byte| !is_separator(byte))?..)?;
    text.bytes().next()
}

fn take_scalar<'a>(text: &mut &'a str) -> Option<&'a str> {
    let bytes = text.as_bytes();
    let length = if bytes.first() == Some(&b'"') {
        let mut end = 1;
        loop {
            end += memchr::memchr2(b'"', b'\\', bytes.get(end..)?)?;
            if bytes[end] == b'"' {
                break end + 1;
            }
            end += 2;
        }
    } else {
        let is_end = |byte: &u8| is_separator(*byte) || matches!(byte, b']' | b'}');
        bytes.iter().position(is_end).unwrap_or(bytes.len())
    };

    let (scalar, rest) = text.split_at_checked(length)?;
    *text = rest;
    Some(scalar)
}
