//! Selects an interval method from a condition's data. Every choice here is covered by the
//! calibration test.

use std::collections::BTreeSet;

use runyard_types::SetMetric;

use super::estimator::Estimator;
use super::sample::{ConditionSample, SampleData, Values};
use super::spec::Stat;
use crate::set_metrics::SetScore;
use crate::stats::{Design, EffectiveShare, Quantile, QuantileDifference, ScoreInterval};

/// The counts from which Wilson's and Newcombe's normal approximations are good enough.
const COUNT_MIN: u64 = 30;
/// With this many distinct values, a metric counts as continuous: two different models would not
/// get the same values by chance.
const CONTINUOUS_VALUES_MIN: usize = 20;

/// Returns the default estimator of `stat`.
pub(crate) fn default_estimator(stat: Stat, sample: &ConditionSample) -> Estimator {
    let design = sample.design();
    match (&sample.data, stat) {
        (SampleData::Values(values), _) if are_identical(values, stat) => Estimator::Exact(0.0),
        (SampleData::Set { metric, candidate, other }, _) => {
            of_set(metric, candidate, other.as_ref(), design)
        }
        (SampleData::Values(values), Stat::Quantile(q)) => {
            of_quantile(values, q, sample.is_plain(), &design)
        }
        (SampleData::Values(values), Stat::Mean) if values.binary => {
            of_share(values, sample.is_plain(), design)
        }
        (SampleData::Values(values), Stat::Mean) => of_mean(values, &design),
    }
}

/// Returns whether two models agree too well for chance, as a model and its export do. Means of few
/// distinct values often agree by chance, and are treated as shares are.
fn are_identical(values: &Values, stat: Stat) -> bool {
    let ours = &values.candidate;
    let is_constant = || ours.iter().all(|value| *value == ours[0]);
    values.other.as_ref() == Some(ours)
        && !values.binary
        && ours.len() >= CONTINUOUS_VALUES_MIN
        && (stat != Stat::Mean || is_constant() || is_continuous(ours))
}

fn of_share(values: &Values, is_plain: bool, design: Design) -> Estimator {
    let step = 1.0 / design.examples;
    let (estimate, influence) = design.mean(&values.judged());
    let spread = design.spread(&influence);
    let (Some(counts), Some(other)) = (values.counts(), &values.other) else {
        let (successes, n) = (values.successes(), values.candidate.len() as u64);
        return match (is_plain, successes.min(n - successes) >= COUNT_MIN) {
            (true, true) => Estimator::Wilson { successes, n },
            (true, false) => Estimator::ClopperPearson { successes, n },
            (false, _) => {
                let share = EffectiveShare::of(estimate, &spread, step, design);
                Estimator::Share { share, least: 0.0, name: "korn-graubard/1" }
            }
        };
    };
    if is_plain && counts.only_candidate.min(counts.only_champion) >= COUNT_MIN {
        return Estimator::Newcombe(counts);
    }
    let step = clustered_step(step, &influence, &design.mean(other).1, &design);
    let score = ScoreInterval::new(estimate, &spread, &design).allow_step(step);
    Estimator::Score(score.within(-1.0, 1.0), "paired-score/1")
}

/// Scales the influence of one changed example by the number of examples that change together.
/// Where few changes were seen, they are taken to be as clustered as the `baseline`'s own scores.
fn clustered_step(step: f64, influence: &[f64], baseline: &[f64], design: &Design) -> f64 {
    let size = design.cluster_size();
    let of_baseline = design.spread(baseline).design_effect(step, size);
    step * design.spread(influence).design_effect(step, of_baseline).min(size)
}

fn of_mean(values: &Values, design: &Design) -> Estimator {
    let judged = values.judged();
    let (estimate, influence) = design.mean(&judged);
    let spread = design.spread(&influence);
    let mut score = ScoreInterval::new(estimate, &spread, design).allow_skew(&spread, design.units);
    let jump = if is_mostly_tied(&judged) { largest_jump(values, &judged) } else { 0.0 };
    if jump > 0.0 {
        let baseline = design.mean(values.other.as_ref().unwrap_or(&values.candidate)).1;
        let step = clustered_step(jump / design.examples, &influence, &baseline, design);
        score = score.allow_step(step);
    }
    finish(score, "skew-t/1", true)
}

/// Returns whether more than half of the values are equal. The variance then rests on the few
/// others, as that of a share near 1 does.
fn is_mostly_tied(values: &[f64]) -> bool {
    let mut copy = values.to_vec();
    let (_, median, _) = copy.select_nth_unstable_by(values.len() / 2, f64::total_cmp);
    2 * values.iter().filter(|value| **value == *median).count() > values.len()
}

