//! Counts how the examples of a test differ from those of an earlier evaluation.
//!
//! A gate evaluates both of its models with today's test, so their examples always match. A test
//! that has become easier shows only against earlier results.

use std::collections::BTreeMap;

use runyard_types::SetMetric;
use serde::{Deserialize, Serialize};

use super::input::Side;
use super::spec::{GateSpec, OnFail};
use crate::results::{Metric, Results, Table};

/// The share by which the figure of a group table may move when an evaluation is repeated.
const FIGURE_TOLERANCE: f64 = 1e-3;

/// How the examples of two evaluations differ. Each field is a number of examples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExampleDifferences {
    /// The size of the earlier test.
    pub before: u64,
    /// Those that only the earlier test has.
    pub dropped: u64,
    /// Those that only the current test has.
    pub added: u64,
    /// Those whose label (`y_true`) has changed, or is no longer given.
    pub relabeled: u64,
    /// Those whose `weight` has changed.
    pub reweighted: u64,
    /// Those with the same label on which the same model now has another 0/1 score, or no score.
    /// Results without labels show a changed label only in this way. All count if a group table has
    /// another figure for the same examples.
    pub rescored: u64,
}

impl ExampleDifferences {
    /// Compares two evaluations. Scores are compared only if both are of the same model.
    ///
    /// # Errors
    /// Returns the reason if the earlier results have no rows, or the current ones are unreadable.
    pub fn between(earlier: &Side, current: &Side, spec: &GateSpec) -> Result<Self, String> {
        let before = match &earlier.results {
            Ok(Results::Rows(table)) => table,
            Ok(Results::Flat(_)) => return Err("the earlier results have no example IDs".into()),
            Err(_) => return Err("the earlier results cannot be read".into()),
        };
        let mut counts = Self { before: before.len() as u64, ..Self::default() };
        let now = match &current.results {
            Ok(Results::Rows(table)) => table,
            Ok(Results::Flat(_)) => return Ok(Self { dropped: counts.before, ..counts }),
            Err(_) => return Err("the results cannot be read".into()),
        };

        // After an insertion or a deletion, a row's number no longer identifies its example.
        if before.len() != now.len() && before.check_row_order(now).is_err() {
            return Ok(Self { dropped: counts.before, added: now.len() as u64, ..counts });
        }

        let is_same_model = !current.model.is_empty() && earlier.model == current.model;
        let metrics = if is_same_model { shared_metrics(before, now, spec) } else { Vec::new() };

        let mut shared = 0;
        for (old, new) in before.shared_examples(now) {
            shared += 1;
            if is_relabeled((before, old), (now, new)) {
                counts.relabeled += 1;
            } else if metrics.iter().any(|(then, now)| is_rescored((then, old), (now, new))) {
                counts.rescored += 1;
            }
            // An error row may lack its weight.
            let has_error = before.has_error_row[old] || now.has_error_row[new];
            counts.reweighted += u64::from(!has_error && weight(before, old) != weight(now, new));
        }

        let is_same_test = before.ids == now.ids && counts.relabeled == 0;
        if is_same_model && is_same_test && has_other_figure(before, now, spec) {
            counts.rescored = shared;
        }

        let moved = moved_examples(before, now) as u64;
        let (kept, relabeled) = (shared + moved, counts.relabeled + moved);
        Ok(Self {
            dropped: counts.before - kept,
            added: now.len() as u64 - kept,
            relabeled,
            ..counts
        })
    }

    /// Returns whether examples were dropped, relabeled or reweighted.
    pub fn alters_examples(&self) -> bool {
        self.dropped + self.relabeled + self.reweighted > 0
    }

    /// Returns whether the test has as many examples as before, and none of the earlier IDs.
    pub fn has_only_new_ids(&self) -> bool {
        self.before > 0 && self.dropped == self.before && self.added == self.before
    }

    /// Describes the counts, such as `500 of 1000 examples dropped, 20 added`.
    pub fn describe(&self) -> String {
        let counts = [
            (self.dropped, "dropped"),
            (self.relabeled, "relabeled"),
            (self.reweighted, "reweighted"),
            (self.rescored, "scored differently for the same model"),
        ];
        let changes = counts.into_iter().filter(|(count, _)| *count > 0).enumerate();
        let mut parts = Vec::from_iter(changes.map(|(index, (count, change))| match index {
            0 => format!("{count} of {} examples {change}", self.before),
            _ => format!("{count} {change}"),
        }));

        if parts.is_empty() {
            parts.push(format!("the same {} examples", self.before));
        }
        parts.extend((self.added > 0).then(|| format!("{} added", self.added)));
        parts.join(", ")
    }
}

/// Counts the files that are now in another class's folder. Their IDs are `CLASS/NAME`, so they share none.
pub(super) fn moved_examples(before: &Table, now: &Table) -> usize {
    if !now.notes().is_from_runner || !has_class_folders(before) || !has_class_folders(now) {
        return 0;
    }
    let (old, new) = (unshared_names(before, now), unshared_names(now, before));
    old.iter().filter_map(|(name, count)| Some(*count.min(new.get(name)?))).sum()
}

/// Returns whether each ID starts with a folder, all of whose examples have one label.
fn has_class_folders(table: &Table) -> bool {
    let mut labels = BTreeMap::new();
    (0..table.len()).all(|example| {
        match (table.id(example).split_once('/'), table.target(example)) {
            (Some((folder, _)), Some(label)) => *labels.entry(folder).or_insert(label) == label,
            _ => false,
        }
    })
}

