//! What Runyard's own runner adds to the results of an evaluation with `examples:`.
//!
//! Its column names are special only beside its list of digests, because other results may have a
//! metric such as `example.score`.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::{Cell, CellKind};
use super::options::ResultsOptions;
use super::raw::{ColumnHint, RawTable};

/// The file with a line `DIGEST  NAME` for each column of the test data.
pub const COLUMN_DIGESTS_FILE: &str = "columns.sha256";
/// Starts the names of the columns that repeat an example's own data, for display.
pub const EXAMPLE_COLUMN_PREFIX: &str = "example.";
/// The metric for the time that `predict` took.
pub const TIME_METRIC: &str = "latency_ms";
/// The runner's column for [`TIME_METRIC`]. The user's scores may have that name too.
const TIME_COLUMN: &str = "runyard.latency_ms";
/// Where the first request failed and was repeated alone, a positive number that identifies that burst of failures.
const RETRIED_COLUMN: &str = "retried";
/// Stands for the user's scoring function among the digests.
const SCORER_NAME: &str = "score()";

/// Returns whether a column of the runner says nothing about a model's quality.
pub(super) fn is_display_column(name: &str) -> bool {
    [RETRIED_COLUMN, "answer", "answer_file", "source"].contains(&name)
        || name.starts_with(EXAMPLE_COLUMN_PREFIX)
}

/// Makes the runner's times a metric, or removes them. A score of the same name takes precedence.
pub(super) fn take_times(raw: &mut RawTable, options: &ResultsOptions) {
    if let Some(times) = raw.columns.remove(TIME_COLUMN)
        && options.reads_times
        && !raw.columns.keys().any(|name| name.eq_ignore_ascii_case(TIME_METRIC))
    {
        raw.columns.insert(TIME_METRIC.to_owned(), times);
    }
}

/// Makes the label `nan` a string, and so a class. The runner writes no missing value in that way.
fn mark_nan_as_word(raw: &mut RawTable) {
    for name in ["y_true", "y_pred", "target_hash"] {
        if let Some(cells) = raw.columns.get_mut(name)
            && cells.entries().any(|cell| cell.text == "nan")
        {
            let word = Cell::new(CellKind::Text, "nan");
            *cells = cells.iter().map(|it| if it.text == "nan" { word } else { it }).collect();
        }
    }
}

/// Keeps the display columns from becoming metrics. Returns the number of retried rows, and of their bursts.
pub(super) fn mark_display_columns(tables: &mut [RawTable]) -> (usize, usize) {
    let mut bursts = Vec::new();
    for raw in tables {
        mark_nan_as_word(raw);
        let names = raw.columns.keys().filter(|name| is_display_column(name));
        raw.hints.extend(names.map(|name| (name.clone(), ColumnHint::Metadata)));
        if let Some(cells) = raw.columns.get(RETRIED_COLUMN) {
            let numbers = cells.iter().filter_map(|it| it.lenient_number());
            bursts.extend(numbers.filter(|number| *number >= 1.0).map(f64::to_bits));
        }
    }
    (bursts.len(), bursts.iter().collect::<BTreeSet<_>>().len())
}

/// Compares two texts of [`COLUMN_DIGESTS_FILE`]. Returns the names of the columns that `today` adds,
/// if there are any and nothing else has changed. A column that only has a new name counts as added.
pub fn only_added_columns<'a>(released: &str, today: &'a str) -> Option<Vec<&'a str>> {
    let mut missing: BTreeMap<&str, &str> = BTreeMap::new();
    for line in released.lines() {
        let (digest, name) = line.split_once("  ")?;
        missing.insert(name, digest);
    }
    if missing.is_empty() {
        return None;
    }

    let (mut added, mut added_digests) = (Vec::new(), BTreeSet::new());
    for line in today.lines() {
        let (digest, name) = line.split_once("  ")?;
        match missing.remove(name) {
            Some(earlier) if earlier == digest => {}
            Some(_) => return None,
            None => {
                added.push(name);
                added_digests.insert(digest);
            }
        }
    }
    let has_all_values = missing.values().all(|digest| added_digests.contains(digest));
    (has_all_values && !added.is_empty() && !added.contains(&SCORER_NAME)).then_some(added)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_as_added_only_if_all_else_is_unchanged() {
        let released = "1  x\n2  label\n";
        let added = |today| only_added_columns(released, today);

        assert_eq!(added("1  x\n3  a  b\n2  label\n4  z\n"), Some(vec!["a  b", "z"]));
        assert_eq!(added("1  renamed\n2  label\n"), Some(vec!["renamed"]));
        for today in [
            "9  renamed\n2  label\n",
            "2  x\n1  label\n3  y\n",
            released,
            "9  x\n2  label\n3  y\n",
            "2  label\n3  y\n4  z\n",
            "1  x\n2  label\n3  y\n4  score()\n",
            "1  x\n2  label\nbroken\n",
        ] {
            assert_eq!(added(today), None, "{today}");
        }
        assert_eq!(only_added_columns("", released), None);
    }
}
