//! Says what a `drift` check found.

use runyard_pipeline::{CheckLimit, DriftCheck};

use super::drift_remarks::LISTED_NAMES_MAX;
use crate::drift::TableComparison;
use crate::wording::{format_number, format_percent, format_rounded, quoted, quoted_list};

/// Maximum number of drifted columns that get a line each.
const DESCRIBED_COLUMNS_MAX: usize = 5;

pub(super) fn row_finding([old_rows, new_rows]: [u64; 2], drift: &DriftCheck) -> Option<String> {
    let ratio = new_rows as f64 / old_rows as f64;
    let (words, limit) = match (drift.row_ratio.min, drift.row_ratio.max) {
        (Some(CheckLimit(min)), _) if ratio < min => ("at least", min),
        (_, Some(CheckLimit(max))) if ratio > max => ("at most", max),
        _ => return None,
    };
    Some(format!(
        "{old_rows} → {new_rows} rows (× {}), but `row-ratio` is {words} {}",
        format_rounded(ratio, 3),
        format_number(limit)
    ))
}

pub(super) fn column_findings(
    comparison: &TableComparison,
    label: &str,
    scope: &str,
) -> Vec<String> {
    let drifted = &comparison.columns[..comparison.drifted_columns];
    let (described, others) = drifted.split_at(drifted.len().min(DESCRIBED_COLUMNS_MAX));
    let lines = described.iter().map(|column| {
        let (name, changes) = (quoted(&column.name), column.changes.join(", and "));
        format!("column {name}{scope} drifted from {label}: {changes}")
    });

    let mut lines: Vec<String> = lines.collect();
    if !others.is_empty() {
        let names = quoted_list(others.iter().map(|column| &column.name), LISTED_NAMES_MAX);
        lines.push(format!("so did {names}"));
    }
    if !lines.is_empty() {
        lines.push(format!(
            "fix the data, or if the change is expected, `ignore` the column, raise `tolerance` ({}) \
             or compare `against` a newer version",
            format_percent(comparison.tolerance)
        ));
    }
    lines
}
