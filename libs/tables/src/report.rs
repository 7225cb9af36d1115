//! What a read found, besides the cells.

use std::fmt;

use crate::error::line_prefix;
use crate::file_kind::{LeftOutReason, TableFormat};

/// What a file turned out to be.
#[derive(Debug)]
pub enum Contents {
    Table(TableReport),
    /// The sink has received no column and no row.
    LeftOut(LeftOutReason),
}

/// The facts about a table that was read to its end.
#[derive(Debug)]
pub struct TableReport {
    pub format: TableFormat,
    pub rows: u64,
    /// Callers must show these.
    pub notes: Vec<Note>,
    /// What the file used of `ReadOptions::decompressed_bytes_max`.
    pub decompressed_bytes: u64,
}

/// Something that was skipped, or read in an unusual way. The text does not name the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub line: Option<u64>,
    pub text: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", line_prefix(self.line), self.text)
    }
}
