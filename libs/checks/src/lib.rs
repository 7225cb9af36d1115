//! Runs data checks, summarizes tables, and compares their distributions.
//!
//! Invariant: every row of a selected data file is counted, or the report says what was left out and
//! why. Memory does not grow with the number of rows beyond a fixed limit. The modules `value` and
//! `drift` are pure: they take cells and summaries, wherever those come from.

mod checks;
mod drift;
mod files;
mod json_rows;
mod profile;
mod splits;
mod summary;
mod value;
mod wording;

pub use checks::{
    CheckReport, Copies, CopyCounter, DriftReference, DriftReport, OverlapReport, RowSearch,
    TestColumns, find_overlap, run_checks,
};
pub use drift::{
    Bin, COMPARED_REQUESTS_MAX, ColumnComparison, ColumnDistribution, ColumnRole, TableComparison,
    TableDistribution, compare_requests, compare_tables,
};
pub use files::{DataFile, list_data_files};
pub use json_rows::{JsonRows, JsonTable, cell_json, read_json_rows, read_tables};
pub use runyard_pipeline::ColumnType;
pub use splits::{SPLIT_COLUMN, is_named_after, splits_by_path, wanted_split};
pub use summary::{ColumnSummary, FileSummary, TableSummary, summarize, summarize_bytes};
pub use value::Value;
