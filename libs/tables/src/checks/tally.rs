//! Decides one check from the profiles of its files.
//!
//! A *profile* summarizes a file's columns. In an *untyped* file, such as CSV, all cells are text.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{CheckLimit, ColumnType, DataCheck, ValueRange};

use crate::error::quoted;
use crate::profile::{ColumnProfile, TableProfile};

/// Maximum number of a file's columns that a message lists.
const LISTED_COLUMNS_MAX: usize = 12;

/// The findings of one check so far.
pub(super) struct CheckTally<'a> {
    check: &'a DataCheck,
    files: u64,
    rows: u64,
    nulls: BTreeMap<&'a str, u64>,
    failures: Vec<String>,
    /// Whether a file could not be read. Totals would then be misleading.
    is_incomplete: bool,
}

impl<'a> CheckTally<'a> {
    pub(super) fn new(check: &'a DataCheck) -> Self {
        Self {
            check,
            files: 0,
            rows: 0,
            nulls: BTreeMap::new(),
            failures: Vec::new(),
            is_incomplete: false,
        }
    }

    /// Returns the columns that the check names.
    pub(super) fn columns(&self) -> BTreeSet<&'a str> {
        let DataCheck { columns, max_nulls, ranges, .. } = self.check;
        columns.keys().chain(max_nulls.keys()).chain(ranges.keys()).map(String::as_str).collect()
    }

    pub(super) fn add_unreadable(&mut self) {
        self.is_incomplete = true;
    }

    pub(super) fn add(&mut self, file: &str, table: &TableProfile) {
        self.files += 1;
        self.rows = self.rows.saturating_add(table.rows);
        // Distributed writers leave empty shards, which cannot name any column.
        if table.rows == 0 && table.columns.is_empty() {
            return;
        }

        for name in self.columns() {
            let mut matches = table.columns.iter().filter(|column| column.name == name);
            let problems = match (matches.next(), matches.next()) {
                (None, _) => vec![format!("is missing; the file has {}", list_columns(table))],
                (Some(_), Some(_)) => vec!["appears twice".to_owned()],
                (Some(column), None) => {
                    *self.nulls.entry(name).or_default() +=
                        table.rows.saturating_sub(column.non_null_count);
                    self.column_problems(column, table.is_untyped)
                }
            };
            let describe = |problem| format!("{file}: column {} {problem}", quoted(name));
            self.failures.extend(problems.into_iter().map(describe));
        }
    }

    fn column_problems(&self, column: &ColumnProfile, is_untyped: bool) -> Vec<String> {
        let expected = self.check.columns.get(&column.name);
        if let Some(problem) = expected.and_then(|kind| type_problem(column, *kind, is_untyped)) {
            return vec![problem];
        }

        let Some(range) = self.check.ranges.get(&column.name) else { return Vec::new() };
        match type_problem(column, ColumnType::Float, is_untyped) {
            Some(problem) => vec![problem],
            None => range_problems(column, range),
        }
    }

    /// Returns the failures, or else a line that says what passed.
    pub(super) fn finish(mut self) -> (Vec<String>, Option<String>) {
        if self.is_incomplete {
            return (self.failures, None);
        }

        let patterns: Vec<String> =
            self.check.files.iter().map(|pattern| quoted(pattern)).collect();
        let scope = if patterns.is_empty() {
            String::new()
        } else {
            format!(" matching {}", patterns.join(", "))
        };
        if self.files == 0 {
            let endings = ".csv, .tsv, .jsonl, .ndjson or .parquet";
            return (
                vec![format!("the input has no table{scope}; a table's name ends in {endings}")],
                None,
            );
        }

        let size =
            format!("{} in {}{scope}", pluralize(self.rows, "row"), pluralize(self.files, "file"));
        let mut passed = Vec::new();
        if let Some(minimum) = self.check.min_rows {
            passed.push(format!("at least {}", pluralize(minimum, "row")));
            if self.rows < minimum {
                self.failures.push(format!("found {size}, but `min-rows` is {minimum}"));
            }
        }
        if self.failures.is_empty() && self.nulls.is_empty() && !self.columns().is_empty() {
            self.failures.push(format!("found {size}, and no columns"));
        }

        for (name, CheckLimit(limit)) in &self.check.max_nulls {
            let nulls = self.nulls.get(name.as_str()).copied().unwrap_or(0);
            let share = nulls as f64 / self.rows.max(1) as f64;
            if share > *limit {
                let name = quoted(name);
                let share = format_percent(share);
                let limit = format_percent(*limit);
                self.failures.push(format!(
                    "column {name} is null in {nulls} of {size} ({share}), but `max-nulls` is {limit}"
                ));
            }
        }

        let DataCheck { columns, max_nulls, ranges, .. } = self.check;
        for (number, noun) in
            [(columns.len(), "column"), (max_nulls.len(), "null limit"), (ranges.len(), "range")]
        {
            passed.extend((number > 0).then(|| pluralize(number as u64, noun)));
        }
        let passed = self.failures.is_empty().then(|| format!("{}: {size}", passed.join(", ")));
        (self.failures, passed)
    }
}

/// Describes the first value that does not have the `expected` type, if there is one.
fn type_problem(column: &ColumnProfile, expected: ColumnType, is_untyped: bool) -> Option<String> {
    let is_allowed = |kind: ColumnType, has_example: bool| match (expected, kind) {
        (ColumnType::Any, _) | (ColumnType::Float, ColumnType::Int) => true,
        // A date in a text file (whose types have an example value) is also a string. One in a
        // Parquet schema is not.
        (ColumnType::String, ColumnType::Timestamp) => has_example,
        (ColumnType::String, _) if is_untyped => true,
        _ => expected == kind,
    };

    let wrong_types = column
        .example_by_type
        .iter()
        .filter(|(kind, example)| !is_allowed(**kind, example.is_some()));
    let (kind, example) =
        wrong_types.min_by_key(|(_, example)| example.as_ref().map(|(_, position)| *position))?;
    Some(match example {
        Some((value, line)) => format!("must be {expected}, but line {line} has {value}"),
        None => format!("must be {expected}, but it is {kind}"),
    })
}

fn range_problems(column: &ColumnProfile, range: &ValueRange) -> Vec<String> {
    // Only Parquet columns have types without an example value, and Parquet has no lines.
    let unit = if column.example_by_type.values().all(Option::is_none) { "row" } else { "line" };
    let below_min = column.min.zip(range.min).filter(|((value, _), CheckLimit(min))| value < min);
    let above_max = column.max.zip(range.max).filter(|((value, _), CheckLimit(max))| value > max);

    let problems = [(below_min, "at least"), (above_max, "at most")].into_iter().filter_map(
        |(violation, bound)| {
            let ((value, position), CheckLimit(limit)) = violation?;
            Some(format!(
                "must be {bound} {}, but {unit} {position} has {}",
                format_number(limit),
                format_number(value)
            ))
        },
    );
    problems.collect()
}

fn list_columns(table: &TableProfile) -> String {
    let listed = table.columns.iter().take(LISTED_COLUMNS_MAX).map(|column| quoted(&column.name));
    let mut listed: Vec<String> = listed.collect();
    let omitted = table.columns.len() - listed.len();
    listed.extend((omitted > 0).then(|| format!("and {omitted} more")));
    if listed.is_empty() { "no columns".to_owned() } else { listed.join(", ") }
}

fn pluralize(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a number without `.0`, and with an exponent if it is very large or small.
fn format_number(value: f64) -> String {
    let text = format!("{value:?}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

fn format_percent(share: f64) -> String {
    format!("{}%", format_number((share * 1e6).round() / 1e4))
}
