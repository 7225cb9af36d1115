//! The rows and columns of one file before interpretation, with size limits.

mod column;

use std::collections::BTreeMap;

pub(crate) use column::RawColumn;

use super::cell::{Cell, CellKind};
use super::error::{ResultsError, shorten};

/// The name of the unnamed index that pandas and R write.
pub(crate) const INDEX_COLUMN: &str = "(index)";

/// Maximum length of a column name, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// Maximum number of columns per file; enough for a probability column for each of a few thousand
/// classes.
pub(crate) const COLUMNS_MAX: usize = 4_096;
/// Maximum number of cells in all files, including empty ones.
pub(crate) const CELLS_MAX: usize = 64 << 20;

/// The cells of one file, stored by column. Every column has a cell for each row.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RawTable {
    pub(crate) file: String,
    pub(crate) rows: usize,
    pub(crate) columns: BTreeMap<String, RawColumn>,
    /// Whatever was left out of the file or read in an unusual way, as sentences.
    pub(crate) warnings: Vec<String>,
    /// The matrix axes of the task that wrote the file, with their values.
    pub(crate) matrix_axes: Vec<(String, String)>,
    /// What the tool that wrote the file means by some of its columns.
    pub(crate) hints: BTreeMap<String, ColumnHint>,
}

/// A property of a column that its cells do not show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ColumnHint {
    /// The column is not a metric, even if it holds numbers.
    Metadata,
    /// A null means that the metric does not apply to the row, and not that its value is missing.
    Sparse,
}

impl RawTable {
    pub(crate) fn new(file: &str) -> Self {
        Self { file: file.to_owned(), ..Self::default() }
    }

    /// Appends a row. Columns that the row lacks get a null, as do earlier rows in new columns.
    pub(crate) fn push_row<'a>(
        &mut self,
        cells: impl IntoIterator<Item = (impl AsRef<str>, Cell<'a>)>,
    ) -> Result<(), ResultsError> {
        for (name, cell) in cells {
            let name = name.as_ref();
            match self.columns.get_mut(name) {
                Some(column) => {
                    column.pad_to(self.rows, CellKind::Null);
                    column.push(cell);
                }
                None => {
                    check_column_name(&self.file, name)?;
                    if self.columns.len() == COLUMNS_MAX {
                        return Err(self.too_large());
                    }
                    let mut column = RawColumn::default();
                    column.pad_to(self.rows, CellKind::Null);
                    column.push(cell);
                    self.columns.insert(name.to_owned(), column);
                }
            }
        }

        self.rows += 1;
        if self.rows.saturating_mul(self.columns.len()) > CELLS_MAX {
            Err(self.too_large())
        } else {
            Ok(())
        }
    }

    /// Returns a cell of a finished table, which is null if there is no such column.
    pub(crate) fn cell(&self, column: &str, row: usize) -> Cell<'_> {
        self.columns.get(column).map_or(Cell::null(), |cells| cells.get(row))
    }

    /// Sets a metric that does not apply to the rows with a null, and says how many those are.
    pub(crate) fn insert_sparse_column(&mut self, name: String, cells: RawColumn) {
        let nulls = cells.iter().filter(|cell| cell.kind == CellKind::Null).count();
        if nulls > 0 {
            let rows = self.rows;
            self.warnings
                .push(format!("{nulls} of {rows} rows have no `{name}`, and are left out of it"));
            self.hints.insert(name.clone(), ColumnHint::Sparse);
        }
        self.columns.insert(name, cells);
    }

    fn too_large(&self) -> ResultsError {
        ResultsError::TooLarge {
            file: self.file.clone(),
            row: self.rows,
            columns: self.columns.len(),
            columns_max: COLUMNS_MAX,
            cells_max: CELLS_MAX,
        }
    }

    /// Pads short columns with nulls. Fails if the table has no rows.
    pub(crate) fn finish(mut self) -> Result<Self, ResultsError> {
        if self.rows == 0 {
            return Err(ResultsError::Empty { file: self.file });
        }
        for column in self.columns.values_mut() {
            column.pad_to(self.rows, CellKind::Null);
        }
        Ok(self)
    }

    /// Formats the column names for a message.
    pub(crate) fn column_names(&self) -> String {
        const SHOWN_MAX: usize = 20;
        let mut names: Vec<String> =
            self.columns.keys().take(SHOWN_MAX).map(|name| shorten(name)).collect();
        if self.columns.len() > SHOWN_MAX {
            names.push("…".to_owned());
        }
        names.join(", ")
    }
}

/// Rejects a column name longer than `NAME_BYTES_MAX`.
pub(crate) fn check_column_name(file: &str, name: &str) -> Result<(), ResultsError> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(ResultsError::TooLong {
        file: file.to_owned(),
        what: "a column name",
        bytes: name.len(),
        start: shorten(name),
        limit: NAME_BYTES_MAX,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_limit_rejects_rows_that_each_add_a_new_column() {
        let mut table = RawTable::new("rows.jsonl");
        let refused = (0..10_000)
            .find_map(|row| table.push_row([(format!("k{row}"), Cell::null())]).err())
            .expect("it is refused")
            .to_string();
        assert!(refused.starts_with("rows.jsonl, row 4096: too many columns (4096)"), "{refused}");
        assert!(table.columns.len() <= COLUMNS_MAX);
    }
}
