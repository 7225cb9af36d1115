//! Selects an interval method from a condition's data. Every choice here is covered by the
//! calibration test.
//!
//! An example's *influence* is its contribution to the estimate's error. A *step* is how far one
//! changed example can move the estimate, and a *share* is a proportion between 0 and 1.
//! A *set metric*, such as F1, is computed over all examples instead of averaged. The `allow_*`
//! methods adjust an interval to allow for steps, skew or bias.

use std::collections::BTreeSet;

use runyard_types::SetMetric;

use super::estimator::Estimator;
use super::jackknife::jackknife_estimator;
use super::sample::{ConditionSample, SampleData, Values};
use super::spec::Stat;
use crate::set_metrics::{RatioTerms, SetScore};
use crate::stats::{EffectiveShare, Quantile, QuantileDifference, SampleDesign, ScoreInterval};

/// The counts from which Wilson's and Newcombe's normal approximations are good enough.
const COUNT_MIN: u64 = 30;
/// With this many distinct values, a metric counts as continuous: two different models would not
/// get the same values by chance.
pub(super) const CONTINUOUS_VALUES_MIN: usize = 20;

/// Returns the default estimator of `stat`.
pub(crate) fn default_estimator(stat: Stat, sample: &ConditionSample) -> Estimator {
    let design = sample.design();
    match (&sample.data, stat) {
        (SampleData::Values(values), _) if are_identical(values, stat) => Estimator::Exact(0.0),
        (SampleData::Set { metric: SetMetric::Reported, candidate, baseline }, _) => {
            jackknife_estimator(candidate, baseline.as_ref(), &design)
        }
        (SampleData::Set { metric, candidate, baseline }, _) => {
            set_metric_estimator(metric, candidate, baseline.as_ref(), design)
        }
        (SampleData::Values(values), Stat::Quantile(q)) => {
            quantile_estimator(values, q, sample.is_iid(), &design)
        }
        (SampleData::Values(values), Stat::Mean) if values.binary => {
            share_estimator(values, sample.is_iid(), design)
        }
        (SampleData::Values(values), Stat::Mean) => mean_estimator(values, &design),
    }
}

/// Returns whether two models agree too well for chance, as a model and its export do. Means of few
/// distinct values often agree by chance, and are treated as shares are.
fn are_identical(values: &Values, stat: Stat) -> bool {
    let candidate = &values.candidate;
    let is_constant = || candidate.iter().all(|value| *value == candidate[0]);
    values.baseline.as_ref() == Some(candidate)
        && !values.binary
        && candidate.len() >= CONTINUOUS_VALUES_MIN
        && (stat != Stat::Mean || is_constant() || is_continuous(candidate))
}

fn share_estimator(values: &Values, is_iid: bool, design: SampleDesign) -> Estimator {
    let Some(counts) = values.paired_counts() else {
        let (successes, n) = (values.successes(), values.candidate.len() as u64);
        return match (is_iid, successes.min(n - successes) >= COUNT_MIN) {
            (true, true) => Estimator::Wilson { successes, n },
            (true, false) => Estimator::ClopperPearson { successes, n },
            (false, _) => {
                let (estimate, influence) = design.mean_and_influence(&values.candidate);
                let (spread, step) = (design.spread(&influence), 1.0 / design.effective_examples);
                let share = EffectiveShare::of(estimate, &spread, step, design);
                Estimator::Share { share, range_min: 0.0, name: "korn-graubard/1" }
            }
        };
    };

    if is_iid && counts.only_candidate.min(counts.only_champion) >= COUNT_MIN {
        return Estimator::Newcombe(counts);
    }
    paired_share_estimator(values, &design)
}

/// Returns the score interval for the difference of two shares.
pub(super) fn paired_share_estimator(values: &Values, design: &SampleDesign) -> Estimator {
    let (estimate, influence) = design.mean_and_influence(&values.tested_values());
    let (_, baseline_influence) =
        design.mean_and_influence(values.baseline.as_ref().unwrap_or(&values.candidate));
    let step =
        clustered_step(1.0 / design.effective_examples, &influence, &baseline_influence, design);
    let score = ScoreInterval::new(estimate, &design.spread(&influence), design).allow_step(step);
    Estimator::Score(score.clamped_to(-1.0, 1.0), "paired-score/1")
}

/// Scales the influence of one changed example by the number of examples that change together.
/// Where few changes were seen, they are taken to be as clustered as the `baseline`'s own scores.
fn clustered_step(step: f64, influence: &[f64], baseline: &[f64], design: &SampleDesign) -> f64 {
    let size = design.cluster_size();
    let baseline_effect = design.spread(baseline).design_effect(step, size);
    step * design.spread(influence).design_effect(step, baseline_effect).min(size)
}

fn mean_estimator(values: &Values, design: &SampleDesign) -> Estimator {
    let tested_values = values.tested_values();
    let (estimate, influence) = design.mean_and_influence(&tested_values);
    let spread = design.spread(&influence);
    let mut score =
        ScoreInterval::new(estimate, &spread, design).allow_skew(&spread, design.effective_units);

    let jump =
        if is_mostly_tied(&tested_values) { largest_jump(values, &tested_values) } else { 0.0 };
    if jump > 0.0 {
        let (_, baseline_influence) =
            design.mean_and_influence(values.baseline.as_ref().unwrap_or(&values.candidate));
        let step = clustered_step(
            jump / design.effective_examples,
            &influence,
            &baseline_influence,
            design,
        );
        score = score.allow_step(step);
    }
    let trusts_zero_width = true;
    score_estimator(score, "skew-t/1", trusts_zero_width)
}

