//! The multivariate tree-structured Parzen estimator (TPE), with a constant liar.
//!
//! It fits one density to the best trials and one to the others, draws candidates from the first,
//! and takes the candidate at which their ratio is highest. Running trials count among the others,
//! which keeps parallel trials apart. The constants were chosen with `tuning_bench.py`, on other
//! seeds than it reports.

use runyard_pipeline_model::SearchPoint;

use crate::parzen::{Bandwidth, ParzenEstimator};
use crate::random::TrialRng;
use crate::space::{AxisPositions, SearchSpace};
use crate::trial::{FAILED_RANK_KEY, Trial, TrialOutcome, ranked};

/// The number of results that are needed before the first estimate.
const STARTUP_TRIALS: usize = 10;
/// The share of the results that count as good, and their maximum number.
const GOOD_SHARE: f64 = 0.15;
const GOOD_MAX: usize = 25;
const CANDIDATES: usize = 24;
/// The number of draws after which the search for untried candidates ends.
const DRAWS_MAX: usize = 8 * CANDIDATES;

/// Returns the most promising point for which `is_new` holds. Returns `None` if there are too few
/// results, or no such point was found. `pending` are trials that are about to start.
pub(crate) fn suggest(
    space: &SearchSpace<'_>,
    trials: &[Trial],
    pending: &[Trial],
    is_new: impl Fn(&SearchPoint) -> bool,
    rng: &mut TrialRng,
) -> Option<SearchPoint> {
    let ranked = ranked(trials);
    let scored_count = ranked.iter().filter(|(_, key)| *key != FAILED_RANK_KEY).count();
    if ranked.len() < STARTUP_TRIALS || scored_count == 0 {
        return None;
    }

    let result_count = ranked.len() as f64;
    let good_count = ((result_count * GOOD_SHARE).ceil() as usize).min(GOOD_MAX).min(scored_count);
    let (good, bad) = ranked.split_at(good_count);
    let weights = (1..=good_count).rev().map(|rank| rank as f64 / good_count as f64);
    let good: Vec<_> =
        weights.zip(good.iter().map(|(trial, _)| space.positions(&trial.point))).collect();
    let running =
        trials.iter().chain(pending).filter(|trial| trial.outcome == TrialOutcome::Running);
    let bad = bad.iter().map(|(trial, _)| *trial).chain(running);
    let bad: Vec<_> = bad.map(|trial| (1.0, space.positions(&trial.point))).collect();

    // Kernels narrow as the good trials agree, but only as fast as results accumulate. Otherwise
    // the search would settle on the first valley that it finds.
    let bandwidth = |axis: usize| Bandwidth {
        sigma: (0.6 * deviation(&good, axis)).max(2.0 / result_count),
        category_spread: 0.3 * (STARTUP_TRIALS as f64 / result_count).powf(0.3),
    };
    let (good_prior_weight, bad_prior_weight) = (0.5, 1.0);
    let good_density = ParzenEstimator::new(&space.axes, &good, good_prior_weight, bandwidth);
    let bad_density = ParzenEstimator::new(&space.axes, &bad, bad_prior_weight, bandwidth);

    let draws = std::iter::repeat_with(|| {
        let positions = good_density.sample(rng);
        space.point(&SearchPoint::new(), |axis| positions[axis])
    });
    let candidates = draws.take(DRAWS_MAX).filter(is_new).take(CANDIDATES).map(|point| {
        let positions = space.positions(&point);
        (good_density.density(&positions) / bad_density.density(&positions), point)
    });
    candidates
        .max_by(|(a_ratio, _), (b_ratio, _)| a_ratio.total_cmp(b_ratio))
        .map(|(_, point)| point)
}

/// Returns the weighted standard deviation of the trials' positions on an axis.
fn deviation(trials: &[(f64, AxisPositions)], axis: usize) -> f64 {
    let weighted_positions =
        || trials.iter().filter_map(|(weight, positions)| Some((*weight, positions[axis]?)));
    let total = weighted_positions().map(|(weight, _)| weight).sum::<f64>().max(f64::MIN_POSITIVE);
    let mean =
        weighted_positions().map(|(weight, position)| weight * position).sum::<f64>() / total;
    (weighted_positions().map(|(weight, position)| weight * (position - mean).powi(2)).sum::<f64>()
        / total)
        .sqrt()
}
