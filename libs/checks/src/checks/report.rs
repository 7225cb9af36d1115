//! The outcome of an input's checks.

use serde::{Deserialize, Serialize};

use crate::drift::TableComparison;

/// Maximum number of lines of one kind that a report lists.
const LINES_MAX: usize = 20;

/// The outcome of an input's checks, as one line for each finding.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CheckReport {
    /// Empty if all checks passed.
    pub failures: Vec<String>,
    pub passed: Vec<String>,
    /// What the run's output must show although it fails nothing, such as a file that was not read.
    pub warnings: Vec<String>,
    /// Details for the log.
    pub notes: Vec<String>,
    /// One for each `drift` whose two sides could be read.
    pub drift: Vec<DriftReport>,
}

/// The outcome of one `drift`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DriftReport {
    /// The index of the check.
    pub check: usize,
    /// The name of the reference, such as `clicks@1`.
    pub reference: String,
    /// The check's `files` patterns, or the first changed files if `comparison` is of those alone.
    pub files: Vec<String>,
    /// Whether the check found anything.
    pub is_drifted: bool,
    /// Says how the number of rows violates `row-ratio`, if it does.
    pub row_finding: Option<String>,
    pub comparison: TableComparison,
}

impl CheckReport {
    pub(super) fn limit_lines(&mut self) {
        for lines in [&mut self.failures, &mut self.warnings, &mut self.notes] {
            limit_lines(lines, LINES_MAX);
        }
    }
}

pub(super) fn limit_lines(lines: &mut Vec<String>, lines_max: usize) {
    let omitted = lines.len().saturating_sub(lines_max);
    if omitted > 0 {
        lines.truncate(lines_max);
        lines.push(format!("and {omitted} more"));
    }
}
