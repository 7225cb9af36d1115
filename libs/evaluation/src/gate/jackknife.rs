//! The interval of a metric that the evaluation computed on all examples, and without each group.
//!
//! Leaving out a group with the share s of the examples changes the value by its *influence* divided
//! by 1 − s. That is exact for a mean, and holds to first order for other smooth metrics. The groups
//! are then the units of a cluster-robust variance, which for equal groups is the jackknife's.

#[cfg(test)]
mod calibration;

use super::default_method::default_estimator;
use super::estimator::Estimator;
use super::sample::{ConditionSample, SampleError};
use super::selection::{Scores, Source, select_examples};
use super::spec::Stat;
use crate::results::{
    GROUP_COLUMN, GROUP_TABLE_DOCS, GroupValues, POWER, SIGNIFICANCE_LEVEL, Table,
};
use crate::set_metrics::SetScore;
use crate::stats::{SampleDesign, ScoreInterval, mean_mde};

/// A standard error below this share of the values comes from floating-point rounding.
const SPREAD_MIN: f64 = 1e-12;

/// Divides each group's influence among its examples. `groups` has each example's group.
pub(super) fn jackknife_score(values: &GroupValues, groups: &[usize]) -> SetScore {
    let n = groups.len() as f64;
    let mut sizes = vec![0.0; values.without.len()];
    for group in groups {
        sizes[*group] += 1.0;
    }

    let of_group = |group: usize| (1.0 - sizes[group] / n) * (values.whole - values.without[group]);
    // A metric such as FID drifts with the number of examples, whichever are left out.
    let drift = (0..sizes.len()).map(of_group).sum::<f64>() / n;
    let influence = if values.has_spread() {
        groups.iter().map(|group| of_group(*group) / sizes[*group] - drift).collect()
    } else {
        vec![0.0; groups.len()]
    };
    SetScore { value: values.whole, influence, step_per_example: 0.0, bias: 0.0, ratio_terms: None }
}

/// Estimates the candidate's value, or its difference from the baseline's.
pub(super) fn jackknife_estimator(
    candidate: &SetScore,
    baseline: Option<&SetScore>,
    design: &SampleDesign,
) -> Estimator {
    let (estimate, influence) = match baseline {
        None => (candidate.value, candidate.influence.clone()),
        Some(baseline) if baseline == candidate => return Estimator::Exact(0.0),
        Some(baseline) => {
            let pairs = candidate.influence.iter().zip(&baseline.influence);
            (candidate.value - baseline.value, pairs.map(|(a, b)| a - b).collect())
        }
    };

    let spread = design.spread(&influence);
    let score = ScoreInterval::new(estimate, &spread, design);
    if score.se() > SPREAD_MIN * candidate.value.abs().max(estimate.abs()) {
        Estimator::Score(score.allow_skew(&spread, design.effective_units), "group-jackknife/1")
    } else {
        Estimator::Unbounded(estimate)
    }
}

/// Returns the group of each of `examples` and their number, if the metric is from a group table.
pub(super) fn groups_of(
    scores: &Scores<'_>,
    examples: &[usize],
) -> Result<Option<(Vec<usize>, usize)>, SampleError> {
    let Source::Grouped(metric) = &scores.source else { return Ok(None) };
    metric.groups_of(examples).map(Some).map_err(SampleError::Unsuitable)
}

/// Checks that `scores` has the `groups` of another model, or that neither has any.
pub(super) fn require_same_groups(
    scores: &Scores<'_>,
    examples: &[usize],
    groups: Option<&(Vec<usize>, usize)>,
) -> Result<(), SampleError> {
    Err(SampleError::Unsuitable(match (groups_of(scores, examples)?.as_ref(), groups) {
        (own, other) if own == other => return Ok(()),
        (Some(_), Some(_)) => format!(
            "`{GROUP_COLUMN}` differs between the two results; form the groups from a stable hash \
             of `cluster_id` or the ID, such as `zlib.crc32` (Python's `hash` differs in each process)"
        ),
        _ => format!(
            "only one of the two results has the metric in a group table; write one for both \
             ({GROUP_TABLE_DOCS})"
        ),
    }))
}

/// Returns the smallest difference in a group table's metric that a comparison of the two results would
/// detect, or the reason why they cannot be compared. They must have the same example IDs.
pub(crate) fn detectable_difference(
    table: &Table,
    other: &Table,
    name: &str,
) -> Result<Option<f64>, String> {
    let (own, other) = (Scores::of(table, name, "model")?, Scores::of(other, name, "other model")?);
    let examples = Vec::from_iter(0..table.len());
    let (lower_is_better, has_negative_bound) = (false, false);
    let selection =
        select_examples(&own, Some(&other), &examples, lower_is_better, has_negative_bound)?;
    let sample = ConditionSample::of(&own, Some(&other), table.clusters.as_deref(), &selection)
        .map_err(|(SampleError::TooFew(reason) | SampleError::Unsuitable(reason))| reason)?;

    let se = default_estimator(Stat::Mean, &sample).se(SIGNIFICANCE_LEVEL);
    let difference = mean_mde(se, f64::INFINITY, SIGNIFICANCE_LEVEL, POWER);
    Ok((difference.is_finite() && difference > 0.0).then_some(difference))
}
