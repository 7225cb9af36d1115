//! What a cell means to checks: whether it is null, its type, and when two cells are equal.

use runyard_pipeline::ColumnType;
use runyard_tables::{Cell, CellKind, DeclaredType, bool_letter};

/// The spellings of null in CSV, as pandas, R, spreadsheets and databases write them.
const NULLS: &[&str] = &["", "NA", "N/A", "n/a", "#N/A", "<NA>", "NULL", "null", "None", "\\N"];

/// From 2^53 on, a 64-bit float cannot hold every integer.
pub(crate) const EXACT_INTEGER_LIMIT: f64 = (1_u64 << 53) as f64;

/// A cell that is not null.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a> {
    pub(crate) kind: ValueKind,
    pub(crate) text: &'a str,
    /// Never NaN.
    pub(crate) number: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ValueKind {
    Int,
    /// Such as `27.0`, which is how pandas writes the integers of a column that has a null.
    WholeFloat,
    Float,
    Bool,
    /// `t` or `f` in CSV: PostgreSQL's booleans, but also ordinary text.
    BoolLetter,
    String,
    Timestamp,
    Binary,
    List,
    Struct,
}

impl<'a> Value<'a> {
    /// Interprets a cell of a column with the type `declared`. Returns `None` for null.
    pub fn of(cell: Cell<'a>, declared: Option<DeclaredType>) -> Option<Self> {
        let kind = match (cell.kind, declared) {
            (CellKind::Null, _) => return None,
            (CellKind::Unquoted | CellKind::Quoted, _) => return Self::of_untyped(cell),
            (CellKind::Number, _) => return Self::of_number(cell.text, cell.text.parse().ok()?),
            (CellKind::Bool, _) => ValueKind::Bool,
            (CellKind::Nested, _) if cell.text.starts_with('[') => ValueKind::List,
            (CellKind::Nested, _) => ValueKind::Struct,
            (CellKind::Text, Some(DeclaredType::Timestamp)) => ValueKind::Timestamp,
            (CellKind::Text, Some(DeclaredType::Binary)) => ValueKind::Binary,
            (CellKind::Text, None) if is_timestamp(cell.text) => ValueKind::Timestamp,
            (CellKind::Text, _) => ValueKind::String,
        };
        Some(Self { kind, text: cell.text, number: None })
    }

    fn of_untyped(cell: Cell<'a>) -> Option<Self> {
        let text = cell.text.trim();
        if let Ok(number) = text.parse() {
            return Self::of_number(text, number);
        }
        if NULLS.contains(&text) && !is_quoted_na(cell) {
            return None;
        }

        let (kind, text) = match bool_word(text) {
            Some(word) => (ValueKind::Bool, word),
            None if bool_letter(text).is_some() => (ValueKind::BoolLetter, text),
            None if is_timestamp(text) => (ValueKind::Timestamp, text),
            None => (ValueKind::String, text),
        };
        Some(Self { kind, text, number: None })
    }

    fn of_number(text: &'a str, number: f64) -> Option<Self> {
        let kind = if is_integer(text) {
            ValueKind::Int
        } else if number.fract() == 0.0 && number.abs() < EXACT_INTEGER_LIMIT {
            ValueKind::WholeFloat
        } else {
            ValueKind::Float
        };
        (!number.is_nan()).then_some(Self { kind, text, number: Some(number) })
    }

    /// Returns the text by which values are equal. `27.0` is `27`, but `007` is not `7`, and long
    /// integers keep all of their digits.
    pub(crate) fn identity(self) -> &'a str {
        if self.kind != ValueKind::WholeFloat {
            return self.text;
        }
        let whole = self.text.trim_end_matches('0').strip_suffix('.');
        whole.filter(|whole| is_integer(whole)).unwrap_or(self.text)
    }
}

impl ValueKind {
    /// Returns the type as which the value is written.
    pub(crate) fn column_type(self) -> ColumnType {
        match self {
            Self::Int => ColumnType::Int,
            Self::WholeFloat | Self::Float => ColumnType::Float,
            Self::Bool => ColumnType::Bool,
            Self::BoolLetter | Self::String => ColumnType::String,
            Self::Timestamp => ColumnType::Timestamp,
            Self::Binary => ColumnType::Binary,
            Self::List => ColumnType::List,
            Self::Struct => ColumnType::Struct,
        }
    }

    pub(crate) fn satisfies(self, expected: ColumnType) -> bool {
        match (expected, self) {
            (ColumnType::Any, _)
            | (ColumnType::Int, Self::WholeFloat)
            | (ColumnType::Float, Self::Int)
            | (ColumnType::Bool, Self::BoolLetter)
            | (ColumnType::String, Self::Timestamp) => true,
            _ => expected == self.column_type(),
        }
    }
}

/// Returns whether the cell is `"NA"`, which R and databases quote to tell Namibia from null.
pub(crate) fn is_quoted_na(cell: Cell<'_>) -> bool {
    cell.kind == CellKind::Quoted && cell.text == "NA"
}

/// Returns `true` or `false` if `text` is that word in any case.
pub(crate) fn bool_word(text: &str) -> Option<&'static str> {
    ["true", "false"].into_iter().find(|word| text.eq_ignore_ascii_case(word))
}

/// Returns the form in which column names are compared when they are not exactly equal.
pub(crate) fn folded_name(name: &str) -> String {
    name.trim().to_lowercase()
}

fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether `text` is an ISO 8601 date, with or without a time, and an offset or BigQuery's
/// ` UTC`.
fn is_timestamp(text: &str) -> bool {
    let text = text.strip_suffix(" UTC").unwrap_or(text);
    matches!(text.as_bytes(), [b'0'..=b'9', _, _, _, b'-', ..])
        && (text.parse::<jiff::civil::DateTime>().is_ok()
            || text.parse::<jiff::Timestamp>().is_ok())
}
