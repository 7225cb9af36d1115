//! Lists the examples that got worse and better than with a baseline model.

use runyard_types::MetricInput;
use runyard_types::{KnownMetric, SetMetric};
use serde::{Deserialize, Serialize};

use super::spec::{CheckSpec, Goal};
use crate::results::{Metric, Table};

/// Scores that differ by less than this share of their size count as equal. Means of the same
/// samples in another order differ by rounding.
const TOLERANCE: f64 = 1e-12;

/// Two models' scores on the same examples.
#[derive(Debug, Clone, Copy)]
pub struct Diff<'a> {
    pub(super) candidate: Scores<'a>,
    pub(super) baseline: Scores<'a>,
    score: &'a str,
    is_stand_in: bool,
    goal: Goal,
    has_baseline: bool,
}

/// The reason two results cannot be compared example by example.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiffError(String);

/// How many examples changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCounts {
    /// The examples on which the candidate does worse.
    pub worse: u64,
    /// The examples on which the candidate does better.
    pub better: u64,
    /// The examples on which both models do equally well.
    pub same: u64,
    /// The examples that were dropped, have weight 0, or lack a finite score.
    pub left_out: u64,
}

/// An example whose score changed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ExampleChange {
    /// The example's index in both tables.
    pub example: usize,
    /// The baseline model's score; `None` for an error row that has no score.
    pub baseline: Option<f64>,
    /// The candidate's score; `None` for an error row that has no score.
    pub candidate: Option<f64>,
}

/// One model's scores.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scores<'a> {
    pub(super) table: &'a Table,
    metric: &'a Metric,
    /// Whether 0, the score of an error row, is the worst possible score.
    is_zero_worst: bool,
}

impl<'a> Scores<'a> {
    /// Returns `None` if the example was dropped, has no finite score or is not "asked" (its file
    /// lacks the metric). Returns `Some(None)` if the model gave no answer.
    fn get(&self, example: usize) -> Option<Option<f64>> {
        let value = self.metric.values[example];
        if self.table.dropped[example] || !self.metric.is_asked(example) {
            None
        } else if self.table.has_error_row[example] && !(self.is_zero_worst && value.is_finite()) {
            Some(None)
        } else {
            value.is_finite().then_some(Some(value))
        }
    }
}

impl<'a> Diff<'a> {
    /// Pairs two results on the metric of `check`. A metric of the whole set, such as F1, has no
    /// value for one example, so a related score stands in for it.
    ///
    /// # Errors
    /// Fails if the results cover different examples, or if one of them lacks the score.
    pub fn new(
        candidate: &'a Table,
        baseline: &'a Table,
        check: &'a CheckSpec,
    ) -> Result<Self, DiffError> {
        candidate.check_row_order(baseline).map_err(DiffError)?;
        if candidate.ids != baseline.ids {
            return Err(DiffError("the two results cover different examples".to_owned()));
        }

        let diff_on = |score: &'a str, goal, is_stand_in| {
            let find = if is_stand_in { Table::find_amount } else { Table::find_metric };
            let (candidate_metric, baseline_metric) =
                (find(candidate, score)?, find(baseline, score)?);
            let has_negatives = candidate_metric
                .values
                .iter()
                .chain(&baseline_metric.values)
                .any(|value| *value < 0.0);
            let is_zero_worst = goal == Goal::Max && !has_negatives;
            let candidate = Scores { table: candidate, metric: candidate_metric, is_zero_worst };
            let baseline = Scores { table: baseline, metric: baseline_metric, is_zero_worst };
            Ok::<_, String>(Self {
                candidate,
                baseline,
                score,
                is_stand_in,
                goal,
                has_baseline: true,
            })
        };

        let is_stand_in = candidate.grouped_metric(&check.metric).is_some();
        let problem = match diff_on(&check.metric, check.goal, is_stand_in) {
            Ok(diff) => return Ok(diff),
            Err(problem) => problem,
        };

        if let Some([numerator, denominator]) = SetMetric::ratio_columns(&check.metric) {
            // The numerator shows an example's change only if both models have the same denominator.
            let Self { candidate: own, baseline: other, .. } =
                diff_on(denominator, check.goal, true).map_err(DiffError)?;
            if other.metric.values.iter().zip(&own.metric.values).any(|(a, b)| (a - b).abs() > 0.0)
            {
                return Err(DiffError(format!(
                    "`{}` has no value for a single example; compare `{numerator}` or `{denominator}`",
                    check.metric
                )));
            }
            return diff_on(numerator, check.goal, true).map_err(DiffError);
        }

