//! Chooses a column's type from its new values.

use crate::value::{ColumnType, Value};

/// Counts the kinds of values that a column is about to receive.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TypeVotes {
    /// Booleans and numbers.
    pub(crate) numbers: u64,
    /// Texts such as `"7"`, which a numeric column can hold.
    pub(crate) quoted_numbers: u64,
    /// All other texts.
    pub(crate) words: u64,
    numeric_type: ColumnType,
}

impl TypeVotes {
    pub(crate) fn add(&mut self, value: &Value) {
        let (count, numeric_type) = match (value, value.quoted_number()) {
            (Value::Null, _) => return,
            (_, Some(number)) => (&mut self.quoted_numbers, number.column_type()),
            (Value::Text(_), None) => (&mut self.words, ColumnType::Null),
            _ => (&mut self.numbers, value.column_type()),
        };
        *count += 1;
        self.numeric_type = self.numeric_type.max(numeric_type);
    }

    pub(crate) fn texts(&self) -> u64 {
        self.quoted_numbers + self.words
    }

    pub(crate) fn total(&self) -> u64 {
        self.numbers + self.texts()
    }

    /// Returns the type that holds every value as it was sent.
    pub(crate) fn exact_type(&self, current: ColumnType) -> ColumnType {
        current.max(if self.texts() > 0 { ColumnType::Text } else { self.numeric_type })
    }

    /// Returns a type that ignores stray texts: a new column is text only if most values are, and
    /// a numeric column stays numeric.
    pub(crate) fn usual_type(&self, current: ColumnType) -> ColumnType {
        if current == ColumnType::Null && self.texts() > self.numbers {
            return ColumnType::Text;
        }
        current.max(self.numeric_type)
    }
}
