//! The summary of one column's values.

use serde::{Deserialize, Serialize};

use super::categories::CategoryCounts;
use super::histogram::Histogram;
use crate::value::{Value, ValueKind};

/// The values of a column that are not null, in at most 1,024 buckets and 1,024 categories.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ColumnDistribution {
    pub(super) numbers: Histogram,
    pub(super) texts: CategoryCounts,
    times: u64,
    others: u64,
    last_number: Option<f64>,
    /// How many numbers followed another in their file, and how many of those were larger than it.
    pub(super) steps: u64,
    pub(super) rising_steps: u64,
}

/// The types that a comparison tells apart. Integers and floats are one, because a null turns one into
/// the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueClass {
    Number,
    Text,
    Time,
    Other,
}

impl ColumnDistribution {
    pub fn add(&mut self, value: Value<'_>) {
        match (value.number, value.kind) {
            (Some(number), _) => self.add_number(number),
            (_, ValueKind::Binary | ValueKind::List | ValueKind::Struct) => self.others += 1,
            (_, ValueKind::Timestamp) => self.times += 1,
            _ if starts_with_date(value.text) => self.times += 1,
            _ => self.texts.add(value.text, 1),
        }
    }

    fn add_number(&mut self, number: f64) {
        if let Some(previous) = self.last_number.replace(number) {
            self.steps += 1;
            self.rising_steps += u64::from(number > previous);
        }
        self.numbers.add(number);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.numbers.merge(&other.numbers);
        self.texts.merge(&other.texts);
        self.times += other.times;
        self.others += other.others;
        self.steps += other.steps;
        self.rising_steps += other.rising_steps;
    }

    /// Returns the number of values.
    pub(super) fn count(&self) -> u64 {
        self.numbers.count() + self.texts.total() + self.times + self.others
    }

    pub(super) fn count_of(&self, class: ValueClass) -> u64 {
        match class {
            ValueClass::Number => self.numbers.count(),
            ValueClass::Text => self.texts.total(),
            ValueClass::Time => self.times,
            ValueClass::Other => self.others,
        }
    }

    /// Returns what messages call the values of `class`.
    pub(super) fn plural_of(&self, class: ValueClass) -> &'static str {
        match class {
            ValueClass::Number => "numbers",
            ValueClass::Text if self.texts.has_only(&["true", "false"]) => "booleans",
            ValueClass::Text => "text",
            ValueClass::Time => "times",
            ValueClass::Other => "nested or binary values",
        }
    }

    /// Returns the most frequent class, which is `Other` if there are no values.
    pub(super) fn main_class(&self) -> ValueClass {
        let classes = [ValueClass::Number, ValueClass::Text, ValueClass::Time, ValueClass::Other];
        classes.into_iter().max_by_key(|class| self.count_of(*class)).unwrap_or(ValueClass::Other)
    }
}

/// Returns whether `text` starts like `2024-03`, `2024/03/31` or `31.03.2024`.
fn starts_with_date(text: &str) -> bool {
    if !text.starts_with(|first: char| first.is_ascii_digit()) {
        return false;
    }

    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_short = |part: &str| part.len() <= 2 && is_digits(part);
    let is_year = |part: &str| {
        part.len() == 4 && is_digits(part) && (part.starts_with("19") || part.starts_with("20"))
    };

    let date = text.split([' ', 'T', ',']).next().unwrap_or_default();
    let mut parts = date.split(['-', '/', '.']);
    match [parts.next(), parts.next(), parts.next(), parts.next()] {
        [Some(year), Some(month), day, None] if is_year(year) => {
            is_short(month) && day.is_none_or(is_short)
        }
        [Some(first), Some(second), Some(year), None] => {
            is_short(first) && is_short(second) && is_year(year)
        }
        _ => false,
    }
}
