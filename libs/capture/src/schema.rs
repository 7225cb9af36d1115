//! The columns of a file, or of all files of a dataset.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::columns;
use crate::value::ColumnType;

/// Columns and their types. A dataset's schema only gains columns and widens types, so it can hold
/// the rows of all earlier files. The default has the columns that every file has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schema {
    columns: Vec<(String, ColumnType)>,
    positions: HashMap<String, usize, RandomState>,
}

impl Default for Schema {
    fn default() -> Self {
        use ColumnType::{Float, Int, Null, Text, Time};

        let types = [Text, Int, Time, Int, Text, Text, Text, Int, Float, Null, Time, Text];
        let mut schema = Self { columns: Vec::new(), positions: HashMap::default() };
        for (name, column_type) in columns::BOOKKEEPING.into_iter().zip(types) {
            schema.widen(name, column_type);
        }
        schema
    }
}

impl Schema {
    pub fn columns(&self) -> impl Iterator<Item = (&str, ColumnType)> {
        self.columns.iter().map(|(name, column_type)| (name.as_str(), *column_type))
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.columns().map(|(name, _)| name).collect()
    }

    pub(crate) fn width(&self) -> usize {
        self.columns.len()
    }

    /// Returns a column's position and type.
    pub(crate) fn find(&self, name: &str) -> Option<(usize, ColumnType)> {
        self.positions.get(name).map(|&position| (position, self.columns[position].1))
    }

    /// Returns a column's type, which is `Null` if there is no such column.
    pub(crate) fn column_type(&self, name: &str) -> ColumnType {
        self.find(name).map_or(ColumnType::Null, |(_, column_type)| column_type)
    }

    /// Adds a column, or makes it at least as wide as this type. Returns its position.
    pub(crate) fn widen(&mut self, name: &str, column_type: ColumnType) -> usize {
        let position = *self.positions.entry(name.to_owned()).or_insert_with(|| {
            self.columns.push((name.to_owned(), column_type));
            self.columns.len() - 1
        });
        self.columns[position].1 = self.columns[position].1.max(column_type);
        position
    }
}
