//! Normalizes class labels. The rules follow from the ground truth alone, so that all models get the
//! same targets and are judged alike.

use std::borrow::Cow;

use super::cell::{Cell, CellKind};
use super::cell_reader::CellReader;
use super::decimals::is_shortest_fraction;
use super::lists::{self, ListKind};
use super::rows::{Column, Rows};

/// What a ground-truth column holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LabelKind {
    /// Numbers or booleans. They are compared by value, and `NA` or `None` is a missing value.
    Numbers,
    /// Words, codes or objects. They are compared as written, and `NA` or `None` is a class.
    Text,
    Lists(ListKind),
}

impl LabelKind {
    /// Returns the kind of the examples' cells in the column `truth`.
    pub(super) fn of(rows: &Rows, truth: &Column) -> Self {
        let mut fits_numbers = CellReader::new(truth, |cell| cell.is_blank() || is_number(cell));
        if rows.sorted.iter().all(|row_ref| fits_numbers.read(*row_ref) != Some(false)) {
            return Self::Numbers;
        }

        let cells = rows.sorted.iter().filter_map(|row_ref| truth.get(*row_ref));
        let cells = cells.filter(|cell| !cell.is_blank());
        ListKind::of(cells.filter(|cell| !is_missing(*cell))).map_or(Self::Text, Self::Lists)
    }

    /// Returns a text that is equal for equal labels, or `None` if the label is missing.
    pub(super) fn label(self, cell: Cell<'_>) -> Option<Cow<'_, str>> {
        match self {
            Self::Text => word_label(cell),
            _ if is_missing(cell) => None,
            Self::Numbers => Some(number_label(cell)),
            Self::Lists(kind) => Some(kind.label(cell).into()),
        }
    }

    /// Returns whether a ground-truth cell holds a label. Only text can have an empty one.
    pub(super) fn has_label(self, cell: Cell<'_>) -> bool {
        match self {
            Self::Text => word_label(cell).is_some(),
            _ => !cell.is_blank() && !is_missing(cell),
        }
    }

    /// Returns the label of a single class, such as the one in a column's name.
    pub(super) fn class_label(self, cell: Cell<'_>) -> Cow<'_, str> {
        match self {
            Self::Numbers => number_label(cell),
            _ => text_label(cell).unwrap_or(cell.text.into()),
        }
    }

    /// Replaces `classes` with the classes in a cell. Returns false if the label is missing.
    pub(super) fn read_classes<'a>(self, cell: Cell<'a>, classes: &mut Vec<Cow<'a, str>>) -> bool {
        classes.clear();
        match self {
            Self::Lists(kind) => !is_missing(cell) && kind.append_classes(cell, classes),
            _ => {
                classes.extend(self.label(cell));
                !classes.is_empty()
            }
        }
    }
}

/// Returns which of the sorted `classes` of a ground truth `text` names.
pub(crate) fn class_index(text: &str, classes: &[String]) -> Option<usize> {
    let cell = Cell::new(CellKind::Untyped, text);
    let mut labels =
        [LabelKind::Numbers, LabelKind::Text].into_iter().map(|kind| kind.class_label(cell));
    labels.find_map(|label| classes.binary_search_by(|class| class.as_str().cmp(&label)).ok())
}

fn is_missing(cell: Cell<'_>) -> bool {
    cell.number().is_some_and(f64::is_nan)
}

/// Returns whether the cell is a number, a boolean or missing. `007` is a code, and so is `"2.50"`
/// as a JSON string.
fn is_number(cell: Cell<'_>) -> bool {
    let text = cell.trimmed();
    match cell.kind {
        _ if has_leading_zero(text) => false,
        CellKind::Text => {
            integer_digits(text).is_some() || parse_boolean(text).is_some() || is_missing(cell)
        }
        _ => cell.number().is_some(),
    }
}

fn has_leading_zero(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..])
}

fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "True" | "true" | "TRUE" => Some(true),
        "False" | "false" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Returns the digits of `12` or `12.0`. They stay text, because a double cannot hold 19 digits.
pub(super) fn integer_digits(text: &str) -> Option<&str> {
    let integer_part = text.strip_suffix(".0").unwrap_or(text);
    let digits = integer_part.strip_prefix('-').unwrap_or(integer_part);
    let is_plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    (is_plain && !has_leading_zero(digits)).then_some(if digits == "0" {
        digits
    } else {
        integer_part
    })
}

/// Returns the shortest spelling of a number, 0 or 1 for a boolean, and other text unchanged.
pub(super) fn number_label(cell: Cell<'_>) -> Cow<'_, str> {
    let text = cell.trimmed();
    if let Some(digits) = integer_digits(text) {
        return digits.into();
    }
    if is_shortest_fraction(text) {
        return text.into();
    }
    match cell.lenient_number().filter(|value| !value.is_nan() && !has_leading_zero(text)) {
        // Adding 0 turns -0 into 0.
        Some(value) => (value + 0.0).to_string().into(),
        None => text.into(),
    }
}

/// Returns the label of a cell among words, where the string `nan` is a class, such as a language's code.
/// In CSV it is what Python writes for a missing value.
fn word_label(cell: Cell<'_>) -> Option<Cow<'_, str>> {
    let is_word = cell.kind == CellKind::Text && cell.trimmed() == "nan";
    if is_word { Some("nan".into()) } else { text_label(cell) }
}

/// Returns the text as written, except that `1.0` is `1`, `True` is `true`, and objects are in
/// canonical form.
pub(super) fn text_label(cell: Cell<'_>) -> Option<Cow<'_, str>> {
    let text = cell.trimmed();
    let is_absent = cell.is_blank() && cell.kind != CellKind::Text;
    if is_absent || matches!(text, "NaN" | "nan" | "<NA>") {
        return None;
    }

    Some(if let Some(value) = parse_boolean(text) {
        Cow::Borrowed(if value { "true" } else { "false" })
    } else if cell.kind == CellKind::Number {
        number_label(cell)
    } else if cell.kind == CellKind::Nested || text.starts_with('{') {
        lists::canonical_json(text).map_or(text.into(), Cow::Owned)
    } else {
        integer_digits(text).unwrap_or(text).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_cell_spellings_give_the_same_class_label() {
        let cells = [
            Cell::new(CellKind::Number, "7"),
            Cell::new(CellKind::Number, "7.0"),
            Cell::new(CellKind::Text, "7"),
            Cell::new(CellKind::Untyped, " 7.0 "),
        ];
        for kind in [LabelKind::Numbers, LabelKind::Text] {
            assert!(cells.iter().all(|cell| kind.label(*cell).as_deref() == Some("7")), "{kind:?}");
            assert_eq!(kind.label(Cell::new(CellKind::Untyped, "nan")), None);
            assert_eq!(kind.label(Cell::new(CellKind::Text, "cat")).as_deref(), Some("cat"));
        }
    }

    #[test]
    fn nan_is_a_class_only_among_words() {
        let word = Cell::new(CellKind::Text, "nan");
        assert_eq!(LabelKind::Text.label(word).as_deref(), Some("nan"));
        assert!(LabelKind::Text.has_label(word) && !LabelKind::Numbers.has_label(word));
        assert!(!LabelKind::Text.has_label(Cell::new(CellKind::Number, "nan")));
    }
}
