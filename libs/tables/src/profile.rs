//! The facts about one file's columns from which every check can be decided.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::ColumnType;

use crate::error::{TableError, quoted};

/// Maximum number of columns in a table.
const COLUMNS_MAX: usize = 100_000;

/// The columns whose values are examined. The names of all columns are always read.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ColumnChoice<'a> {
    /// All columns, but only as far as needed to find their types.
    AllForTypes,
    Named(&'a BTreeSet<&'a str>),
}

impl ColumnChoice<'_> {
    pub(crate) fn includes(self, name: &str) -> bool {
        match self {
            Self::AllForTypes => true,
            Self::Named(names) => names.contains(name),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct TableProfile {
    pub(crate) rows: u64,
    pub(crate) columns: Vec<ColumnProfile>,
    /// Whether the format has no types, so that every value is also a string.
    pub(crate) is_untyped: bool,
}

impl TableProfile {
    /// Appends a column and returns its index.
    pub(crate) fn add_column(&mut self, name: &str) -> Result<usize, TableError> {
        if self.columns.len() == COLUMNS_MAX {
            return Err(TableError::Malformed(format!("it has more than {COLUMNS_MAX} columns")));
        }
        self.columns.push(ColumnProfile { name: name.to_owned(), ..ColumnProfile::default() });
        Ok(self.columns.len() - 1)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ColumnProfile {
    pub(crate) name: String,
    /// The number of values that are not null.
    pub(crate) non_null_count: u64,
    /// The types that occur, each with its first value and position. A type that comes from a
    /// Parquet schema has no example.
    pub(crate) example_by_type: BTreeMap<ColumnType, Option<(String, u64)>>,
    /// The smallest and the largest number, with their positions: a line, or in Parquet a row.
    pub(crate) min: Option<(f64, u64)>,
    pub(crate) max: Option<(f64, u64)>,
}

impl ColumnProfile {
    /// Records a value that is not null.
    pub(crate) fn add_value(
        &mut self,
        kind: ColumnType,
        position: u64,
        text: impl FnOnce() -> String,
    ) {
        self.non_null_count += 1;
        self.example_by_type.entry(kind).or_insert_with(|| Some((quoted(&text()), position)));
    }

    pub(crate) fn extend_range(&mut self, number: f64, position: u64) {
        if self.min.is_none_or(|(min, _)| number < min) {
            self.min = Some((number, position));
        }
        if self.max.is_none_or(|(max, _)| number > max) {
            self.max = Some((number, position));
        }
    }

    /// Returns the narrowest type that describes all values.
    pub(crate) fn kind(&self) -> ColumnType {
        let types: Vec<ColumnType> = self.example_by_type.keys().copied().collect();
        match types.as_slice() {
            [sole_type] => *sole_type,
            [ColumnType::Int, ColumnType::Float] => ColumnType::Float,
            [ColumnType::String, ColumnType::Timestamp] => ColumnType::String,
            _ => ColumnType::Any,
        }
    }
}
