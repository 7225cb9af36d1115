//! The two forms in which `overlap` compares a value: exact, and normalized.

use std::borrow::Cow;
use std::fmt::Write;

use icu_normalizer::ComposingNormalizer;
use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};
use jiff::tz::TimeZone;
use runyard_tables::{Cell, CellKind, DeclaredType};

use crate::value::{Value, ValueKind};

/// Appends a text that is the same for equal values in any file format. Returns false for null.
pub(super) fn write_exact(cell: Cell<'_>, _: Option<DeclaredType>, out: &mut String) -> bool {
    // CSV cannot tell the string `1.0` from the number, so no format may.
    let untyped = match cell.kind {
        CellKind::Text => Cell::new(CellKind::Quoted, cell.text),
        _ => cell,
    };
    let Some(value) = Value::of(untyped, None) else { return false };

    let float = value.number.filter(|number| number.is_finite());
    // Writing to a `String` cannot fail.
    let _ = match (value.kind, float) {
        (ValueKind::Int, _) => out.write_str(value.text.trim_start_matches('+')),
        // This has neither an exponent nor `.0`, and the sum turns -0 into 0.
        (_, Some(number)) => write!(out, "{}", number + 0.0),
        (ValueKind::Timestamp, _) => write_timestamp(value.text, out),
        // A CSV file may pad its cells with spaces, but a line break belongs to the text.
        (ValueKind::String, _) => out.write_str(cell.text.trim_matches([' ', '\t'])),
        _ => out.write_str(value.text),
    };
    true
}

/// Writes a time in UTC if it has an offset, and a date as its midnight.
fn write_timestamp(text: &str, out: &mut String) -> std::fmt::Result {
    let text = text.strip_suffix(" UTC").unwrap_or(text);
    let in_utc = text.parse().map(|instant| TimeZone::UTC.to_datetime(instant));
    match in_utc.or_else(|_| text.parse::<jiff::civil::DateTime>()) {
        Ok(time) => write!(out, "{time}"),
        Err(_) => out.write_str(text),
    }
}

/// Replaces `out` with `text` in lower case and Unicode's form NFKC, without spaces and punctuation.
/// What belongs to a number stays, and so does a text that has nothing else.
pub(super) fn write_normalized(text: &str, out: &mut String) {
    let text = if text.is_ascii() {
        Cow::Borrowed(text)
    } else {
        // NFKC would turn this stand-in for an apostrophe into an accent. Upper case comes first
        // because it merges `ß` with `ss`, and the two forms of sigma.
        let text = text.replace('´', "'").replace('\u{2212}', "-");
        Cow::Owned(ComposingNormalizer::new_nfkc().normalize(&text).to_uppercase())
    };

    out.clear();
    let (mut previous, mut gap_start) = (None, 0);
    for (offset, character) in text.char_indices().filter(|(_, it)| !is_separator(*it)) {
        if character.is_numeric() && gap_start < offset {
            write_gap_before_digit(&text[gap_start..offset], previous, out);
        }
        if character.is_ascii() {
            out.push(character.to_ascii_lowercase());
        } else {
            out.extend(character.to_lowercase());
        }
        (previous, gap_start) = (Some(character), offset + character.len_utf8());
    }

    if out.is_empty() {
        out.push_str(text.trim());
    }
}

/// Keeps what tells numbers apart: the marks between two digits, a sign and a leading point.
fn write_gap_before_digit(gap: &str, previous: Option<char>, out: &mut String) {
    if previous.is_some_and(char::is_numeric) {
        let marks = gap.split_whitespace().collect::<String>();
        out.push_str(if marks.is_empty() { " " } else { &marks });
        return;
    }

    let prefix = &gap[gap.trim_end_matches(['-', '.']).len()..];
    // The hyphen of `covid-19` is no sign.
    if prefix.len() < gap.len() || !previous.is_some_and(char::is_alphabetic) {
        out.push_str(prefix);
    }
}

/// Returns false for letters, digits, accents, and symbols such as `+`, `€` and emoji.
fn is_separator(character: char) -> bool {
    if character.is_ascii_alphanumeric() {
        return false;
    }

    let category = CodePointMapData::<GeneralCategory>::new().get(character);
    character.is_whitespace()
        || character == '`'
        || GeneralCategoryGroup::Punctuation.contains(category)
        || matches!(category, GeneralCategory::Control | GeneralCategory::Format)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(text: &str) -> String {
        let mut out = "stale".to_owned();
        write_normalized(text, &mut out);
        out
    }

    #[test]
    fn normalizing_ignores_case_spacing_punctuation_and_unicode_forms() {
        for (a, b) in [
            ("\nWhere's my top-up?", "wheres  my topup"),
            ("it´s “ok”", "it’s OK"),
            ("Cafe\u{301}", "CAFÉ"),
            ("Straße", "STRASSE"),
            ("ΟΔΟΣ", "οδος"),
            ("Ｇｐｕ１２", "gpu12"),
            ("你好，世界。", "你好世界"),
            ("zero\u{200b}width", "zero width"),
            ("COVID-19", "covid 19"),
            ("[1, 2]", "[1,2]"),
            ("\u{2212}20", "-20"),
        ] {
            assert_eq!(normalized(a), normalized(b), "{a}");
        }
    }

    #[test]
    fn normalizing_keeps_different_values_apart() {
        let texts = [
            "-1.5",
            "1.5",
            "15",
            "-15",
            ".15",
            "1 5",
            "1,5",
            "1-5",
            "at -15",
            "at 15",
            "你好",
            "再见",
            "да",
            "нет",
            "มา",
            "ม้า",
            "?",
            "!",
            "...",
            "",
            "👍",
            "👎",
            "ok 👍",
            "ok 👎",
            "a<b",
            "a>b",
            "$5",
            "€5",
        ];
        let distinct: std::collections::BTreeSet<_> = texts.map(normalized).into();
        assert_eq!(distinct.len(), texts.len(), "{distinct:?}");
    }
}