/// Returns whether more than half of the values are equal. The variance then rests on the few
/// others, as that of a share near 1 does.
fn is_mostly_tied(values: &[f64]) -> bool {
    let mut copy = values.to_vec();
    let (_, median, _) = copy.select_nth_unstable_by(values.len() / 2, f64::total_cmp);
    2 * values.iter().filter(|value| **value == *median).count() > values.len()
}

/// Returns how far an unseen example may lie from the tied ones.
fn largest_jump(values: &Values, tested_values: &[f64]) -> f64 {
    let range = |values: &mut dyn Iterator<Item = &f64>| {
        let extremes = (f64::INFINITY, f64::NEG_INFINITY);
        values.fold(extremes, |(low, high), value| (low.min(*value), high.max(*value)))
    };
    let (tested_min, tested_max) = range(&mut tested_values.iter());
    if values.baseline.is_some() && is_continuous(&values.candidate) {
        return tested_max - tested_min;
    }

    let (low, high) = range(&mut values.candidate.iter().chain(values.baseline.iter().flatten()));
    // Scores between 0 and 1 can span that range, whatever this sample has.
    let is_in_unit_range = low >= 0.0 && high <= 1.0;
    let span = if is_in_unit_range || low == high { low.abs().max(high.abs()) } else { high - low };
    span.max(tested_max - tested_min)
}

fn is_continuous(values: &[f64]) -> bool {
    let mut distinct = BTreeSet::new();
    values.iter().any(|value| {
        distinct.insert(value.to_bits());
        distinct.len() >= CONTINUOUS_VALUES_MIN
    })
}

/// Wraps a score interval. One of zero width is exact if `trusts_zero_width`, and otherwise
/// unbounded.
fn score_estimator(score: ScoreInterval, name: &'static str, trusts_zero_width: bool) -> Estimator {
    match (score.is_point(), trusts_zero_width) {
        (false, _) => Estimator::Score(score, name),
        (true, true) => Estimator::Exact(score.estimate),
        (true, false) => Estimator::Unbounded(score.estimate),
    }
}

fn quantile_estimator(values: &Values, q: f64, is_iid: bool, design: &SampleDesign) -> Estimator {
    match &values.baseline {
        Some(baseline) => Estimator::QuantileDifference(QuantileDifference::of(
            &values.candidate,
            baseline,
            q,
            design,
        )),
        None => {
            let name = if is_iid { "order-statistics/1" } else { "woodruff/1" };
            let (quantile, _) = Quantile::of(&values.candidate, q, design);
            Estimator::Quantile(quantile, name)
        }
    }
}

fn set_metric_estimator(
    metric: &SetMetric,
    candidate: &SetScore,
    baseline: Option<&SetScore>,
    design: SampleDesign,
) -> Estimator {
    let is_auc = matches!(metric, SetMetric::RocAuc(_));
    let is_ranking = is_auc || matches!(metric, SetMetric::AveragePrecision(_));
    let traits = metric.traits();
    let is_error_metric = traits.lower_is_better == Some(true) || !metric.judges_classes();
    let mut name = if is_auc { "delong/1" } else { "delta-method/1" };
    let [range_min, range_max] = traits.range;

    if baseline.is_none() && !is_error_metric {
        let width = range_max - range_min;
        let influence: Vec<f64> = candidate.influence.iter().map(|value| value / width).collect();
        let share = (candidate.value - range_min) / width;
        let spread = design.spread(&influence);
        let share = EffectiveShare::of(share, &spread, candidate.step_per_example / width, design);
        return Estimator::Share { share, range_min, name };
    }

    let reference = baseline.unwrap_or(candidate);
    let (estimate, influence) = match baseline {
        None => (candidate.value, candidate.influence.clone()),
        Some(baseline) => {
            let pairs = candidate.influence.iter().zip(&baseline.influence);
            (candidate.value - baseline.value, pairs.map(|(a, b)| a - b).collect())
        }
    };
    let spread = design.spread(&influence);
    let mut score = ScoreInterval::new(estimate, &spread, &design);

    let mut step = candidate.step_per_example.max(reference.step_per_example);
    if is_ranking {
        // Ranks change gradually, unless the models are so good that single examples decide.
        score = score.allow_skew(&spread, design.effective_units.min(1.0 / step));
        step /= 1.0 + (1.0 - candidate.value.max(reference.value)) / step;
    } else if is_error_metric {
        score = score.allow_skew(&spread, design.effective_units);
    }
    if let Some(own) = &candidate.ratio_terms
        && let Some(other) = baseline.and_then(|baseline| baseline.ratio_terms.as_ref())
        && !agree_by_chance(own, other)
    {
        step = step.min(own.paired_step(other, &influence));
        name = "paired-ratio/1";
    }
    if step > 0.0 {
        score = score.allow_step(clustered_step(step, &influence, &reference.influence, &design));
    }

    score = match baseline {
        Some(baseline) if baseline == candidate => score,
        Some(baseline) => score.allow_bias(candidate.bias, baseline.bias),
        None if range_min.is_finite() => {
            score.allow_bias(candidate.bias, 0.0).clamped_to(range_min, f64::INFINITY)
        }
        None if range_max.is_finite() => score.clamped_to(range_min, range_max),
        None => score,
    };
    score_estimator(score, name, design.effective_examples >= CONTINUOUS_VALUES_MIN as f64)
}

/// Returns whether two ratios' numerators are counts or ratings, and mostly equal. The few
/// differences then do not show how large an unseen one may be, but the models' own values do.
fn agree_by_chance(candidate: &RatioTerms, baseline: &RatioTerms) -> bool {
    let numerators = &candidate.numerators;
    let ties = numerators.iter().zip(&baseline.numerators).filter(|(a, b)| a == b).count();
    2 * ties > numerators.len() && (candidate.count_step > 0.0 || !is_continuous(numerators))
}
