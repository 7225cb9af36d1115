//! Parses a JSON value that may contain Python's `NaN` and `Infinity`.

use serde_json::Value;

/// Parses JSON as Python writes it, accepting bare `NaN` and `Infinity` (also `nan` and `inf`, from
/// other writers) and numbers outside the range of a double.
pub(crate) fn parse_lenient_json(text: &str) -> Result<Value, serde_json::Error> {
    serde_json::from_str(text)
        .or_else(|error| serde_json::from_str(&quote_non_finite_numbers(text)).map_err(|_| error))
}

/// Replaces non-finite numbers with quoted strings so that the text is valid JSON. Existing strings
/// are unchanged.
fn quote_non_finite_numbers(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '"' => end_of_string(rest),
            '-' | 'a'..='z' | 'A'..='Z' | '0'..='9' => rest
                .find(|c: char| !(c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.')))
                .unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };

        let (token, after) = rest.split_at(end);
        out.push_str(match token.parse::<f64>() {
            Ok(number) if number.is_nan() => "\"NaN\"",
            Ok(f64::INFINITY) => "\"Infinity\"",
            Ok(f64::NEG_INFINITY) => "\"-Infinity\"",
            _ => token,
        });
        rest = after;
    }
    out
}

fn end_of_string(text: &str) -> usize {
    let mut is_escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => return index + 1,
            _ => {}
        }
    }
    text.len()
}
