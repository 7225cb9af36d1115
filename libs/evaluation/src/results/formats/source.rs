//! The file being decoded: its errors, and the limits that all files of an evaluation share.

use std::collections::BTreeSet;

use runyard_tables::{Purpose, ReadOptions, TableError};

use crate::results::cell::Cell;
use crate::results::error::{ResultsError, shorten};
use crate::results::options::ResultsOptions;
use crate::results::raw::{CELLS_MAX, COLUMNS_MAX, RawColumn, RawTable, check_column_name};

const ROWS_MAX: usize = 16_000_000;
/// Maximum size of all cells' texts. `RawColumn` needs it to be below 4 GiB.
const TEXT_BYTES_MAX: usize = 2 << 30;
/// Maximum size of all compressed files, pages and buffers once they are decompressed.
const DECOMPRESSED_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of cells once every file is padded with the columns of the others.
const JOINED_CELLS_MAX: usize = 4 * CELLS_MAX;

/// What the files of one evaluation have used of the limits so far.
#[derive(Debug, Default)]
pub(crate) struct LimitUsage {
    rows: usize,
    cells: usize,
    column_names: BTreeSet<String>,
    pub(super) text_bytes: usize,
    pub(super) decompressed_bytes: u64,
}

/// One file's name, with the state that decoding it needs.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    pub(crate) file: &'a str,
    pub(crate) options: &'a ResultsOptions,
    pub(crate) used: &'a mut LimitUsage,
    /// Whether a JSON log of Inspect gives rows instead of flat metrics.
    pub(crate) converts_tools: bool,
}