/// Returns how far an unseen example may lie from the tied ones.
fn largest_jump(values: &Values, judged: &[f64]) -> f64 {
    let range = |values: &mut dyn Iterator<Item = &f64>| {
        let extremes = (f64::INFINITY, f64::NEG_INFINITY);
        values.fold(extremes, |(low, high), value| (low.min(*value), high.max(*value)))
    };
    let (least, most) = range(&mut judged.iter());
    if values.other.is_some() && is_continuous(&values.candidate) {
        return most - least;
    }
    let (low, high) = range(&mut values.candidate.iter().chain(values.other.iter().flatten()));
    // Scores between 0 and 1 can span that range, whatever this sample has.
    let is_unit = low >= 0.0 && high <= 1.0;
    let span = if is_unit || low == high { low.abs().max(high.abs()) } else { high - low };
    span.max(most - least)
}

fn is_continuous(values: &[f64]) -> bool {
    let mut distinct = BTreeSet::new();
    values.iter().any(|value| {
        distinct.insert(value.to_bits());
        distinct.len() >= CONTINUOUS_VALUES_MIN
    })
}

/// An interval of no width is believed only if `is_believable`.
fn finish(score: ScoreInterval, name: &'static str, is_believable: bool) -> Estimator {
    match (score.is_point(), is_believable) {
        (false, _) => Estimator::Score(score, name),
        (true, true) => Estimator::Exact(score.estimate),
        (true, false) => Estimator::Unbounded(score.estimate),
    }
}

fn of_quantile(values: &Values, q: f64, is_plain: bool, design: &Design) -> Estimator {
    match &values.other {
        Some(other) => Estimator::QuantileDifference(QuantileDifference::of(
            &values.candidate,
            other,
            q,
            design,
        )),
        None => {
            let name = if is_plain { "order-statistics/1" } else { "woodruff/1" };
            Estimator::Quantile(Quantile::of(&values.candidate, q, design).0, name)
        }
    }
}

fn of_set(
    metric: &SetMetric,
    ours: &SetScore,
    theirs: Option<&SetScore>,
    design: Design,
) -> Estimator {
    let is_auc = matches!(metric, SetMetric::RocAuc(_));
    let is_ranking = is_auc || matches!(metric, SetMetric::AveragePrecision(_));
    let is_error = matches!(metric, SetMetric::Ece | SetMetric::Rmse | SetMetric::R2);
    let name = if is_auc { "delong/1" } else { "delta-method/1" };
    let least = if *metric == SetMetric::Mcc { -1.0 } else { 0.0 };
    if theirs.is_none() && !is_error {
        let width = 1.0 - least;
        let influence: Vec<f64> = ours.influence.iter().map(|u| u / width).collect();
        let (share, spread) = ((ours.value - least) / width, design.spread(&influence));
        let share = EffectiveShare::of(share, &spread, ours.step / width, design);
        return Estimator::Share { share, least, name };
    }

    let baseline = theirs.unwrap_or(ours);
    let (estimate, influence) = match theirs {
        None => (ours.value, ours.influence.clone()),
        Some(theirs) => {
            let pairs = ours.influence.iter().zip(&theirs.influence);
            (ours.value - theirs.value, pairs.map(|(a, b)| a - b).collect())
        }
    };
    let spread = design.spread(&influence);
    let mut score = ScoreInterval::new(estimate, &spread, &design);
    let mut step = ours.step.max(baseline.step);
    if is_ranking {
        // Ranks change gradually, unless the models are so good that single examples decide.
        score = score.allow_skew(&spread, design.units.min(1.0 / step));
        step /= 1.0 + (1.0 - ours.value.max(baseline.value)) / step;
    } else if is_error {
        score = score.allow_skew(&spread, design.units);
    }
    if step > 0.0 {
        score = score.allow_step(clustered_step(step, &influence, &baseline.influence, &design));
    }
    score = match (theirs, metric) {
        (Some(theirs), _) if theirs == ours => score,
        (Some(theirs), _) => score.allow_bias(ours.bias, theirs.bias),
        (None, SetMetric::R2) => score.within(f64::NEG_INFINITY, 1.0),
        (None, _) => score.allow_bias(ours.bias, 0.0).within(0.0, f64::INFINITY),
    };
    finish(score, name, design.examples >= CONTINUOUS_VALUES_MIN as f64)
}
