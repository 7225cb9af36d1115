//! A valid JSON value as a slice of its file, taken apart on demand.

pub(crate) mod scan;

use std::borrow::Cow;
use std::fmt::Write;

use scan::{EntrySpan, end_of_container, end_of_value, end_of_value_with_entries, skip_space};

use crate::cell::{Cell, CellKind};

/// The number of values for which a row has room at first.
const ROW_CAPACITY: usize = 32;

/// The text of one valid value, without surrounding space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Json<'a>(pub(crate) &'a str);

/// The error of [`Json::parse_document`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotJson {
    Invalid,
    /// The text has more than 128 levels of nesting, and may be valid.
    TooDeep,
}

/// Memory that is reused for the text of one cell after another.
#[derive(Debug, Default)]
pub struct CellBuffer {
    text: String,
    /// A string inside a list or an object, without its escapes.
    inner_string: String,
    /// The entries of the objects that are being written, from the outermost.
    entries: Vec<EntrySpan>,
    keeps_key_order: bool,
}

impl CellBuffer {
    pub(crate) fn new(keeps_key_order: bool) -> Self {
        Self { keeps_key_order, ..Self::default() }
    }
}

impl<'a> Json<'a> {
    /// Returns the value with which `text` starts, if it is valid.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (position, depth) = (0, 0);
        Some(Self(&text[..end_of_value(text.as_bytes(), position, depth).ok()?]))
    }

    /// Returns the one value in `text`, which may have space around it.
    ///
    /// # Errors
    /// If the text is anything else, or is nested too deeply to tell.
    pub fn parse_document(text: &'a str) -> Result<Self, NotJson> {
        let (bytes, depth) = (text.as_bytes(), 0);
        let start = skip_space(bytes, 0);
        match end_of_value(bytes, start, depth) {
            Ok(end) if skip_space(bytes, end) == bytes.len() => Ok(Self(&text[start..end])),
            Err(error) if error.is_too_deep => Err(NotJson::TooDeep),
            _ => Err(NotJson::Invalid),
        }
    }

    /// Returns the items of the valid list with which `text` starts, in one pass.
    pub fn parse_list(text: &'a str) -> Option<Vec<Self>> {
        if !text.starts_with('[') {
            return None;
        }
        let (mut items, start, depth) = (Vec::with_capacity(ROW_CAPACITY), 0, 0);
        let visit = |(_, item): EntrySpan| items.push(Self(&text[item]));
        end_of_container(text.as_bytes(), start, b']', depth, visit).ok()?;
        Some(items)
    }

    /// Returns the entries of the only object in a valid `[{…}]`, in one pass.
    pub fn parse_only_row(text: &'a str) -> Option<Vec<(Cow<'a, str>, Self)>> {
        if !text.starts_with("[{") {
            return None;
        }
        let (mut entries, start, depth) = (Vec::with_capacity(ROW_CAPACITY), 1, 1);
        let has_escapes = memchr::memchr(b'\\', text.as_bytes()).is_some();
        let visit = |(key, value): EntrySpan| {
            let key = Self(&text[key]);
            let name = if has_escapes { key.string() } else { Cow::Borrowed(key.inside_quotes()) };
            entries.push((name, Self(&text[value])));
        };
        let end = end_of_container(text.as_bytes(), start, b'}', depth, visit).ok()?;
        (&text[end..] == "]").then_some(entries)
    }

    /// Returns the value's position in the text that it was parsed from.
    pub(crate) fn offset_in(self, text: &str) -> usize {
        self.0.as_ptr().addr() - text.as_ptr().addr()
    }

    /// Returns the value as it is written.
    pub fn text(self) -> &'a str {
        self.0
    }

    pub fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub fn is_list(self) -> bool {
        self.0.starts_with('[')
    }

    /// Returns a list's items, or an object's keys and values in turn.
    pub fn items(self) -> impl Iterator<Item = Self> + Clone {
        let mut position = if self.is_list() || self.is_object() { 1 } else { self.0.len() };
        std::iter::from_fn(move || {
            let bytes = self.0.as_bytes();
            let start = skip_space(bytes, position);
            let item = Self::parse(self.0.get(start..)?)?;
            position = skip_space(bytes, start + item.0.len()) + 1;
            Some(item)
        })
    }

    /// Returns an object's keys and values in the file's order; nothing for other values.
    pub fn entries(self) -> impl Iterator<Item = (Cow<'a, str>, Self)> + Clone {
        let mut items = if self.is_object() { self } else { Self("{}") }.items();
        std::iter::from_fn(move || Some((items.next()?.string(), items.next()?)))
    }

    /// Follows the keys of nested objects. Returns `None` if one is absent, or the value is null.
    pub fn at(self, keys: &[&str]) -> Option<Self> {
        let mut value = self;
        for key in keys {
            (_, value) = value.entries().find(|(name, _)| name == key)?;
        }
        (value.0 != "null").then_some(value)
    }

    /// Returns a string's contents, or the text of any other value.
    pub fn string(self) -> Cow<'a, str> {
        match self.inside_quotes() {
            inner if inner.contains('\\') => self.string_in(&mut String::new()).to_owned().into(),
            inner => inner.into(),
        }
    }

    /// Like [`Json::string`], but keeps a string that had escapes in `buffer`.
    pub(crate) fn string_in<'b>(self, buffer: &'b mut String) -> &'b str
    where
        'a: 'b,
    {
        let inner = self.inside_quotes();
        // Only half of a surrogate pair fails, which Python writes for text cut inside an emoji.
        if inner.contains('\\') && unescape(inner, buffer).is_some() { buffer } else { inner }
    }

    fn inside_quotes(self) -> &'a str {
        self.0.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(self.0)
    }

    /// Returns the value as a cell, whose text may be kept in `buffer`. Numbers keep their digits.
    #[inline]
    pub fn cell<'b>(self, buffer: &'b mut CellBuffer) -> Cell<'b>
    where
        'a: 'b,
    {
        if !self.is_list() && !self.is_object() {
            return self.scalar_cell(&mut buffer.text);
        }
        buffer.text.clear();
        self.write_compact(buffer);
        Cell::new(CellKind::Nested, &buffer.text)
    }

    #[inline]
    fn scalar_cell<'b>(self, buffer: &'b mut String) -> Cell<'b>
    where
        'a: 'b,
    {
        match self.0.as_bytes() {
            b"null" => Cell::NULL,
            b"true" | b"false" => Cell::new(CellKind::Bool, self.0),
            [b'"', ..] => Cell::new(CellKind::Text, self.string_in(buffer)),
            _ => Cell::new(CellKind::Number, self.0),
        }
    }

    /// Writes the value without space, and by default with sorted keys, so that equal values have equal texts.
    fn write_compact(self, buffer: &mut CellBuffer) {
        if self.is_list() {
            buffer.text.push('[');
            for (index, item) in self.items().enumerate() {
                buffer.text.push_str(if index == 0 { "" } else { "," });
                item.write_compact(buffer);
            }
            buffer.text.push(']');
        } else if self.is_object() {
            let first = buffer.entries.len();
            let depth = 0;
            let _ = end_of_value_with_entries(self.0.as_bytes(), depth, &mut buffer.entries);
            if !buffer.keeps_key_order {
                buffer.entries[first..].sort_by_key(|(key, _)| Self(&self.0[key.clone()]).string());
            }

            buffer.text.push('{');
            for index in first..buffer.entries.len() {
                let (key, value) = buffer.entries[index].clone();
                buffer.text.push_str(if index == first { "" } else { "," });
                Self(&self.0[key]).write_compact(buffer);
                buffer.text.push(':');
                Self(&self.0[value]).write_compact(buffer);
            }
            buffer.text.push('}');
            buffer.entries.truncate(first);
        } else {
            write_cell(&mut buffer.text, self.scalar_cell(&mut buffer.inner_string));
        }
    }
}

