//! The rows that an input's `rows:` has selected from a version of a captured dataset.

use std::fmt;

use runyard_pipeline_model::{RowSelector, SelectedRows};
use runyard_types::{DatasetName, Digest};
use serde::{Deserialize, Serialize};

use super::TaskResult;

/// The result of a select stage that found rows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selection {
    pub dataset: DatasetName,
    pub version: u64,
    pub selector: RowSelector,
    pub rows: SelectedRows,
    /// The stage's output, which its run keeps until the rows expire.
    pub root: Digest,
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dataset, version, selector, rows, .. } = self;
        write!(f, "dataset://{dataset}@{version} {selector} ({rows})")
    }
}

impl TaskResult {
    /// Returns what the task of a select stage found, unless that is nothing.
    pub fn selected_rows(&self) -> Option<SelectedRows> {
        SelectedRows::from_values(&self.values)
    }
}
