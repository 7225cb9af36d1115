//! Parses evaluation results files into a table with one row per example, keyed by ID.

mod aggregate;
mod categories;
mod cell;
mod columns;
mod csv;
mod derive;
mod describe;
mod error;
mod files;
mod flat;
mod grouping;
mod json;
mod lm_eval;
mod options;
mod predictions;
mod raw;
mod table;

pub(crate) use categories::Categories;
pub(crate) use cell::not_finite;
pub use describe::{ColumnDescription, Description, PairDescription};
pub use error::ResultsError;
pub(crate) use error::format_first_five_ids;
pub use files::{Results, ResultsPart, parse, parse_parts};
pub use flat::FlatMetrics;
pub(crate) use json::parse_value;
pub use options::{ErrorRows, Missing, OptionError, ResultsOptions};
pub(crate) use predictions::{Labels, Predictions};
pub use table::{Metric, Origin, Table, TableNotes};
