//! A single cell of a results file, and its interpretation as a number or error marker.

/// The type that a cell had in its source file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CellKind {
    /// Absent from its row, or null.
    Null,
    /// A JSON boolean.
    Bool,
    /// A JSON number.
    Number,
    /// A JSON string.
    Text,
    /// A CSV cell, which is always text.
    Untyped,
    /// A list or an object. The text is its compact JSON.
    Nested,
}

/// A cell's text and source type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cell<'a> {
    pub(crate) kind: CellKind,
    pub(crate) text: &'a str,
}

impl<'a> Cell<'a> {
    pub(crate) fn new(kind: CellKind, text: &'a str) -> Self {
        Self { kind, text }
    }

    pub(crate) fn null() -> Self {
        Self::new(CellKind::Null, "")
    }

    /// Returns whether the cell is null, absent or only whitespace.
    pub(crate) fn is_blank(&self) -> bool {
        self.kind == CellKind::Null || self.trimmed().is_empty()
    }

    /// Returns the value as a number: NaN if it is missing, 0 or 1 for a boolean, and infinity if
    /// it overflows a double. Returns `None` for non-numeric values.
    pub(crate) fn number(&self) -> Option<f64> {
        let text = self.trimmed();
        match self.kind {
            CellKind::Null => Some(f64::NAN),
            CellKind::Bool => Some(f64::from(u8::from(text == "true"))),
            CellKind::Number => text.parse().ok(),
            CellKind::Nested => None,
            // JSON has no NaN, so Python libraries write it as a string.
            CellKind::Text => parse_non_finite(text),
            CellKind::Untyped if text.is_empty() => Some(f64::NAN),
            CellKind::Untyped => match text {
                "True" | "true" | "TRUE" => Some(1.0),
                "False" | "false" | "FALSE" => Some(0.0),
                "NA" | "N/A" | "n/a" | "#N/A" | "<NA>" | "null" | "NULL" | "None" => Some(f64::NAN),
                _ => parse_non_finite(text).or_else(|| text.parse().ok()),
            },
        }
    }

    #[inline]
    pub(crate) fn trimmed(self) -> &'a str {
        // Most cells need no decoding of their first and last character.
        let bytes = self.text.as_bytes();
        let is_bare = bytes.first().is_some_and(u8::is_ascii_graphic)
            && bytes.last().is_some_and(u8::is_ascii_graphic);
        if is_bare { self.text } else { self.text.trim() }
    }

    /// Like [`Cell::number`], but also reads a number that was written as a JSON string.
    pub(crate) fn lenient_number(&self) -> Option<f64> {
        match self.kind {
            CellKind::Text => Self::new(CellKind::Untyped, self.text).number(),
            _ => self.number(),
        }
    }

    /// Returns whether this cell, in an `error` column, marks its row as an error row.
    pub(crate) fn marks_error(&self) -> bool {
        const NO_ERROR: [&str; 9] = ["no", "none", "null", "nil", "false", "ok", "-", "[]", "{}"];
        !NO_ERROR.iter().any(|word| word.eq_ignore_ascii_case(self.trimmed()))
            && self.lenient_number().is_none_or(|number| number != 0.0 && !number.is_nan())
    }
}

/// Parses the common spellings of NaN and infinity, which JSON cannot represent as numbers.
pub(crate) fn parse_non_finite(text: &str) -> Option<f64> {
    match text {
        "NaN" | "nan" | "NAN" => Some(f64::NAN),
        "Infinity" | "+Infinity" | "inf" | "Inf" | "+inf" => Some(f64::INFINITY),
        "-Infinity" | "-inf" | "-Inf" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a7_numbers_beyond_range_are_infinite_not_wrong() {
        assert_eq!(Cell::new(CellKind::Number, "1e309").number(), Some(f64::INFINITY));
        assert_eq!(Cell::new(CellKind::Untyped, "-1e309").number(), Some(f64::NEG_INFINITY));
        assert!(Cell::new(CellKind::Untyped, "NaN").number().is_some_and(f64::is_nan));
    }

    #[test]
    fn error_column_accepts_common_truthy_and_falsy_values() {
        let marks = |text| Cell::new(CellKind::Untyped, text).marks_error();
        assert!(marks("timeout") && marks("True") && marks("1"));
        assert!(!marks("") && !marks("False") && !marks("nan") && !marks("None") && !marks("0"));
    }
}
