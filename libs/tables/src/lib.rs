//! Summarizes, previews and checks CSV, JSON Lines and Parquet tables.
//!
//! Invariant: files are streamed, so memory does not grow with the number of rows; a file that
//! cannot be read completely never passes a check.

mod checks;
mod delimited;
mod error;
mod format;
mod json_lines;
mod parquet_file;
mod parquet_preview;
mod preview;
mod profile;
mod table_bytes;
mod table_preview;
mod text;

use std::path::Path;

pub use checks::{CheckReport, run_checks};
pub use error::TableError;
pub use format::TableFormat;
pub use preview::preview;
pub use runyard_pipeline::ColumnType;
pub use table_bytes::TableBytes;
pub use table_preview::TablePreview;

use crate::profile::ColumnChoice;

/// The size and columns of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSummary {
    pub rows: u64,
    /// The columns, in file order.
    pub columns: Vec<ColumnSummary>,
}

/// The name and type of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSummary {
    pub name: String,
    pub kind: ColumnType,
}

/// Counts the rows of the table at `path`, and determines the types of its columns.
///
/// # Errors
/// Fails if the file is unreadable or malformed.
pub fn summarize(path: &Path, format: TableFormat) -> Result<TableSummary, TableError> {
    let table = format.read_profile(path, ColumnChoice::AllForTypes)?;
    let columns = table.columns.into_iter();
    let columns = columns.map(|column| ColumnSummary { kind: column.kind(), name: column.name });
    Ok(TableSummary { rows: table.rows, columns: columns.collect() })
}
