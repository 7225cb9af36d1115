//! The file that is being read, with the options and limits of the read.

use crate::table_bytes::TableFile;

/// Maximum number of columns in a table.
pub(crate) const COLUMNS_MAX: usize = 100_000;
pub(crate) const PREVIEW_ROWS_MAX: usize = 200;
/// Maximum size of what a Parquet or Arrow file needs in memory at once: a batch of rows, a cell's
/// text, or the whole file if it was compressed afterwards.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 30;

/// What a table is read for. These are all the differences:
///
/// | | `Data` | `Results` | `Preview` |
/// |---|---|---|---|
/// | Rows of empty cells, except a few at the end | Rows | Skipped | Rows |
/// | A repeated header | A row | Skipped | A row |
/// | Uneven rows, a second header, stray quotes | Refused | Refused | Shown |
/// | CSV that is not UTF-8 or UTF-16 | Windows-1252 | Refused | Windows-1252 |
/// | Decimal commas become points | Unless commas separate cells | Yes | No |
/// | A JSON object of lists is a table | If it looks like data | Yes | Yes |
/// | A table in one object, in a file of JSON lines | A row | A table | A row |
/// | Partitions in the path are columns | Yes | No | Yes |
/// | The unnamed range index of pandas is a column | No | Yes | No |
/// | Binary data | Hexadecimal | Hexadecimal | Its size |
/// | Size of a row of text, or of a table in one JSON object | 64 MiB | 1 GiB | 64 MiB |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Checks and comparisons of datasets.
    Data,
    /// The results of an evaluation.
    Results,
    /// Showing the first rows.
    Preview,
}

/// How a table is read.
#[derive(Debug, Clone, Copy)]
pub struct ReadOptions {
    pub purpose: Purpose,
    /// Maximum size of the file, or of its pages, once decompressed.
    pub decompressed_bytes_max: u64,
}

impl ReadOptions {
    /// Reads a dataset's table of any size.
    pub const DATA: Self = Self { purpose: Purpose::Data, decompressed_bytes_max: u64::MAX };
}

#[derive(Debug, Clone)]
pub(crate) struct Input<'a> {
    pub(crate) file: TableFile<'a>,
    pub(crate) options: ReadOptions,
}

impl Input<'_> {
    pub(crate) fn purpose(&self) -> Purpose {
        self.options.purpose
    }

    pub(crate) fn row_bytes_max(&self) -> usize {
        if self.purpose() == Purpose::Results { 1 << 30 } else { 64 << 20 }
    }

    /// Returns whether a file of this size can have so many rows. Rows without stored values take
    /// no space, so a damaged count could otherwise keep the reader busy forever.
    pub(crate) fn can_hold(&self, rows: u64) -> bool {
        const ROWS_PER_BYTE_MAX: u64 = 100_000;
        rows / ROWS_PER_BYTE_MAX <= self.file.size()
    }
}
