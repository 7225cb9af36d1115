//! The table formats, which are recognized by file name.

use std::path::Path;

use crate::error::TableError;
use crate::profile::{ColumnChoice, TableProfile};
use crate::{delimited, json_lines, parquet_file, text};

/// The format of a table's file. Text formats may be compressed with gzip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableFormat {
    Csv,
    Tsv,
    JsonLines,
    Parquet,
}

impl TableFormat {
    /// Returns the format that the file name's extension indicates, if any.
    pub fn of_path(path: &str) -> Option<Self> {
        let path = path.to_ascii_lowercase();
        let uncompressed = path.strip_suffix(".gz").unwrap_or(&path);
        let (_, extension) = uncompressed.rsplit_once('.')?;
        match extension {
            "csv" => Some(Self::Csv),
            "tsv" => Some(Self::Tsv),
            "jsonl" | "ndjson" => Some(Self::JsonLines),
            "parquet" | "pq" if uncompressed == path => Some(Self::Parquet),
            _ => None,
        }
    }

    /// Returns whether the name is that of a table in a compressed form that cannot be read.
    pub(crate) fn is_unsupported_archive(path: &str) -> bool {
        path.rsplit_once('.').is_some_and(|(inner, extension)| {
            ["gz", "zst", "bz2", "xz", "zip", "lz4"].contains(&&*extension.to_ascii_lowercase())
                && Self::of_path(inner).is_some()
                && Self::of_path(path).is_none()
        })
    }

    /// Reads the table's row count and column names, and examines the values of the chosen columns.
    pub(crate) fn read_profile(
        self,
        path: &Path,
        choice: ColumnChoice<'_>,
    ) -> Result<TableProfile, TableError> {
        match self {
            // Without a delimiter, the reader detects one from the first row.
            Self::Csv => delimited::read(text::open(path)?, None, choice),
            Self::Tsv => delimited::read(text::open(path)?, Some(b'\t'), choice),
            Self::JsonLines => json_lines::read(text::open(path)?, choice),
            Self::Parquet => parquet_file::read(path, choice),
        }
    }
}
