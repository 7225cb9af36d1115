//! What each seed scored on the examples of a condition. The seeds are sibling models, or the values
//! of a `seed` column.
//!
//! The *baseline* is the champion or the anchor. A *set metric*, such as F1, has no value per example.

use runyard_types::SetMetric;

use super::evaluate::Evidence;
use super::jackknife::{jackknife_score, require_same_groups};
use super::sample::{ConditionSample, SampleData, SampleError, Values};
use super::selection::{Scores, Source};
use super::siblings::SiblingScores;
use crate::results::{COLUMN_SEEDS_MAX, Predictions, SeedSplit};
use crate::set_metrics::{self, SetScore};

/// What one seed scored.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum SeedScore {
    /// One value per example, and whether the metric has only the values 0 and 1.
    Values(Vec<f64>, bool),
    Set(SetMetric, SetScore),
}

/// The scores of all seeds on the same examples.
#[derive(Debug)]
pub(super) struct SeedSample<'a> {
    /// Gives the examples' weights and clusters.
    pub(super) layout: &'a ConditionSample,
    pub(super) candidate: Vec<SeedScore>,
    /// Empty for an absolute bound.
    pub(super) baseline: Vec<SeedScore>,
    /// Whether a `seed` column could not be split, so that its rows count as one seed.
    pub(super) has_uneven_column: bool,
}

impl<'a> SeedSample<'a> {
    /// Takes each model as one seed. A `seed` column is averaged here: it may hold repeats of one
    /// model, which would understate how much a single champion's training varies.
    pub(super) fn of_siblings(
        evidence: &Evidence<'_>,
        examples: &[usize],
        layout: &'a ConditionSample,
    ) -> Result<Self, SampleError> {
        let side = |first: Option<&Scores<'_>>, siblings: &[SiblingScores<'_>]| {
            let mut seeds = Vec::new();
            if let Some(first) = first {
                seeds.push(whole_score(first, examples, layout)?);
            }
            for sibling in siblings {
                seeds.push(whole_score(&sibling.scores, examples, layout)?);
            }
            Ok::<_, SampleError>(seeds)
        };

        let mut candidate = side(Some(&evidence.candidate), &evidence.candidate_siblings)?;
        let mut baseline = side(evidence.baseline.as_ref(), &evidence.baseline_siblings)?;

        // Copies of one model can differ in a timestamp and a latency. They show no spread, so they
        // borrow that of the other side.
        let varies = |seeds: &[SeedScore]| seeds.windows(2).any(|pair| pair[0] != pair[1]);
        match (varies(&candidate), varies(&baseline)) {
            (true, false) => baseline.truncate(1),
            (false, true) => candidate.truncate(1),
            _ => {}
        }
        Ok(Self { layout, candidate, baseline, has_uneven_column: false })
    }

    /// Splits the results by their `seed` columns. Returns `None` if neither side has one.
    pub(super) fn of_columns(
        evidence: &Evidence<'_>,
        examples: &[usize],
        layout: &'a ConditionSample,
    ) -> Result<Option<Self>, SampleError> {
        let mut sides = std::iter::once(&evidence.candidate).chain(&evidence.baseline);
        if !sides.any(|side| side.table.has_seed_column()) {
            return Ok(None);
        }

        let mut has_uneven_column = false;
        let mut side = |scores: &Scores<'_>| -> Result<Vec<SeedScore>, SampleError> {
            match split_scores(scores, examples, layout)? {
                // One model may have been evaluated under every seed.
                SeedSplit::Seeds(seeds) if seeds.iter().all(|seed| *seed == seeds[0]) => {}
                SeedSplit::Seeds(seeds) => return Ok(seeds),
                SeedSplit::Uneven => has_uneven_column = true,
                SeedSplit::Single => {}
            }
            Ok(vec![whole_score(scores, examples, layout)?])
        };

        let candidate = side(&evidence.candidate)?;
        let baseline = evidence.baseline.as_ref().map(side).transpose()?.unwrap_or_default();
        Ok(Some(Self { layout, candidate, baseline, has_uneven_column }))
    }

    /// Returns the larger of the two numbers of seeds.
    pub(super) fn seeds_max(&self) -> usize {
        self.candidate.len().max(self.baseline.len())
    }

    /// Returns the sample of one seed of each side. The indices wrap around.
    pub(super) fn pair(
        &self,
        candidate: usize,
        baseline: usize,
    ) -> Result<ConditionSample, SampleError> {
        let baseline = baseline.checked_rem(self.baseline.len()).map(|index| &self.baseline[index]);
        let data = match (&self.candidate[candidate % self.candidate.len()], baseline) {
            (SeedScore::Values(values, binary), None) => SampleData::Values(Values {
                candidate: values.clone(),
                baseline: None,
                binary: *binary,
            }),
            (SeedScore::Values(values, binary), Some(SeedScore::Values(others, others_binary))) => {
                SampleData::Values(Values {
                    candidate: values.clone(),
                    baseline: Some(others.clone()),
                    binary: *binary && *others_binary,
                })
            }
            (SeedScore::Set(metric, score), None) => {
                SampleData::Set { metric: metric.clone(), candidate: score.clone(), baseline: None }
            }
            (SeedScore::Set(metric, score), Some(SeedScore::Set(_, other))) => SampleData::Set {
                metric: metric.clone(),
                candidate: score.clone(),
                baseline: Some(other.clone()),
            },
            (_, Some(_)) => return Err(SampleError::mixed_sources()),
        };

        let ConditionSample { clusters, weights, groups, .. } = self.layout;
        Ok(ConditionSample {
            data,
            clusters: clusters.clone(),
            weights: weights.clone(),
            groups: groups.clone(),
        })
    }
}

