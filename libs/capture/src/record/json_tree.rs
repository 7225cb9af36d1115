//! A JSON document as slices of its text. Unlike `serde_json::Value`, it keeps the order of fields,
//! repeated fields and the digits of numbers.

use std::borrow::Cow;

use runyard_tables::Json;

#[derive(Debug)]
pub(super) enum JsonNode<'a> {
    /// The JSON text of a string, number, Boolean or null.
    Scalar(Cow<'a, str>),
    Array(Vec<JsonNode<'a>>),
    /// Each field's name is its JSON text, with the quotes.
    Object(Vec<(&'a str, JsonNode<'a>)>),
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
    /// Splits a value, whose nesting the scanner has bounded.
    pub(super) fn of(document: Json<'a>) -> Option<Self> {
        Self::take(&mut document.text())
    }

    fn take(text: &mut &'a str) -> Option<Self> {
        let opening = skip_separators(text)?;
        if !matches!(opening, b'[' | b'{') {
            return take_scalar(text).map(|scalar| Self::Scalar(scalar.into()));
        }

        *text = text.get(1..)?;
        let (mut items, mut fields) = (Vec::new(), Vec::new());
        while !matches!(skip_separators(text)?, b']' | b'}') {
            if opening == b'[' {
                items.push(Self::take(text)?);
            } else {
                fields.push((take_scalar(text)?, Self::take(text)?));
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

/// Advances to the next value or closing bracket, and returns its first byte.
fn skip_separators(text: &mut &str) -> Option<u8> {
    let is_separator = |byte: u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b',' | b':');
    *text = text.get(text.bytes().position(|byte| !is_separator(byte))?..)?;
    text.bytes().next()
}

fn take_scalar<'a>(text: &mut &'a str) -> Option<&'a str> {
    let scalar = Json::parse(text)?.text();
    *text = text.get(scalar.len()..)?;
    Some(scalar)
}
