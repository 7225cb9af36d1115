//! Gives the cells of a CSV file the values that pandas would.

use runyard_tables::has_leading_zero;

/// What `pandas.read_csv` takes for a missing value.
const MISSING: [&str; 19] = [
    "", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN",
    "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null",
];

pub(crate) fn is_missing(cell: &str) -> bool {
    MISSING.contains(&cell.trim())
}

/// Returns a number or a boolean as JSON, and `None` for text. A code such as `007` is text.
pub(crate) fn scalar_json(cell: &str) -> Option<String> {
    let text = cell.trim();
    if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
        return Some(text.to_ascii_lowercase());
    }

    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.eq_ignore_ascii_case("inf") || digits.eq_ignore_ascii_case("infinity") {
        return number_json(text).map(str::to_owned);
    }
    if has_leading_zero(digits) || !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(text.trim_start_matches('+').to_owned());
    }
    text.parse::<f64>().ok().filter(|number| number.is_finite()).map(|number| format!("{number:?}"))
}

/// Returns a stored number as Python's `json` reads it, and `None` for NaN.
pub(crate) fn number_json(text: &str) -> Option<&str> {
    let is_word = !text.contains(|c: char| c.is_ascii_digit());
    match text.parse::<f64>() {
        Ok(number) if number.is_nan() => None,
        Ok(number) if is_word => Some(if number > 0.0 { "Infinity" } else { "-Infinity" }),
        _ => Some(text),
    }
}
