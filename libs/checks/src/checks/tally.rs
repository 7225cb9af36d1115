//! Decides one check from the profiles of its files.

use std::collections::BTreeMap;

use runyard_pipeline::{CheckLimit, ColumnType, DataCheck};

use super::report::CheckReport;
use super::unique::UniqueKey;
use crate::drift::TableDistribution;
use crate::files::DataFile;
use crate::profile::{ColumnProfile, TableProfile, is_compared, named_columns};
use crate::wording::{format_percent, one_line, pluralize, quoted, quoted_list};

/// Maximum number of files that a message lists.
const LISTED_FILES_MAX: usize = 3;

/// The findings of one check so far.
pub(super) struct CheckTally<'a> {
    pub(super) check: &'a DataCheck,
    files: u64,
    rows: u64,
    columns: BTreeMap<&'a str, ColumnTally<'a>>,
    unique_key: UniqueKey<'a>,
    distribution: TableDistribution,
    failures: Vec<String>,
    warnings: Vec<String>,
    /// Whether a file could not be read. Totals would then be misleading.
    is_incomplete: bool,
}

#[derive(Default)]
struct ColumnTally<'a> {
    nulls: u64,
    files_with_only_nulls: Vec<&'a str>,
    /// How a file spells the name, if not as the check does.
    other_spelling: Option<String>,
}

impl<'a> CheckTally<'a> {
    pub(super) fn new(check: &'a DataCheck) -> Self {
        Self {
            check,
            files: 0,
            rows: 0,
            columns: BTreeMap::new(),
            unique_key: UniqueKey::new(&check.unique),
            distribution: TableDistribution::default(),
            failures: Vec::new(),
            warnings: Vec::new(),
            is_incomplete: false,
        }
    }

    pub(super) fn add_unreadable(&mut self) {
        self.is_incomplete = true;
    }

    pub(super) fn add(&mut self, file: &'a DataFile, table: &TableProfile<'_>) {
        self.files += 1;
        self.rows = self.rows.saturating_add(table.rows);
        // Distributed writers leave empty shards, which cannot name any column.
        if table.rows == 0 && table.columns.is_empty() {
            return;
        }

        for name in named_columns(self.check) {
            let problems = match table.find_column(name) {
                Ok(index) => self.add_column(name, &table.columns[index], file, table.rows),
                Err(problem) => vec![problem],
            };
            let describe =
                |problem| format!("{}: column {} {problem}", one_line(&file.name), quoted(name));
            self.failures.extend(problems.into_iter().map(describe));
        }

        self.unique_key.add_file(file, table);
        if let Some(drift) = &self.check.drift {
            self.distribution.merge(&table.distribution(|name| is_compared(drift, name)));
        }
    }

    /// Counts the nulls of the column that the check calls `name`, and returns its problems.
    fn add_column(
        &mut self,
        name: &'a str,
        column: &ColumnProfile<'_>,
        file: &'a DataFile,
        rows: u64,
    ) -> Vec<String> {
        let tally = self.columns.entry(name).or_default();
        tally.nulls += rows.saturating_sub(column.non_null_count);
        if rows > 0 && column.non_null_count == 0 {
            tally.files_with_only_nulls.push(&file.name);
        }
        if column.name != name {
            tally.other_spelling = Some(column.name.clone());
        }

        let DataCheck { columns, ranges, values, .. } = self.check;
        if let Some(problem) = columns.get(name).and_then(|kind| column.type_problem(*kind)) {
            return vec![problem];
        }
        let mut problems =
            ranges.get(name).map_or_else(Vec::new, |range| column.range_problems(range));
        problems.extend(values.get(name).and_then(|list| column.values_problem(list)));
        if let Some(warning) = values.get(name).and_then(|list| column.values_warning(list)) {
            self.warnings.push(format!(
                "{}: column {} {warning}",
                one_line(&file.name),
                quoted(name)
            ));
        }
        problems
    }