/// Replaces `out` with the contents of a valid string. Fails on half of a surrogate pair.
fn unescape(mut rest: &str, out: &mut String) -> Option<()> {
    let unit = |digits: &str| u16::from_str_radix(digits.get(..4)?, 16).ok();

    out.clear();
    while let Some((plain, escape)) = rest.split_once('\\') {
        let (character, length) = match escape.as_bytes().first()? {
            b'b' => ('\u{8}', 1),
            b'f' => ('\u{c}', 1),
            b'n' => ('\n', 1),
            b'r' => ('\r', 1),
            b't' => ('\t', 1),
            b'u' => {
                let first = unit(&escape[1..])?;
                let second = escape[5..].strip_prefix("\\u").and_then(unit);
                let character = char::decode_utf16([first, second.unwrap_or(0)]).next()?.ok()?;
                (character, 6 * character.len_utf16() - 1)
            }
            other => (char::from(*other), 1),
        };
        out.push_str(plain);
        out.push(character);
        rest = &escape[length..];
    }
    out.push_str(rest);
    Some(())
}

/// Writes a cell as standard JSON, in which a number that is not finite has to be a string.
pub(crate) fn write_cell(out: &mut String, cell: Cell<'_>) {
    // Parsing every item of a long list would take most of the time.
    let is_plainly_finite =
        || cell.text.len() < 300 && !cell.text.bytes().any(|byte| byte.is_ascii_alphabetic());

    match cell.kind {
        CellKind::Null => out.push_str("null"),
        CellKind::Text => write_string(out, cell.text),
        CellKind::Number if !is_plainly_finite() => out.push_str(match cell.text.parse::<f64>() {
            Ok(number) if number.is_nan() => "\"NaN\"",
            Ok(f64::INFINITY) => "\"Infinity\"",
            Ok(f64::NEG_INFINITY) => "\"-Infinity\"",
            _ => cell.text,
        }),
        _ => out.push_str(cell.text),
    }
}

