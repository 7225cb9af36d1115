//! One value of a table, as text.

/// How a value was stored. Which words stand for null is the caller's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellKind {
    /// The null of a format that has one. The text is empty.
    Null,
    /// `true` or `false`.
    Bool,
    /// A number that parses as `f64`, including NaN and infinity. JSON's keep their digits.
    Number,
    /// A string, a timestamp, or binary data, which is hexadecimal unless it is UTF-8.
    Text,
    /// A CSV cell without quotes. It is not trimmed.
    Unquoted,
    /// A CSV cell in quotes, or the value of a partition.
    Quoted,
    /// A list or an object. The text is its compact JSON, by default with sorted keys.
    Nested,
}

/// A value's text, and how it was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell<'a> {
    pub kind: CellKind,
    pub text: &'a str,
}

impl<'a> Cell<'a> {
    pub const NULL: Self = Self::new(CellKind::Null, "");

    pub const fn new(kind: CellKind, text: &'a str) -> Self {
        Self { kind, text }
    }
}

/// Reads PostgreSQL's `t` and `f`. They are also ordinary text, so the caller decides for a whole column.
pub fn bool_letter(text: &str) -> Option<bool> {
    matches!(text, "t" | "f").then_some(text == "t")
}

/// Returns whether a text is a code that only looks like a number, such as `007` or `01.10`.
pub fn has_leading_zero(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]) && text.parse::<f64>().is_ok()
}

/// Returns whether a CSV cell says what spreadsheets write into a row of sums.
pub fn is_total_label(cell: Cell<'_>) -> bool {
    let label = cell.text.trim().trim_end_matches(':');
    matches!(cell.kind, CellKind::Unquoted | CellKind::Quoted)
        && ["total", "totals", "grand total"].iter().any(|total| label.eq_ignore_ascii_case(total))
}