    /// Adds the failures to `report`, or else a line that says what passed. Returns the distribution
    /// of the files if the check has a `drift`, and they could all be read.
    pub(super) fn finish(mut self, report: &mut CheckReport) -> Option<TableDistribution> {
        report.warnings.append(&mut self.warnings);
        if self.is_incomplete {
            report.failures.append(&mut self.failures);
            return None;
        }

        let scope = describe_scope(self.check);
        if self.files == 0 {
            report.failures.push(format!("the input {}", describe_missing_table(self.check)));
            return None;
        }

        let size =
            format!("{} in {}{scope}", pluralize(self.rows, "row"), pluralize(self.files, "file"));
        self.check_totals(&size);
        self.check_columns_have_values(report);
        match self.unique_key.verify() {
            Ok(warning) => report.warnings.extend(warning),
            Err(failure) => self.failures.push(failure),
        }

        for (name, tally) in &self.columns {
            let note = |other| format!("column {} is spelled {}", quoted(name), quoted(other));
            report.notes.extend(tally.other_spelling.as_deref().map(note));
        }
        let conditions = describe_conditions(self.check);
        if self.failures.is_empty() && !conditions.is_empty() {
            report.passed.push(format!("{}: {size}", conditions.join(", ")));
        }
        report.failures.append(&mut self.failures);
        self.check.drift.is_some().then_some(self.distribution)
    }

    fn check_totals(&mut self, size: &str) {
        if let Some(minimum) = self.check.min_rows.filter(|minimum| self.rows < *minimum) {
            self.failures.push(format!("found {size}, but `min-rows` is {minimum}"));
        }
        let lacks_columns = self.columns.is_empty() && !named_columns(self.check).is_empty();
        if self.failures.is_empty() && lacks_columns {
            self.failures.push(format!("found {size}, and no columns"));
        }

        for (name, CheckLimit(limit)) in &self.check.max_nulls {
            let nulls = self.columns.get(name.as_str()).map_or(0, |tally| tally.nulls);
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
    }

    /// Finds conditions on values that hold only because there are none. In some of the files that can
    /// be a sparse column, so it is a warning.
    fn check_columns_have_values(&mut self, report: &mut CheckReport) {
        let DataCheck { columns, max_nulls, ranges, values, unique, .. } = self.check;
        for (&name, tally) in &self.columns {
            let has_condition = columns.get(name).is_some_and(|kind| *kind != ColumnType::Any)
                || ranges.contains_key(name)
                || values.contains_key(name)
                || unique.iter().any(|column| column == name);
            let files = &tally.files_with_only_nulls;
            if !has_condition || max_nulls.contains_key(name) || files.is_empty() {
                continue;
            }

            let lines =
                if tally.nulls == self.rows { &mut self.failures } else { &mut report.warnings };
            lines.push(format!(
                "column {} has only nulls in {}; if that is expected, give it a `max-nulls` in the \
                 same check",
                quoted(name),
                quoted_list(files, LISTED_FILES_MAX)
            ));
        }
    }
}

/// Says that `check` has found no table. It continues a sentence that starts with the input.
pub(super) fn describe_missing_table(check: &DataCheck) -> String {
    format!(
        "has no table{}; a table is not empty, and its name ends in .csv, .tsv, .jsonl, .json, \
         .parquet or .arrow",
        describe_scope(check)
    )
}

/// Returns words such as " matching `train/`", or none if the check covers all files.
pub(super) fn describe_scope(check: &DataCheck) -> String {
    if check.files.is_empty() {
        return String::new();
    }
    format!(" matching {}", quoted_list(&check.files, usize::MAX))
}

/// Names the check's conditions, apart from `drift`.
fn describe_conditions(check: &DataCheck) -> Vec<String> {
    let counts = [
        (check.columns.len(), "column"),
        (check.max_nulls.len(), "null limit"),
        (check.ranges.len(), "range"),
        (check.values.len(), "value list"),
        (usize::from(!check.unique.is_empty()), "unique key"),
    ];
    let counts = counts.into_iter().filter(|(number, _)| *number > 0);

    let rows = check.min_rows.map(|minimum| format!("at least {}", pluralize(minimum, "row")));
    rows.into_iter().chain(counts.map(|(number, noun)| pluralize(number as u64, noun))).collect()
}
