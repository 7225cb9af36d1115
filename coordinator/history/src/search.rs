//! Filters, sorts and pages runs by their fields, parameters and metrics.
//!
//! A search sees each run once and keeps only one page, so its memory does not grow with the number
//! of runs.

mod comparison;
mod field;
mod order;
mod page;
mod row;
mod syntax;
#[cfg(test)]
mod tests;

pub use page::RunSearch;
pub use row::SearchRow;

/// A mistake in a search request. Its message says what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SearchError(String);
