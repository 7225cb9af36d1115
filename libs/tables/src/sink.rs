//! The receiver of a table's columns and cells.

use std::fmt;

use crate::cell::Cell;
use crate::error::TableError;
use crate::json_value::Json;

/// Receives a table row by row. An error can follow rows that were already delivered.
pub trait RowSink {
    /// Announces the next column, and returns whether its cells are wanted. Columns are numbered
    /// from 0. Names may repeat. JSON and partitions add columns in the middle of a row.
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop>;

    fn start_row(&mut self, position: Position) -> Result<(), Stop>;

    /// Receives at most one cell for each row and column. A key that a JSON row lacks gives none.
    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop>;

    /// Returns whether the keys of nested objects keep the file's order. Otherwise they are sorted, so
    /// that equal values have equal texts.
    fn keeps_key_order(&self) -> bool {
        false
    }

    /// Returns whether Parquet's numbers are first offered to [`Self::take_number`].
    fn takes_numbers(&self) -> bool {
        false
    }

    /// Receives a value without its text. If this returns `false`, [`Self::cell`] gets it instead.
    fn take_number(&mut self, _column: usize, _number: StoredNumber) -> bool {
        false
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Returns whether the caller looks for such a cell in a column of this name. A JSON object of
    /// lists or of objects is as likely to hold settings, so only this makes it a table.
    fn expects(&self, _name: &str, _cell: Cell<'_>) -> bool {
        false
    }

    /// Returns what a column of a CSV file means to the caller.
    fn role(&self, _name: &str) -> ColumnRole {
        ColumnRole::Other
    }

    /// Returns whether a line of a CSV file can be its header. Lines above the first such are skipped.
    fn is_header(&self, _line: &str) -> bool {
        true
    }

    /// Receives the size that a Parquet file declares, before any row. `values` counts list items.
    fn announce_size(&mut self, _rows: u64, _values: u64) -> Result<(), Stop> {
        Ok(())
    }

    /// Receives the only value of a JSON file, if that is an object but no table.
    fn json_without_table(&mut self, _object: Json<'_>) -> Result<(), Stop> {
        Ok(())
    }
}

/// A 64-bit value of a Parquet file.
#[derive(Debug, Clone, Copy)]
pub enum StoredNumber {
    Int(i64),
    Float(f64),
    /// Milliseconds since 1970.
    TimeMs(i64),
}

/// Ends a read with [`TableError::Stopped`]. The sink keeps the reason.
#[derive(Debug, Clone, Copy)]
pub struct Stop;

impl From<Stop> for TableError {
    fn from(_: Stop) -> Self {
        Self::Stopped
    }
}

/// A column's name and type.
#[derive(Debug, Clone, Copy)]
pub struct Column<'a> {
    pub name: &'a str,
    /// The type in the schema of a Parquet or Arrow file.
    pub declared_type: Option<DeclaredType>,
    /// Whether this is the unnamed index that pandas and R write.
    pub is_index: bool,
    /// Whether all numbers are known to be as [`crate::write_float64`] writes them.
    pub has_doubles: bool,
    /// Whether this is a `ClassLabel` of Hugging Face's `datasets`, in which -1 stands for no label.
    pub is_class_label: bool,
}

impl<'a> Column<'a> {
    pub(crate) const UNNAMED_INDEX: Self = Self {
        name: "",
        declared_type: None,
        is_index: true,
        has_doubles: false,
        is_class_label: false,
    };

    /// Returns whether a CSV file has no name for the column, or the one that pandas makes up.
    pub fn is_unnamed(&self) -> bool {
        self.name.is_empty() || self.name.starts_with("Unnamed: ")
    }

    pub(crate) fn untyped(name: &'a str) -> Self {
        Self {
            name,
            declared_type: None,
            is_index: false,
            has_doubles: false,
            is_class_label: false,
        }
    }
}

/// The type of a column in a format with a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclaredType {
    /// The type that has only nulls.
    Null,
    Bool,
    Int,
    /// Floats and decimals.
    Float,
    String,
    /// Dates and timestamps.
    Timestamp,
    Binary,
    List,
    /// Structs and maps.
    Struct,
}

/// The meanings of a column that affect how a CSV file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnRole {
    /// Identifies a row. Its commas stay, and a row that has its name there is a second header.
    Id,
    /// Identifies something else. Its commas stay.
    Key,
    /// A target or a prediction. Commas become decimal points in all such columns or in none.
    Label,
    Other,
}

/// Where a row starts, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    Line(u64),
    Row(u64),
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Row(row) => write!(f, "row {row}"),
        }
    }
}
