//! Runs an input's `checks:` on the tables in a directory.

mod tally;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use runyard_pipeline::{DataCheck, IncludeFilter};

use self::tally::CheckTally;
use crate::error::TableError;
use crate::format::TableFormat;
use crate::profile::ColumnChoice;

/// Maximum number of failures that a report lists.
const FAILURES_MAX: usize = 20;

/// The outcome of an input's checks, as one line for each finding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Empty if all checks passed.
    pub failures: Vec<String>,
    pub passed: Vec<String>,
    /// Names the `files` patterns that match no table.
    pub warnings: Vec<String>,
}

/// Runs `checks` on `input`, which is a directory or one file. Each file is read at most once.
pub fn run_checks(input: &Path, checks: &[DataCheck]) -> CheckReport {
    let mut report = check_files(input, checks).unwrap_or_else(|failure| CheckReport {
        failures: vec![failure],
        ..CheckReport::default()
    });

    let omitted = report.failures.len().saturating_sub(FAILURES_MAX);
    if omitted > 0 {
        report.failures.truncate(FAILURES_MAX);
        report.failures.push(format!("and {omitted} more"));
    }
    report
}

fn check_files(input: &Path, checks: &[DataCheck]) -> Result<CheckReport, String> {
    let start_tally = |check| Ok((CheckTally::new(check), IncludeFilter::new(&check.files)?));
    let mut tallies = checks.iter().map(start_tally).collect::<Result<Vec<_>, String>>()?;
    let mut report = CheckReport::default();

    let tables = list_tables(input).map_err(|error| format!("cannot list the input: {error}"))?;
    for (name, path) in tables {
        let selected = tallies.iter_mut().filter(|(_, filter)| filter.matches(&name));
        let selected: Vec<&mut CheckTally<'_>> = selected.map(|(tally, _)| tally).collect();
        if selected.is_empty() {
            continue;
        }

        let columns: BTreeSet<&str> = selected.iter().flat_map(|tally| tally.columns()).collect();
        let table = match TableFormat::of_path(&name) {
            Some(format) => format.read_profile(&path, ColumnChoice::Named(&columns)),
            None => Err(TableError::Malformed(
                "its compression is not supported; use gzip, or leave it out with `files`".into(),
            )),
        };

        let name = runyard_text::escape_controls(&name.replace(['\n', '\r'], " "));
        match table {
            Ok(table) => selected.into_iter().for_each(|tally| tally.add(&name, &table)),
            Err(error) => {
                report.failures.push(format!("{name}: {error}"));
                selected.into_iter().for_each(CheckTally::add_unreadable);
            }
        }
    }

    for (tally, filter) in tallies {
        report.warnings.extend(filter.unmatched_warning("`files`", "table"));
        let (failures, passed) = tally.finish();
        report.failures.extend(failures);
        report.passed.extend(passed);
    }
    Ok(report)
}

/// Returns the tables below `input`, sorted by their relative names. Links to directories are not
/// followed, because they point into the input itself.
fn list_tables(input: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let name_of = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut tables = Vec::new();
    let mut add_if_table = |name: String, path: PathBuf| {
        if TableFormat::of_path(&name).is_some() || TableFormat::is_unsupported_archive(&name) {
            tables.push((name, path));
        }
    };

    let mut directories = Vec::new();
    if fs::metadata(input)?.is_dir() {
        directories.push((String::new(), input.to_owned()));
    } else {
        add_if_table(name_of(input), input.to_owned());
    }
    while let Some((prefix, directory)) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let path = entry.path();
            let kind = entry.file_type()?;
            let name = format!("{prefix}{}", name_of(&path));
            if kind.is_dir() {
                directories.push((name + "/", path));
            } else if kind.is_file() || path.is_file() {
                add_if_table(name, path);
            }
        }
    }

    tables.sort();
    Ok(tables)
}
