//! The one reader of tables: CSV, TSV, JSON, Parquet and Arrow. Gates, data checks, `datasets diff`
//! and previews all use it.
//!
//! [`FileKind`] says which files are data, and [`read`] hands a file's cells to a [`RowSink`].
//!
//! Invariants: the crate opens no file; memory does not grow with the number of rows; every row is
//! delivered, or an error, a [`Note`] or a [`LeftOutReason`] says what was not.

mod arrow;
mod cell;
mod compression;
mod delimited;
mod error;
mod features;
mod file_kind;
mod input;
mod json;
mod json_value;
mod media;
mod names;
mod output;
mod pandas;
mod parquet;
mod partitions;
mod preview;
mod read;
mod report;
mod scalar;
mod sink;
mod splits;
mod table_bytes;
mod text;
mod time;
mod zip;

pub use cell::{Cell, CellKind, bool_letter, has_leading_zero, is_total_label};
pub use error::{TableError, first_five, quote_cell, shorten};
pub use file_kind::{
    FileKind, LeftOutReason, TableFormat, is_hidden_or_auxiliary, without_compression_suffix,
};
pub use input::{Purpose, ReadOptions};
pub use json_value::scan::is_plain_decimal;
pub use json_value::{CellBuffer, Json, NotJson, write_string as write_json_string};
pub use media::{file_extension, media_extension};
pub use names::{find_column, fold_name};
pub use partitions::{Partition, partitions};
pub use preview::{TablePreview, preview};
pub use read::read;
pub use report::{Contents, Note, TableReport};
pub use scalar::write_float64;
pub use sink::{Column, ColumnRole, DeclaredType, Position, RowSink, Stop, StoredNumber};
pub use splits::{Splits, split_of_name};
pub use table_bytes::{TableBytes, TableFile};
pub use time::{DateOrder, parse_time_ms, time_readings};
pub use zip::{ZipMember, zip_members};
