//! Hypothesis tests and confidence intervals. Every function is deterministic: sums run in the
//! given order, draws come from a seeded ChaCha stream, and special functions come from one
//! portable library.
//!
//! A `tail` argument is the probability outside the interval at *each* end. The two-sided 90%
//! interval, whose ends are the one-sided 95% bounds, has tail 0.05.

mod bootstrap;
mod cluster;
mod dependence;
mod design;
mod dist;
mod effective_share;
mod interval;
mod mean;
mod multiplicity;
mod order;
mod paired;
mod permutation;
mod power;
mod proportion;
mod score;
mod seed_spread;
mod weighted_quantile;

pub use bootstrap::{Bootstrap, BootstrapInterval, RatioOfSums, Resamples};
pub use cluster::ClusteredMean;
pub(crate) use dependence::{group_dependence, serial_dependence};
pub(crate) use design::SampleDesign;
pub(crate) use dist::normal_cdf;
pub use dist::{normal_quantile_upper, student_quantile_upper};
pub(crate) use effective_share::EffectiveShare;
pub use interval::Interval;
pub use mean::{MeanSummary, TTest};
pub use multiplicity::{benjamini_hochberg, holm};
pub use order::{quantile, quantile_interval};
pub use paired::{McNemar, PairedCounts};
pub use permutation::{SignFlip, sign_flip};
pub use power::{mcnemar_examples, mcnemar_mde, mean_mde};
pub use proportion::{clopper_pearson, wilson};
pub(crate) use score::ScoreInterval;
pub(crate) use seed_spread::{SeedSpread, SeedVariation};
pub(crate) use weighted_quantile::{Quantile, QuantileDifference};

/// Random numbers for simulations in tests.
#[cfg(test)]
pub(crate) mod test_random {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::Rng;

    pub(crate) struct Random(ChaCha8Rng);

    impl Random {
        pub(crate) fn new(seed: u64) -> Self {
            Self(super::bootstrap::seeded_rng(seed))
        }

        /// Returns a uniform value in `[0, 1)`.
        pub(crate) fn uniform(&mut self) -> f64 {
            (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
        }

        pub(crate) fn chance(&mut self, p: f64) -> bool {
            self.uniform() < p
        }

        /// Returns a standard normal value.
        pub(crate) fn normal(&mut self) -> f64 {
            let radius = (-2.0 * (1.0 - self.uniform()).ln()).sqrt();
            radius * (std::f64::consts::TAU * self.uniform()).cos()
        }
    }
}