        let stand_ins = stand_ins(&SetMetric::parse(&check.metric).ok_or(DiffError(problem))?);
        stand_ins.iter().find_map(|(score, goal)| diff_on(score, *goal, true).ok()).ok_or_else(|| {
            let names: Vec<String> = stand_ins.iter().map(|(name, _)| format!("`{name}`")).collect();
            DiffError(format!(
                "`{}` has no value for a single example, and the results have no {} to stand in for it",
                check.metric,
                names.join(" or ")
            ))
        })
    }

    /// Turns the diff of a first model's results with themselves into a ranking of its examples.
    pub fn without_baseline(self) -> Self {
        Self { has_baseline: false, ..self }
    }

    /// Returns whether there is a model to compare with.
    pub fn has_baseline(&self) -> bool {
        self.has_baseline
    }

    /// Returns the name of the per-example score.
    pub fn score(&self) -> &'a str {
        self.score
    }

    /// Returns whether the score stands in for a metric of the whole set.
    pub fn is_stand_in(&self) -> bool {
        self.is_stand_in
    }

    /// Returns whether higher or lower scores are better.
    pub fn goal(&self) -> Goal {
        self.goal
    }

    /// Returns whether a mean of the score is a proportion.
    pub fn is_share(&self) -> bool {
        let metrics = [self.candidate.metric, self.baseline.metric];
        let is_in_unit_range =
            |metric: &&Metric| !metric.values.iter().any(|value| *value < 0.0 || *value > 1.0);
        let is_known_share = KnownMetric::of(self.score).is_some_and(|metric| metric.is_share);
        metrics.iter().all(|metric| metric.binary)
            || (is_known_share && metrics.iter().all(is_in_unit_range))
    }

    /// Counts the examples that got worse and better.
    pub fn counts(&self) -> ChangeCounts {
        let mut counts = ChangeCounts::default();
        for example in 0..self.candidate.table.len() {
            let covers = |scores: Scores<'_>| scores.metric.is_asked(example);
            match self.change(example).map(|change| self.loss(&change)) {
                Some(loss) if loss > 0.0 => counts.worse += 1,
                Some(loss) if loss < 0.0 => counts.better += 1,
                Some(_) => counts.same += 1,
                None if covers(self.candidate) || covers(self.baseline) => counts.left_out += 1,
                None => {}
            }
        }
        counts
    }

    /// Returns up to `limit` examples that got worse: the largest change first, ties by ID.
    pub fn worse(&self, limit: usize) -> Vec<ExampleChange> {
        self.largest_changes(1.0, limit)
    }

    /// Returns up to `limit` examples that got better: the largest change first, ties by ID.
    pub fn better(&self, limit: usize) -> Vec<ExampleChange> {
        self.largest_changes(-1.0, limit)
    }

    /// Returns the lists `worse` and `better`, or without a baseline the list `new`: all examples,
    /// the worst first. Each has up to `limit` examples.
    pub fn lists(&self, limit: usize) -> Vec<(&'static str, Vec<ExampleChange>)> {
        if self.has_baseline {
            return vec![("worse", self.worse(limit)), ("better", self.better(limit))];
        }

        let examples = (0..self.candidate.table.len()).filter_map(|example| self.change(example));
        let mut examples: Vec<_> =
            examples.map(|it| ExampleChange { baseline: None, ..it }).collect();
        let loss = |it: &ExampleChange| self.loss(&ExampleChange { baseline: Some(0.0), ..*it });
        examples.sort_by(|a, b| loss(b).total_cmp(&loss(a)));
        examples.truncate(limit);
        vec![("new", examples)]
    }

    /// `sign` is 1 for the examples that got worse, and -1 for those that got better.
    fn largest_changes(&self, sign: f64, limit: usize) -> Vec<ExampleChange> {
        let size = |example| Some((sign * self.loss(&self.change(example)?), example));
        let sizes = (0..self.candidate.table.len()).filter_map(size);
        let mut sizes: Vec<(f64, usize)> = sizes.filter(|(size, _)| *size > 0.0).collect();

        let order = |(size_a, example_a): &(f64, usize), (size_b, example_b): &(f64, usize)| {
            size_b.total_cmp(size_a).then(example_a.cmp(example_b))
        };
        if limit < sizes.len() {
            sizes.select_nth_unstable_by(limit, order);
            sizes.truncate(limit);
        }
        sizes.sort_unstable_by(order);
        sizes.into_iter().filter_map(|(_, example)| self.change(example)).collect()
    }

    /// Returns both scores of an example; `None` if it is left out.
    pub(super) fn change(&self, example: usize) -> Option<ExampleChange> {
        let (baseline, candidate) = (self.baseline.get(example)?, self.candidate.get(example)?);
        (self.weight(example) > 0.0).then_some(ExampleChange { example, baseline, candidate })
    }

    pub(super) fn weight(&self, example: usize) -> f64 {
        // The candidate's error rows may lack a weight.
        let side = if self.candidate.table.has_error_row[example] {
            self.baseline
        } else {
            self.candidate
        };
        side.table.weights.as_ref().map_or(1.0, |weights| weights[example])
    }

    /// Returns how much worse the candidate is. A missing answer is worse than every score.
    pub(super) fn loss(&self, change: &ExampleChange) -> f64 {
        match (change.baseline, change.candidate) {
            (Some(baseline), Some(candidate)) => self.loss_between(baseline, candidate),
            (Some(_), None) => f64::INFINITY,
            (None, Some(_)) => f64::NEG_INFINITY,
            (None, None) => 0.0,
        }
    }

    pub(super) fn loss_between(&self, baseline: f64, candidate: f64) -> f64 {
        let loss = match self.goal {
            Goal::Max => baseline - candidate,
            Goal::Min => candidate - baseline,
        };
        if loss.abs() <= TOLERANCE * baseline.abs().max(candidate.abs()) { 0.0 } else { loss }
    }

    /// Returns whether both diffs compare the same scores in the same direction.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        std::ptr::eq(self.candidate.metric, other.candidate.metric) && self.goal == other.goal
    }
}

/// Returns the per-example scores that can stand in for a set metric, best first.
pub(super) fn stand_ins(metric: &SetMetric) -> &'static [(&'static str, Goal)] {
    match metric.traits().input {
        MetricInput::Scores => {
            &[("log_loss", Goal::Min), ("brier", Goal::Min), ("correct", Goal::Max)]
        }
        MetricInput::Numbers => &[("squared_error", Goal::Min)],
        MetricInput::Classes | MetricInput::Columns => &[("correct", Goal::Max)],
    }
}