/// Counts the examples of `table` that `other` lacks, by their paths below the class's folder.
fn unshared_names<'a>(table: &'a Table, other: &Table) -> BTreeMap<&'a str, usize> {
    let mut shared = table.shared_examples(other).map(|(own, _)| own).peekable();
    let mut counts = BTreeMap::new();
    for example in 0..table.len() {
        if shared.next_if_eq(&example).is_none()
            && let Some((_, name)) = table.id(example).split_once('/')
        {
            *counts.entry(name).or_default() += 1;
        }
    }
    counts
}

/// Returns both tables' columns for each deciding check that has a value per example.
fn shared_metrics<'a>(
    before: &'a Table,
    now: &'a Table,
    spec: &GateSpec,
) -> Vec<(&'a Metric, &'a Metric)> {
    let checks = spec.checks.iter().filter(|check| check.on_fail == OnFail::Reject);
    // A metric of the whole set, such as F1, has no column, but its predictions give `correct`.
    let names = checks.map(|check| check.metric.as_str()).chain(["correct"]);
    let names = names.flat_map(|name| SetMetric::ratio_columns(name).map_or(vec![name], Vec::from));
    names.filter_map(|name| before.find_metric(name).ok().zip(now.find_metric(name).ok())).collect()
}

/// Returns whether a deciding check's figure in the earlier group table has moved, or is gone.
fn has_other_figure(before: &Table, now: &Table, spec: &GateSpec) -> bool {
    spec.checks.iter().filter(|check| check.on_fail == OnFail::Reject).any(|check| {
        let figure =
            |table: &Table| Some(table.grouped_metric(&check.metric)?.ok()?.values().whole);
        figure(before).is_some_and(|old| {
            figure(now).is_none_or(|new| (new - old).abs() > FIGURE_TOLERANCE * old.abs())
        })
    })
}

pub(super) fn is_relabeled((before, old): (&Table, usize), (now, new): (&Table, usize)) -> bool {
    match (before.target(old), now.target(new)) {
        (Some(old_label), Some(new_label)) => old_label != new_label,
        // An error row may lack its label.
        (Some(_), None) => !now.has_error_row[new],
        (None, _) => false,
    }
}

/// Values other than 0 and 1 are not compared, because a latency differs in every evaluation.
fn is_rescored((before, old): (&Metric, usize), (now, new): (&Metric, usize)) -> bool {
    let (old_value, new_value) = (before.values[old], now.values[new]);
    !old_value.is_nan() && (new_value.is_nan() || before.binary && old_value != new_value)
}

fn weight(table: &Table, example: usize) -> f64 {
    table.weights.as_ref().map_or(1.0, |weights| weights[example])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::CheckSpec;
    use crate::results::{ResultsOptions, parse};

    fn side(model: &str, file: &str, text: &str) -> Side {
        let results = parse(&[(file, text.as_bytes())], &ResultsOptions::default());
        let results = Ok(results.expect("valid results"));
        Side { label: model.into(), model: model.into(), evaluation_key: String::new(), results }
    }

    fn compare(earlier: &Side, current: &Side) -> Result<String, String> {
        let check = |name: &str| CheckSpec { metric: name.into(), ..CheckSpec::default() };
        let spec = GateSpec { checks: vec![check("correct"), check("ms")], ..GateSpec::default() };
        ExampleDifferences::between(earlier, current, &spec).map(|counts| counts.describe())
    }

    fn compare_rows(models: [&str; 2], before: &str, now: &str) -> String {
        compare(&side(models[0], "rows.csv", before), &side(models[1], "rows.csv", now))
            .expect("both have rows")
    }

    #[test]
    fn dropped_relabeled_and_added_examples_are_counted_apart() {
        let before = "id,y_true,y_pred\na,cat,cat\nb,dog,cat\nc,dog,cat\ne,dog,dog\n";
        let now = "id,y_true,y_pred\ne,dog,cat\nc,cat,cat\nd,dog,dog\na,cat,dog\nf,cat,cat\n";
        let described = compare_rows(["old", "new"], before, now);
        assert_eq!(described, "1 of 4 examples dropped, 1 relabeled, 2 added");

        let more = format!("{before}z,cat,dog\n");
        assert_eq!(compare_rows(["old", "new"], before, &more), "the same 4 examples, 1 added");
        let unlabeled = "id,correct\na,1\nb,1\nc,1\ne,1\n";
        assert_eq!(compare_rows(["old", "new"], before, unlabeled), "4 of 4 examples relabeled");
    }

    #[test]
    fn scores_are_compared_only_for_the_same_model_and_not_for_latencies() {
        let before = "id,correct,ms\na,1,2.5\nb,0,3.5\nc,0,4.5\n";
        let now = "id,correct,ms\na,1,2.6\nb,1,3.4\nc,0,4.1\n";
        let described = compare_rows(["same", "same"], before, now);
        assert_eq!(described, "1 of 3 examples scored differently for the same model");
        assert_eq!(compare_rows(["old", "new"], before, now), "the same 3 examples");
    }

    #[test]
    fn changed_weights_are_counted() {
        let now = "id,correct,weight\na,1,1\nb,0,0.01\n";
        let described = compare_rows(["old", "new"], "id,correct\na,1\nb,0\n", now);
        assert_eq!(described, "1 of 2 examples reweighted");
    }

    #[test]
    fn replacing_rows_by_one_number_drops_every_example() {
        let rows = side("old", "rows.csv", "id,correct\na,1\nb,0\n");
        let number = side("new", "metrics.json", r#"{"correct": 0.99}"#);
        assert_eq!(compare(&rows, &number).as_deref(), Ok("2 of 2 examples dropped"));
        assert!(compare(&number, &rows).is_err_and(|reason| reason.contains("no example IDs")));
    }
}
