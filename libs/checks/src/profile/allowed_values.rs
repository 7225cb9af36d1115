//! Finds the values of a column that are not in a check's `values`.

use std::collections::BTreeSet;

use runyard_tables::Position;

use crate::value::{EXACT_INTEGER_LIMIT, Value, ValueKind, bool_word};
use crate::wording::{quoted, quoted_list};

/// Maximum number of allowed values that a message lists.
const LISTED_VALUES_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct AllowedValues<'a> {
    /// The values as the pipeline file has them.
    pub(super) list: &'a [String],
    texts: BTreeSet<&'a str>,
    /// The items that also allow other spellings of their number, sorted.
    numbers: Vec<f64>,
    first_violation: Option<(String, Position)>,
    violations: u64,
    /// The first cell that is allowed only without its surrounding spaces.
    first_padded: Option<(String, Position)>,
}

impl<'a> AllowedValues<'a> {
    pub(super) fn new(list: &'a [String]) -> Self {
        let bools = list.iter().filter_map(|item| -> Option<&'a str> { bool_word(item) });
        let texts = list.iter().map(String::as_str).chain(bools).collect();

        let mut numbers: Vec<f64> = list.iter().filter_map(|item| plain_number(item)).collect();
        numbers.sort_by(f64::total_cmp);
        Self { list, texts, numbers, first_violation: None, violations: 0, first_padded: None }
    }

    pub(super) fn add(&mut self, value: Value<'_>, position: Position) {
        if !self.allows(value) {
            self.violations += 1;
            self.first_violation.get_or_insert_with(|| (quoted(value.text), position));
        }
    }

    /// Notes a cell whose `value` has lost surrounding spaces. Other readers trim only numbers.
    pub(super) fn note_padding(&mut self, cell_text: &str, value: Value<'_>, position: Position) {
        let is_padded = value.number.is_none() && cell_text.len() > value.text.len();
        if is_padded && self.allows(value) && !self.texts.contains(cell_text) {
            self.first_padded.get_or_insert_with(|| (quoted(cell_text), position));
        }
    }

    /// Describes the first cell that is allowed only after trimming, if there is one.
    pub(super) fn warning(&self) -> Option<String> {
        let (text, position) = self.first_padded.as_ref()?;
        Some(format!(
            "passes `values` only after trimming: {position} has {text}, which pandas and Python's \
             csv read as another value; remove the spaces"
        ))
    }

    fn allows(&self, value: Value<'_>) -> bool {
        let has_number = |number: f64| {
            let index = self.numbers.partition_point(|allowed| *allowed < number);
            self.numbers.get(index) == Some(&number)
        };
        let letter_as_word = if value.text == "t" { "true" } else { "false" };

        self.texts.contains(value.text)
            || value.number.is_some_and(has_number)
            || (value.kind == ValueKind::BoolLetter && self.texts.contains(letter_as_word))
    }

    /// Describes the first value that is not allowed, if there is one.
    pub(super) fn problem(&self) -> Option<String> {
        let (value, position) = self.first_violation.as_ref()?;
        let allowed = quoted_list(self.list, LISTED_VALUES_MAX);
        let total = match self.violations {
            1 => String::new(),
            rows => format!(" ({rows} rows have other values)"),
        };
        Some(format!("must be one of {allowed}, but {position} has {value}{total}"))
    }
}

/// Parses an item unless that would lose something: the zeros of `007`, or the end of a long ID.
fn plain_number(item: &str) -> Option<f64> {
    let has_leading_zero = matches!(item.as_bytes(), [b'0', b'0'..=b'9', ..]);
    item.parse().ok().filter(|number: &f64| !has_leading_zero && number.abs() < EXACT_INTEGER_LIMIT)
}
