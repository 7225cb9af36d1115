//! Formats names, values and counts for messages.

use runyard_text::{escape_controls, shorten};

/// Maximum number of characters that a message shows of a name or a value.
pub(crate) const SHOWN_CHARS_MAX: usize = 60;

/// Makes text from a user's file safe for a one-line message.
pub(crate) fn one_line(text: &str) -> String {
    escape_controls(&text.replace('\r', " "))
}

/// Returns the start of a name or a value, on one line.
pub(crate) fn excerpt(text: &str) -> String {
    shorten(&one_line(&shorten(text, SHOWN_CHARS_MAX)), SHOWN_CHARS_MAX)
}

pub(crate) fn quoted(text: &str) -> String {
    format!("`{}`", excerpt(text))
}

/// Quotes the first `shown_max` items, and counts the others.
pub(crate) fn quoted_list<T: AsRef<str>>(
    items: impl IntoIterator<Item = T>,
    shown_max: usize,
) -> String {
    let mut items = items.into_iter();
    let shown: Vec<_> = items.by_ref().take(shown_max).map(|item| quoted(item.as_ref())).collect();
    match items.count() {
        0 => shown.join(", "),
        omitted => format!("{} and {omitted} more", shown.join(", ")),
    }
}

pub(crate) fn pluralize(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a number without `.0`, and with an exponent if it is very large or small.
pub(crate) fn format_number(value: f64) -> String {
    let text = format!("{value:?}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

/// Formats a number with at most `digits` significant digits. An integer keeps all of its digits.
pub(crate) fn format_rounded(value: f64, digits: usize) -> String {
    if value.fract() == 0.0 {
        return format_number(value);
    }
    let decimals = digits.saturating_sub(1);
    format_number(format!("{value:.decimals$e}").parse().unwrap_or(value))
}

/// Formats a share precisely enough to tell it from a limit.
pub(crate) fn format_percent(share: f64) -> String {
    format!("{}%", format_number((share * 1e6).round() / 1e4))
}

/// Formats a share for reading, such as `51%` or `0.34%`.
pub(crate) fn format_share(share: f64) -> String {
    format!("{}%", format_rounded(share * 100.0, if share > 0.99 { 4 } else { 2 }))
}

/// Formats a pair of shares as `1% → 51%`.
pub(crate) fn format_shares([old, new]: [f64; 2]) -> String {
    format!("{} → {}", format_share(old), format_share(new))
}
