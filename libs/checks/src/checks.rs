//! Runs an input's `checks:` on the tables in a directory, and a stage's `overlap:` on those of two.

mod changed_files;
mod class_names;
mod column_path;
mod drift_check;
mod drift_findings;
mod drift_remarks;
mod keyed_rows;
mod overlap;
mod reading;
mod report;
mod tally;
mod unique;

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::{DataCheck, IncludeFilter};

pub use self::drift_check::DriftReference;
pub use self::overlap::copies::{Copies, CopyCounter, RowSearch, TestColumns};
pub use self::overlap::{OverlapReport, find_overlap};
use self::reading::TableReading;
pub use self::report::{CheckReport, DriftReport};
use self::tally::CheckTally;
use crate::files::list_data_files;

/// Runs `checks` on `input`, which is a directory or one file. `references` has, by index in `checks`,
/// the files with which each `drift` compares.
///
/// Each file is read once for all checks together, and again for each `unique`.
pub fn run_checks(
    input: &Path,
    checks: &[DataCheck],
    references: &BTreeMap<usize, DriftReference>,
) -> CheckReport {
    let mut report = CheckReport::default();
    if let Err(failure) = check_files(input, checks, references, &mut report) {
        report.failures.push(failure);
    }

    report.limit_lines();
    report
}

fn check_files(
    input: &Path,
    checks: &[DataCheck],
    references: &BTreeMap<usize, DriftReference>,
    report: &mut CheckReport,
) -> Result<(), String> {
    let files =
        list_data_files(input).map_err(|error| format!("cannot list the input: {error}"))?;
    let start_tally = |check| Ok((CheckTally::new(check), IncludeFilter::new(&check.files)?));
    let mut tallies = checks.iter().map(start_tally).collect::<Result<Vec<_>, String>>()?;

    let mut reading = TableReading::default();
    for file in &files {
        let selected = tallies.iter_mut().filter(|(_, filter)| filter.matches(&file.name));
        let mut selected: Vec<&mut CheckTally<'_>> = selected.map(|(tally, _)| tally).collect();
        if selected.is_empty() {
            continue;
        }

        match reading.read(file, selected.iter().map(|tally| tally.check).collect()) {
            Ok(Some(table)) => {
                selected.retain(|tally| !reading.leaves_out(file, &table, tally.check));
                selected.into_iter().for_each(|tally| tally.add(file, &table));
            }
            Ok(None) => {}
            Err(failure) => {
                report.failures.push(failure);
                selected.into_iter().for_each(CheckTally::add_unreadable);
            }
        }
    }
    report.warnings.extend(reading.left_out_warnings());

    // These come last, so that they cannot push a finding out of the report.
    let mut minor_warnings = reading.note_warnings();
    for (index, (tally, filter)) in tallies.into_iter().enumerate() {
        let failures_before = report.failures.len();
        let current = tally.finish(report);
        // A check without any table has failed with a message of its own.
        if report.failures.len() == failures_before {
            report.failures.extend(filter.unchecked_tables());
        }
        if let Some(current) = current {
            let reference = references.get(&index);
            minor_warnings.extend(drift_check::decide(
                checks,
                index,
                (&files, &current),
                reference,
                report,
            ));
        }
    }
    report.warnings.extend(minor_warnings);
    Ok(())
}