impl Source<'_> {
    /// Returns an error about the whole file.
    pub(super) fn error(&self, problem: impl Into<String>) -> ResultsError {
        ResultsError::Contents { file: self.file.to_owned(), problem: problem.into() }
    }

    pub(super) fn read_options(&self) -> ReadOptions {
        let bytes_left = DECOMPRESSED_BYTES_MAX.saturating_sub(self.used.decompressed_bytes);
        ReadOptions { purpose: Purpose::Results, decompressed_bytes_max: bytes_left }
    }

    pub(super) fn decoding_error(&self, error: TableError) -> ResultsError {
        match error {
            TableError::Malformed { line: Some(line), problem } => {
                ResultsError::Syntax { file: self.file.to_owned(), line, problem }
            }
            TableError::DecompressedTooLarge { .. } => {
                self.over_limit(format!("{} GiB after decompression", DECOMPRESSED_BYTES_MAX >> 30))
            }
            error => self.error(error.to_string()),
        }
    }

    #[cold]
    fn over_limit(&self, limit: String) -> ResultsError {
        ResultsError::Limit { file: self.file.to_owned(), limit }
    }

    /// Appends a cell to a column, within the limit on text.
    #[inline(always)]
    pub(super) fn push_cell(
        &mut self,
        column: &mut RawColumn,
        cell: Cell<'_>,
    ) -> Result<(), ResultsError> {
        self.add_text_bytes(cell.text.len())?;
        column.push(cell);
        Ok(())
    }

    /// Counts the text of cells towards its limit.
    #[inline(always)]
    pub(super) fn add_text_bytes(&mut self, bytes: usize) -> Result<(), ResultsError> {
        self.used.text_bytes += bytes;
        if self.used.text_bytes > TEXT_BYTES_MAX {
            return Err(self.over_limit(format!("{} GiB of text in cells", TEXT_BYTES_MAX >> 30)));
        }
        Ok(())
    }

    /// Checks that another table of this size is within the limits.
    #[inline(always)]
    pub(super) fn check_table_size(&self, rows: usize, columns: usize) -> Result<(), ResultsError> {
        if columns > COLUMNS_MAX {
            return Err(self.over_limit(format!("{COLUMNS_MAX} columns")));
        }
        if self.used.rows.saturating_add(rows) > ROWS_MAX {
            return Err(self.over_limit(format!("{ROWS_MAX} rows")));
        }
        self.check_cell_limit(rows * columns)
    }

    #[inline(always)]
    pub(super) fn check_cell_limit(&self, cells: usize) -> Result<(), ResultsError> {
        if self.used.cells.saturating_add(cells) > CELLS_MAX {
            return Err(self.over_limit(format!("{CELLS_MAX} cells")));
        }
        Ok(())
    }

    /// Adds a finished table to the totals.
    pub(super) fn add_table_to_totals(&mut self, table: &RawTable) -> Result<(), ResultsError> {
        self.check_table_size(table.rows, table.columns.len())?;
        self.used.rows += table.rows;
        self.used.cells += table.rows * table.columns.len();
        self.used.column_names.extend(table.columns.keys().cloned());

        if self.used.rows.saturating_mul(self.used.column_names.len()) > JOINED_CELLS_MAX {
            let limit = format!("{JOINED_CELLS_MAX} cells, counting the columns that a file lacks");
            return Err(self.over_limit(limit));
        }
        Ok(())
    }

    /// Builds a table from columns with distinct names.
    pub(super) fn build_table(
        &self,
        rows: usize,
        columns: impl IntoIterator<Item = (String, RawColumn)>,
    ) -> Result<RawTable, ResultsError> {
        let mut table = RawTable { rows, ..RawTable::new(self.file) };
        for (name, column) in columns {
            check_column_name(self.file, &name)?;
            if table.columns.contains_key(&name) {
                return Err(ResultsError::ColumnTwice { file: table.file, column: shorten(&name) });
            }
            table.columns.insert(name, column);
        }
        Ok(table)
    }

    /// Returns whether a column has one of the conventional names, or is mapped to one of the roles.
    pub(super) fn has_name_or_role(
        &self,
        name: &str,
        conventional: &[&str],
        roles: &[&str],
    ) -> bool {
        let mapped = roles.iter().filter_map(|role| self.options.columns.get(*role));
        let mut names = mapped.map(String::as_str).chain(conventional.iter().copied());
        names.any(|candidate| candidate.eq_ignore_ascii_case(name))
    }

    /// Returns whether a column's name is that of an ID.
    pub(super) fn is_id_column(&self, name: &str) -> bool {
        self.options.id.as_ref().is_some_and(|id| id.eq_ignore_ascii_case(name))
            || self.has_name_or_role(name, &["example_id", "id", "doc_id", "sample_id"], &["id"])
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::results::formats::read;

    fn refusal(file: &str, bytes: &[u8], mut budget: LimitUsage) -> String {
        let options = ResultsOptions::default();
        let read = read(
            &mut Source { file, options: &options, used: &mut budget, converts_tools: true },
            bytes,
        );
        read.err().expect("refused").to_string()
    }

    #[test]
    fn limits_hold_for_every_format_and_count_earlier_files() {
        let files: [(&str, &[u8]); 4] = [
            ("r.csv", b"id,x\na,1\nb,2\n"),
            ("r.jsonl", b"{\"id\":1,\"x\":1}\n{\"id\":2,\"x\":1}"),
            ("r.json", b"{\"id\":[1,2],\"x\":[1,2]}"),
            ("r.parquet", include_bytes!("../../../tests/files/pandas-snappy.parquet")),
        ];
        for (file, bytes) in files {
            let rows = LimitUsage { rows: ROWS_MAX - 1, ..LimitUsage::default() };
            assert!(refusal(file, bytes, rows).contains("limit of 16000000 rows"), "{file}");
            let cells = LimitUsage { cells: CELLS_MAX - 3, ..LimitUsage::default() };
            assert!(refusal(file, bytes, cells).contains("limit of 67108864 cells"), "{file}");
            let text = LimitUsage { text_bytes: TEXT_BYTES_MAX - 3, ..LimitUsage::default() };
            assert!(refusal(file, bytes, text).contains("limit of 2 GiB of text"), "{file}");
        }
    }

    #[test]
    fn decompression_stops_at_the_limit() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&[b'\n'; 1000]).expect("written");
        let gzip = gzip.finish().expect("finished");
        let parquet: &[u8] = include_bytes!("../../../tests/files/pandas-zstd.parquet");
        for (file, bytes) in [("r.csv.gz", gzip.as_slice()), ("r.parquet", parquet)] {
            let used = LimitUsage {
                decompressed_bytes: DECOMPRESSED_BYTES_MAX - 99,
                ..LimitUsage::default()
            };
            assert!(refusal(file, bytes, used).contains("limit of 1 GiB after decompression"));
        }
    }
}
