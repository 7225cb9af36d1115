//! Estimates whether more seeds or more examples would decide an inconclusive condition.
//!
//! The *baseline* is the champion or the anchor. Its seeds were trained earlier, so a change of the
//! pipeline adds seeds only to the candidate.

use super::evaluate::ConditionSpec;
use super::figures::POWER;
use super::seed_estimator::SeedEstimator;
use crate::stats::normal_quantile_upper;

/// The most seeds that a report suggests.
pub(super) const SUGGESTED_SEEDS_MAX: usize = 10;
/// The number of examples grows by 10% in each step, up to about 1,000 times.
const GROWTH: f64 = 1.1;
const GROWTH_STEPS: i32 = 73;

/// What would decide a condition with 80% power if the estimate stayed the same. Each of the two
/// numbers is enough without the other.
#[derive(Debug, Default)]
pub(super) struct Remedy {
    pub(super) seeds: Option<u32>,
    /// Whether the baseline needs that many seeds too.
    pub(super) needs_baseline_seeds: bool,
    pub(super) examples: Option<u64>,
    /// Whether the seeds widen the interval more than the choice of examples does.
    pub(super) seeds_dominate: bool,
}

impl Remedy {
    pub(super) fn of(
        condition: &ConditionSpec<'_>,
        estimator: &SeedEstimator,
        examples: usize,
    ) -> Self {
        let (alpha, variation) = (condition.alpha, estimator.variation);
        let gap = variation.estimate() - condition.threshold();
        let z = normal_quantile_upper(alpha);
        let distance_max = gap.abs() * z / (z + normal_quantile_upper(1.0 - POWER));

        let [below, above] = estimator.examples_distances(alpha);
        let examples_distance = if gap > 0.0 { below } else { above };
        let decides = |candidate_seeds: usize, baseline_seeds: usize, factor: f64| {
            let projected = variation.projected(candidate_seeds, baseline_seeds, factor);
            projected.seeds_distance(alpha).hypot(examples_distance / factor.sqrt()) < distance_max
        };

        let candidate_seeds = variation.candidate.seeds;
        let baseline_seeds = variation.baseline.map_or(0, |baseline| baseline.seeds);
        let for_candidate = (candidate_seeds + 1..=SUGGESTED_SEEDS_MAX)
            .find(|seeds| decides(*seeds, baseline_seeds, 1.0));
        let for_both = (candidate_seeds..=SUGGESTED_SEEDS_MAX)
            .find(|seeds| *seeds > baseline_seeds && decides(*seeds, *seeds, 1.0));
        let factor = (1..=GROWTH_STEPS)
            .map(|step| GROWTH.powi(step))
            .find(|factor| decides(candidate_seeds, baseline_seeds, *factor));

        Self {
            seeds: for_candidate.or(for_both).map(|seeds| seeds as u32),
            needs_baseline_seeds: for_candidate.is_none() && for_both.is_some(),
            examples: factor.map(|factor| (examples as f64 * factor).ceil() as u64),
            seeds_dominate: variation.seeds_distance(alpha) > examples_distance,
        }
    }
}
