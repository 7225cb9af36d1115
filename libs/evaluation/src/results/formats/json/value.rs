//! A valid JSON value as a slice of its file, taken apart on demand.

use std::borrow::Cow;
use std::fmt::Write;

use super::scan::{SyntaxError, end_of_value, skip_space};
use crate::results::cell::{Cell, CellKind};

/// The text of one valid value, without surrounding space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    /// Validates and returns the value that starts at `position`.
    pub(super) fn parse(text: &'a str, position: usize) -> Result<Self, SyntaxError> {
        let depth = 0;
        Ok(Self(&text[position..end_of_value(text.as_bytes(), position, depth)?]))
    }

    pub(super) fn text(self) -> &'a str {
        self.0
    }

    /// Returns the value's position in the text that it was parsed from.
    pub(super) fn offset_in(self, text: &str) -> usize {
        self.0.as_ptr().addr() - text.as_ptr().addr()
    }

    pub(super) fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub(super) fn is_list(self) -> bool {
        self.0.starts_with('[')
    }

    /// Returns a list's items, or an object's keys and values in turn.
    pub(super) fn items(self) -> impl Iterator<Item = Self> + Clone {
        let mut position = if self.is_list() || self.is_object() { 1 } else { self.0.len() };
        std::iter::from_fn(move || {
            let bytes = self.0.as_bytes();
            let start = skip_space(bytes, position);
            let item = Self::parse(self.0, start).ok()?;
            position = skip_space(bytes, start + item.0.len()) + 1;
            Some(item)
        })
    }

    /// Returns an object's keys and values in the file's order; nothing for other values.
    pub(super) fn entries(self) -> impl Iterator<Item = (Cow<'a, str>, Self)> + Clone {
        let mut items = if self.is_object() { self } else { Self("{}") }.items();
        std::iter::from_fn(move || Some((items.next()?.string(), items.next()?)))
    }

    /// Returns a string's contents, or the text of any other value.
    pub(super) fn string(self) -> Cow<'a, str> {
        let Some(inner) = self.0.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
            return Cow::Borrowed(self.0);
        };
        if !inner.contains('\\') {
            return Cow::Borrowed(inner);
        }
        // Only half of a surrogate pair fails, which Python writes for text cut inside an emoji.
        serde_json::from_str(self.0).map_or(Cow::Borrowed(inner), Cow::Owned)
    }

    /// Returns the value as a cell, whose text may be kept in `buffer`. Numbers keep their digits.
    pub(super) fn cell<'b>(self, buffer: &'b mut String) -> Cell<'b>
    where
        'a: 'b,
    {
        match self.0.as_bytes() {
            b"null" => Cell::new(CellKind::Null, ""),
            b"true" | b"false" => Cell::new(CellKind::Bool, self.0),
            [b'"', ..] => match self.string() {
                Cow::Borrowed(text) => Cell::new(CellKind::Text, text),
                Cow::Owned(text) => {
                    *buffer = text;
                    Cell::new(CellKind::Text, buffer)
                }
            },
            [b'[' | b'{', ..] => {
                buffer.clear();
                self.write_compact(buffer);
                Cell::new(CellKind::Nested, buffer)
            }
            _ => Cell::new(CellKind::Number, self.0),
        }
    }

    /// Writes the value without space and with sorted keys, so that equal values have equal texts.
    fn write_compact(self, out: &mut String) {
        if self.is_list() {
            out.push('[');
            for (index, item) in self.items().enumerate() {
                out.push_str(if index == 0 { "" } else { "," });
                item.write_compact(out);
            }
            out.push(']');
        } else if self.is_object() {
            let mut entries: Vec<_> = self.entries().collect();
            entries.sort_by(|(key_a, _), (key_b, _)| key_a.cmp(key_b));
            out.push('{');
            for (index, (key, value)) in entries.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { "," });
                write_cell(out, Cell::new(CellKind::Text, key));
                out.push(':');
                value.write_compact(out);
            }
            out.push('}');
        } else {
            write_cell(out, self.cell(&mut String::new()));
        }
    }
}

/// Writes a cell as standard JSON, in which a number that is not finite has to be a string.
pub(in crate::results::formats) fn write_cell(out: &mut String, cell: Cell<'_>) {
    let needs_escape = |byte: u8| byte < b' ' || byte == b'"' || byte == b'\\';
    match cell.kind {
        CellKind::Null => out.push_str("null"),
        CellKind::Text if cell.text.bytes().any(needs_escape) => {
            let _ = write!(out, "{}", serde_json::Value::from(cell.text));
        }
        CellKind::Text => out.extend(["\"", cell.text, "\""]),
        CellKind::Number => out.push_str(match cell.text.parse::<f64>() {
            Ok(number) if number.is_nan() => "\"NaN\"",
            Ok(f64::INFINITY) => "\"Infinity\"",
            Ok(f64::NEG_INFINITY) => "\"-Infinity\"",
            _ => cell.text,
        }),
        _ => out.push_str(cell.text),
    }
}