/// Scores all rows of one model.
fn whole_score(
    scores: &Scores<'_>,
    examples: &[usize],
    layout: &ConditionSample,
) -> Result<SeedScore, SampleError> {
    require_same_groups(scores, examples, layout.groups.as_ref())?;
    match (&scores.source, &layout.data) {
        (Source::Column(metric), SampleData::Values(_)) => {
            let values = examples.iter().map(|example| metric.values[*example]).collect();
            Ok(SeedScore::Values(values, metric.binary))
        }
        (source, SampleData::Set { .. }) => {
            let score = source.set_score(examples, layout.weights.as_deref())?;
            let (metric, score) = score.ok_or_else(SampleError::mixed_sources)?;
            Ok(SeedScore::Set(metric, score))
        }
        _ => Err(SampleError::mixed_sources()),
    }
}

/// Scores the rows of each value in one model's `seed` column.
fn split_scores(
    scores: &Scores<'_>,
    examples: &[usize],
    layout: &ConditionSample,
) -> Result<SeedSplit<SeedScore>, SampleError> {
    match &scores.source {
        Source::Column(metric) => {
            let are_answers_binary = metric.are_answers_binary;
            scores.table.values_by_seed(metric, examples).try_map(|values| {
                let is_binary = values.iter().all(|value| *value == 0.0 || *value == 1.0);
                Ok(SeedScore::Values(values, are_answers_binary && is_binary))
            })
        }
        Source::Set(metric, predictions) => {
            let positions: Vec<usize> = (0..examples.len()).collect();
            let split = scores.table.predictions_by_seed(predictions, examples);
            split.try_map(|predictions| set_score(metric, &predictions, &positions, layout))
        }
        Source::Grouped(metric) if metric.seeds.len() > COLUMN_SEEDS_MAX => Ok(SeedSplit::Uneven),
        Source::Grouped(metric) => {
            let (groups, _) = metric.groups_of(examples).map_err(SampleError::Unsuitable)?;
            let seeds = metric.seeds.iter().map(|values| jackknife_score(values, &groups));
            Ok(SeedSplit::Seeds(seeds.map(|it| SeedScore::Set(SetMetric::Reported, it)).collect()))
        }
        Source::Ratio(columns) => {
            let positions: Vec<usize> = (0..examples.len()).collect();
            let [numerators, denominators] =
                columns.map(|column| scores.table.values_by_seed(column, examples));
            numerators.zip(denominators).try_map(|(numerators, denominators)| {
                let columns = [numerators.as_slice(), denominators.as_slice()];
                let score =
                    set_metrics::ratio_of_sums(columns, &positions, layout.weights.as_deref())?;
                Ok(SeedScore::Set(SetMetric::RatioOfSums, score))
            })
        }
    }
}

fn set_score(
    metric: &SetMetric,
    predictions: &Predictions,
    examples: &[usize],
    layout: &ConditionSample,
) -> Result<SeedScore, SampleError> {
    let score = set_metrics::score(metric, predictions, examples, layout.weights.as_deref())?;
    Ok(SeedScore::Set(metric.clone(), score))
}
