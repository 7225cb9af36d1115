//! Finds the test rows that are also in the training data.
//!
//! Only the test rows are remembered, as 128-bit hashes. The training rows pass by once, so their
//! number does not affect memory.

mod column_kinds;
mod comparable;
pub(super) mod copies;
mod tables;
mod test_index;

use std::path::Path;

use runyard_pipeline::{OverlapCheck, OverlapMatch};

use self::column_kinds::{ColumnKinds, compare_kinds};
use self::comparable::write_exact;
use self::tables::keyed_files;
use self::test_index::TestIndex;
use super::keyed_rows::for_each_row;
use super::report::limit_lines;
use crate::files::list_data_files;
use crate::wording::{format_percent, pluralize, quoted_list};

/// With these, the index of the test rows takes about 400 MiB.
const TEST_ROWS_MAX: u64 = 2_000_000;
/// Maximum number of matches that a report lists.
const LISTED_MATCHES_MAX: usize = 10_000;
const WARNINGS_MAX: usize = 20;

/// The outcome of an `overlap:`. It has places and counts, but no values of rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlapReport {
    /// One line for each test row that is in the training data, in the order of the test rows.
    pub matches: Vec<String>,
    /// What was not compared, such as a file in another format.
    pub warnings: Vec<String>,
    /// The counts if they are within `max`, or else why the check has failed.
    pub outcome: Result<String, String>,
}

/// Compares the tables in `train` and `test`, each a directory or one file. Each file is read twice.
pub fn find_overlap(train: &Path, test: &Path, check: &OverlapCheck) -> OverlapReport {
    let (mut matches, mut warnings) = (Vec::new(), Vec::new());
    let outcome = compare([train, test], check, TEST_ROWS_MAX, &mut matches, &mut warnings);
    limit_lines(&mut warnings, WARNINGS_MAX);
    OverlapReport { matches, warnings, outcome }
}

fn compare(
    [train, test]: [&Path; 2],
    check: &OverlapCheck,
    test_rows_max: u64,
    lines: &mut Vec<String>,
    warnings: &mut Vec<String>,
) -> Result<String, String> {
    let list = |path, side| {
        list_data_files(path).map_err(|error| format!("cannot list the {side} data: {error}"))
    };
    let (train_listing, test_listing) = (list(train, "training")?, list(test, "test")?);
    let columns = quoted_list(&check.columns, usize::MAX);

    let test_files = keyed_files(&test_listing, ("test", &check.test), &check.columns, warnings)?;
    let test_rows = test_files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.rows));
    if test_rows > test_rows_max {
        return Err(format!(
            "the test data has {test_rows} rows, and `overlap` compares at most {test_rows_max}; \
             select fewer with `files`, and write another `overlap` for the rest"
        ));
    }
    let mut index = TestIndex::with_capacity(test_rows as usize);
    let mut test_kinds = ColumnKinds::new(check.columns.len());
    let mut row_number = 0;
    for_each_row(&test_files, write_exact, |row| {
        row_number += 1;
        row.for_each_key(write_exact, |key| {
            if index.test_keys() <= test_rows_max {
                index.add_test_key(key, row_number);
            }
            test_kinds.add(key);
        });
        index.test_keys() <= test_rows_max
    })?;
    if index.test_keys() > test_rows_max {
        return Err(format!(
            "the test data has more than {test_rows_max} values in {columns}, which is the most that \
             `overlap` compares; select fewer with `files`, and write another `overlap` for the rest"
        ));
    }

    let compared_rows = index.test_rows();
    if compared_rows == 0 {
        return Err(format!("the test data has no row with a value in {columns}"));
    }
    if compared_rows < test_rows {
        let rows = pluralize(test_rows - compared_rows, "test row");
        warnings.push(format!("`overlap` left out {rows} with only nulls in {columns}"));
    }

    let train_files =
        keyed_files(&train_listing, ("training", &check.train), &check.columns, warnings)?;
    let (mut train_rows, mut rows_without_path) = (0, 0);
    let mut train_kinds = ColumnKinds::new(check.columns.len());
    for_each_row(&train_files, write_exact, |row| {
        let mut has_key = false;
        row.for_each_key(write_exact, |key| {
            has_key |= index.look_up_training_row(key);
            train_kinds.add(key);
        });
        train_rows += u64::from(has_key);
        rows_without_path += u64::from(!has_key && !row.file.paths.is_empty());
        true
    })?;
    if train_rows == 0 {
        return Err(format!("the training data has no row with a value in {columns}"));
    }
    if rows_without_path > 0 {
        let rows = pluralize(rows_without_path, "training row");
        warnings.push(format!("`overlap` left out {rows} with no value at {columns}"));
    }
    compare_kinds(&check.columns, &train_kinds, &test_kinds, warnings)?;

    lines.extend(index.matches().take(LISTED_MATCHES_MAX).map(|found| found.to_string()));
    let unlisted = index.matches().count() - lines.len();
    lines.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
    judge(&index, check, train_rows)
}

/// Returns the counts, as an error if they are above `max`.
fn judge(index: &TestIndex<'_>, check: &OverlapCheck, train_rows: u64) -> Result<String, String> {
    let is_exact_only = check.matching == OverlapMatch::Exact;
    let exact = index.matches().filter(|found| found.is_exact).count();
    let normalized = index.matches().count() - exact;
    let counted = if is_exact_only { exact } else { exact + normalized };

    let test_rows = pluralize(index.test_rows(), "test row");
    if exact + normalized == 0 {
        return Ok(format!(
            "none of {test_rows} is among {}",
            pluralize(train_rows, "training row")
        ));
    }

    let share = counted as f64 / index.test_rows() as f64;
    let verb = if counted == 1 { "is" } else { "are" };
    let finding =
        format!("{counted} of {test_rows} ({}) {verb} in the training data", format_percent(share));
    let limit = format_percent(check.max.0);
    let counts = match (exact, normalized) {
        (_, 0) => "all exactly".to_owned(),
        _ if is_exact_only => format!("{normalized} more after normalizing text are not counted"),
        _ => format!("{exact} exactly, and {normalized} more after normalizing text"),
    };

    if share <= check.max.0 {
        return Ok(format!("{finding}, and `max` is {limit}: {counts}"));
    }
    // A commit status shows this, and has little space.
    Err(format!("{finding}, but `max` is {limit}: {counts}. Remove the rows that the log lists"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_test_rows_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("a.csv"), "id\n1\n2\n3\n").expect("a file");
        let file = "version: 3\nname: t\nstages:\n  a:\n    run: x\n    \
                    inputs: { a: 'dataset://a', b: 'dataset://b' }\n    \
                    overlap: { train: a, test: b, on: id, max: 100% }\n";
        let parsed = runyard_pipeline::parse("runyard.yaml", file).expect("it is valid");
        let check = &parsed.pipeline.stages[0].overlap[0];

        let run = |limit| compare([dir.path(); 2], check, limit, &mut Vec::new(), &mut Vec::new());
        assert!(run(3).is_ok());
        assert!(
            run(2).is_err_and(|error| error.contains("3 rows, and `overlap` compares at most 2"))
        );
    }
}
