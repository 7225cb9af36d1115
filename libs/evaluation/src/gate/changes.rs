//! The part of a diff that a decision record keeps. Reports are posted to the forge, so it holds no
//! values of columns that the pipeline file does not name.

use std::collections::BTreeMap;

use runyard_text::shorten;
use serde::{Deserialize, Serialize};

use super::comparability::{Tolerance, comparable_tables};
use super::diff::{ChangeCounts, Diff, ExampleChange};
use super::diff_slices::{SliceChange, find_column, sampled_value_counts};
use super::input::{Against, GateInput};
use super::spec::{CheckSpec, GateSpec, Goal};
use crate::results::Table;

/// Maximum number of scores.
const SCORES_MAX: usize = 8;
/// Maximum number of examples per score.
const EXAMPLES_MAX: usize = 5;
/// Maximum number of slices per score.
const SLICES_MAX: usize = 3;
/// Maximum length of an ID or a cell.
const CELL_CHARS_MAX: usize = 80;

/// What changed against the champion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeSummary {
    /// The changes of each per-example score that the checks use.
    pub scores: Vec<ScoreChanges>,
    /// The columns listed in the gate's `show:` that the results have.
    pub columns: Vec<String>,
    /// The columns listed in the gate's `show:` that the results lack.
    pub unknown_columns: Vec<String>,
}

/// The changes of one per-example score.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScoreChanges {
    /// The score's name.
    pub score: String,
    /// Whether higher or lower scores are better.
    pub goal: Goal,
    /// Whether a mean of the score is a proportion.
    pub is_share: bool,
    /// The checks that use the score.
    pub checks: Vec<String>,
    /// The metrics without a per-example value, such as F1, that the score stands in for.
    pub stands_in_for: Vec<String>,
    /// How many examples changed.
    pub counts: ChangeCounts,
    /// The examples that lost most.
    pub worst: Vec<WorseExample>,
    /// The slices that lost most, among the columns of `show` and of the checks' `by`.
    pub slices: Vec<SliceChange>,
}

/// An example on which the candidate does worse than the champion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WorseExample {
    /// The example's ID, shortened.
    pub id: String,
    /// The champion's score.
    pub champion: Option<f64>,
    /// The candidate's score; `None` if it gave no answer.
    pub candidate: Option<f64>,
    /// The candidate's cells in the order of [`ChangeSummary::columns`], shortened.
    pub cells: Vec<String>,
}

/// Summarizes the changes; `None` for a holdout, and if the two models' results cannot be compared.
pub(crate) fn summarize(input: &GateInput<'_>) -> Option<ChangeSummary> {
    let spec = input.spec;
    if spec.is_holdout {
        return None;
    }

    let Against::Model(champion) = input.champion else { return None };
    let tolerance = Tolerance::of(spec, spec.champion_evaluation);
    let (candidate, baseline) = comparable_tables(input.candidate, champion, tolerance).ok()?;

    let names_columns = !spec.show.is_empty() || spec.checks.iter().any(|check| check.by.is_some());
    let mut value_counts =
        if names_columns { sampled_value_counts(candidate) } else { BTreeMap::new() };
    let find = |name: &String| find_column(value_counts.keys(), name).map(str::to_owned);
    let columns: Vec<String> = spec.show.iter().filter_map(find).collect();

    let is_id = |name: &str| name.eq_ignore_ascii_case(&candidate.notes().id_column);
    let unknown = spec.show.iter().filter(|name| find(name).is_none() && !is_id(name));
    let unknown_columns = unknown.cloned().collect();

    let by_columns: Vec<String> =
        spec.checks.iter().filter_map(|check| find(check.by.as_ref()?)).collect();
    value_counts.retain(|column, _| columns.contains(column) || by_columns.contains(column));

    let score_changes = |(diff, checks): (Diff<'_>, Vec<&CheckSpec>)| {
        let has_no_per_example_value = |metric: &String| {
            candidate.find_metric(metric).is_err() || candidate.grouped_metric(metric).is_some()
        };
        let mut stands_in_for: Vec<String> = checks
            .iter()
            .map(|check| check.metric.clone())
            .filter(has_no_per_example_value)
            .collect();
        stands_in_for.sort();
        stands_in_for.dedup();

        let worst = diff.worse(EXAMPLES_MAX);
        let mut slices = diff.slices_of(&value_counts, SLICES_MAX);
        slices.iter_mut().for_each(|slice| slice.value = shorten(&slice.value, CELL_CHARS_MAX));
        ScoreChanges {
            score: diff.score().to_owned(),
            goal: diff.goal(),
            is_share: diff.is_share(),
            checks: checks.iter().map(|check| check.name.clone()).collect(),
            stands_in_for,
            counts: diff.counts(),
            worst: worst.iter().map(|change| worse_example(candidate, change, &columns)).collect(),
            slices,
        }
    };

    let scores: Vec<_> =
        distinct_diffs(spec, candidate, baseline).into_iter().map(score_changes).collect();
    (!scores.is_empty()).then_some(ChangeSummary { scores, columns, unknown_columns })
}

/// Returns one diff per distinct score, with the checks that use it.
fn distinct_diffs<'a>(
    spec: &'a GateSpec,
    candidate: &'a Table,
    baseline: &'a Table,
) -> Vec<(Diff<'a>, Vec<&'a CheckSpec>)> {
    let mut diffs: Vec<(Diff<'a>, Vec<&CheckSpec>)> = Vec::new();
    for check in &spec.checks {
        let Ok(diff) = Diff::new(candidate, baseline, check) else { continue };
        match diffs.iter().position(|(existing, _)| existing.is_same_as(&diff)) {
            Some(index) => diffs[index].1.push(check),
            None if diffs.len() < SCORES_MAX => diffs.push((diff, vec![check])),
            None => {}
        }
    }
    diffs
}

fn worse_example(table: &Table, change: &ExampleChange, columns: &[String]) -> WorseExample {
    let cells = table.cells(change.example);
    let cell = |column| cells.get(column).map(|text| shorten(text, CELL_CHARS_MAX));
    WorseExample {
        id: shorten(table.id(change.example), CELL_CHARS_MAX),
        champion: change.baseline,
        candidate: change.candidate,
        cells: columns.iter().map(|column| cell(column).unwrap_or_default()).collect(),
    }
}
