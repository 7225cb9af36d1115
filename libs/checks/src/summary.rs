//! Summarizes one table, for `datasets diff` and for the drift of requests.

use std::path::Path;
use std::sync::Arc;

use runyard_pipeline::ColumnType;
use runyard_tables::{LeftOutReason, ReadOptions, TableError, TableFile};

use crate::drift::TableDistribution;
use crate::files::DataFile;
use crate::profile::{FileProfile, ProfileRequest, profile_with, read_profile};

/// What a file holds.
#[derive(Debug)]
pub enum FileSummary {
    Table(TableSummary, TableDistribution),
    LeftOut(LeftOutReason),
}

/// The size and columns of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableSummary {
    pub rows: u64,
    /// The columns, in file order.
    pub columns: Vec<ColumnSummary>,
    /// What was skipped or guessed while reading. A note can hold text from the file.
    pub notes: Vec<String>,
}

/// The name and type of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSummary {
    pub name: String,
    pub kind: ColumnType,
}

/// Reads the file `name` below `root`. The name gives its format and its partition columns.
///
/// # Errors
/// Fails if the file is unreadable or malformed.
pub fn summarize(root: &Path, name: &str) -> Result<FileSummary, TableError> {
    let file = DataFile { name: name.to_owned(), path: root.join(name) };
    read_profile(&file, &ProfileRequest::everything()).map(summary_of)
}

/// Like [`summarize`], for a file that is in memory.
///
/// # Errors
/// Fails if the file is malformed.
pub fn summarize_bytes(name: &str, bytes: Vec<u8>) -> Result<FileSummary, TableError> {
    let file = TableFile::Shared(Arc::new(bytes));
    let request = ProfileRequest::everything();
    profile_with(|sink| runyard_tables::read(name, file, ReadOptions::DATA, sink), &request)
        .map(summary_of)
}

fn summary_of(profile: FileProfile<'_>) -> FileSummary {
    let table = match profile {
        FileProfile::Table(table) => table,
        FileProfile::LeftOut(reason) => return FileSummary::LeftOut(reason),
    };

    let columns = table.columns.iter();
    let summary = TableSummary {
        rows: table.rows,
        columns: columns
            .map(|column| ColumnSummary { name: column.name.clone(), kind: column.column_type() })
            .collect(),
        notes: table.notes.iter().map(ToString::to_string).collect(),
    };
    FileSummary::Table(summary, table.distribution(|_| true))
}
