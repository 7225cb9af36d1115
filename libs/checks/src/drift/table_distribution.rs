//! The summaries of the columns of one or many files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::column_distribution::ColumnDistribution;
use crate::value::folded_name;

/// The distributions of up to [`Self::COLUMNS_MAX`] columns. The coordinator stores that of a served
/// model's training data, so its serialized form must stay readable.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TableDistribution {
    rows: u64,
    /// The rows of files such as JSON, in which a null and an absent column are the same.
    pub(super) rows_without_schema: u64,
    /// By folded name, unless two columns of a file have the same.
    pub(super) columns: BTreeMap<String, TableColumn>,
    pub(crate) has_omitted_columns: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct TableColumn {
    pub(super) name: String,
    pub(super) values: ColumnDistribution,
    /// The rows of the files whose header or schema has the column.
    pub(super) declared_rows: u64,
}

impl TableDistribution {
    /// Maximum number of columns. Further ones are left out.
    pub const COLUMNS_MAX: usize = 1000;

    /// Describes one file or batch of `rows` rows. The rows for which a column has no value are null.
    /// `has_schema` says whether it would list a column that has only nulls.
    pub fn new(rows: u64, has_schema: bool, columns: Vec<(String, ColumnDistribution)>) -> Self {
        let mut uses = BTreeMap::<String, usize>::new();
        for (name, _) in &columns {
            *uses.entry(folded_name(name)).or_default() += 1;
        }

        let declared_rows = if has_schema { rows } else { 0 };
        let mut table = Self { rows, rows_without_schema: rows - declared_rows, ..Self::default() };
        table.has_omitted_columns = columns.len() > Self::COLUMNS_MAX;
        for (name, values) in columns.into_iter().take(Self::COLUMNS_MAX) {
            let folded = folded_name(&name);
            let mut key = if uses.get(&folded) == Some(&1) { folded } else { name.clone() };
            while table.columns.contains_key(&key) {
                key.push('\0');
            }
            table.columns.insert(key, TableColumn { name, values, declared_rows });
        }
        table
    }

    /// Adds the rows of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.rows += other.rows;
        self.rows_without_schema += other.rows_without_schema;
        self.has_omitted_columns |= other.has_omitted_columns;

        for (key, column) in &other.columns {
            if let Some(existing) = self.columns.get_mut(key) {
                existing.values.merge(&column.values);
                existing.declared_rows += column.declared_rows;
            } else if self.columns.len() < Self::COLUMNS_MAX {
                self.columns.insert(key.clone(), column.clone());
            } else {
                self.has_omitted_columns = true;
            }
        }
    }

    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns whether there were more columns than [`Self::COLUMNS_MAX`].
    pub fn has_omitted_columns(&self) -> bool {
        self.has_omitted_columns
    }

    pub(crate) fn retain_columns(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.columns.retain(|_, column| is_kept(&column.name));
    }

    pub(crate) fn has_column(&self, name: &str) -> bool {
        let folded = folded_name(name);
        self.columns.values().any(|column| folded_name(&column.name) == folded)
    }

    /// Returns the number of rows that could have a value in `column`.
    pub(super) fn rows_with(&self, column: &TableColumn) -> u64 {
        column.declared_rows + self.rows_without_schema
    }
}