/// Appends a text as a JSON string.
pub fn write_string(out: &mut String, mut rest: &str) {
    out.push('"');
    while let Some(index) = rest.bytes().position(|byte| byte < b' ' || b"\"\\".contains(&byte)) {
        out.push_str(&rest[..index]);
        match rest.as_bytes()[index] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            0x8 => out.push_str("\\b"),
            0xc => out.push_str("\\f"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            control => _ = write!(out, "\\u{control:04x}"),
        }
        rest = &rest[index + 1..];
    }
    out.extend([rest, "\""]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_character_is_noticed_at_any_place_in_a_string() {
        for character in (0..=u8::MAX).map(char::from) {
            for place in 0..20 {
                let text =
                    format!("\"{}{character}{}\"", "x".repeat(place), "x".repeat(20 - place));
                let is_valid = serde_json::from_str::<String>(&text).is_ok();
                assert_eq!(Json::parse(&text) == Some(Json(&text)), is_valid, "{text}");
            }
        }
    }

    #[test]
    fn numbers_have_the_syntax_of_serde_json() {
        let signs = ["", "0", "1", "-", "+", ".", "e"];
        for number in 0..7_usize.pow(5) {
            let text = String::from_iter((0..5).map(|it| signs[number / 7_usize.pow(it) % 7]));
            let is_valid = serde_json::from_str::<serde_json::Number>(&text).is_ok();
            assert_eq!(Json::parse(&text).is_some(), is_valid, "{text}");
            assert_eq!(scan::is_plain_decimal(&text), is_valid && !text.contains('e'), "{text}");
        }
    }

    #[test]
    fn strings_are_read_and_written_as_serde_json_does() {
        let ascii: String = (0..128_u8).map(char::from).collect();
        let escaped = r#""\u00e4\ud83d\ude00\u0041\/ é""#.to_owned();
        for json in [serde_json::Value::from(ascii).to_string(), escaped] {
            let expected: String = serde_json::from_str(&json).expect("valid");
            assert_eq!(Json::parse(&json).expect("valid").string(), expected);

            let mut written = String::new();
            write_string(&mut written, &expected);
            assert_eq!(written, serde_json::Value::from(expected).to_string());
        }
    }
}
