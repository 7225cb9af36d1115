//! A point estimate that can compute its confidence interval at any level.

use crate::stats::{
    Bootstrap, ClusteredMean, EffectiveShare, Interval, MeanSummary, PairedCounts, Quantile,
    QuantileDifference, ScoreInterval, clopper_pearson, normal_quantile_upper, wilson,
};

/// An interval method, applied to a sample.
#[derive(Debug, Clone)]
pub(crate) enum Estimator {
    Wilson {
        successes: u64,
        n: u64,
    },
    ClopperPearson {
        successes: u64,
        n: u64,
    },
    Newcombe(PairedCounts),
    AgrestiMin(PairedCounts),
    T(MeanSummary),
    ClusteredT(ClusteredMean),
    /// An interval from inverting a score test, with the method's name for the decision record.
    Score(ScoreInterval, &'static str),
    /// A metric between `range_min` and 1, rescaled to a proportion, with the method's name.
    Share {
        share: EffectiveShare,
        range_min: f64,
        name: &'static str,
    },
    /// A quantile, with the method's name for the record.
    Quantile(Quantile, &'static str),
    QuantileDifference(QuantileDifference),
    /// A bootstrap interval. It is too narrow for small or skewed samples, so it is widened to
    /// contain the interval of `narrowest`, the default method.
    Bootstrap {
        bootstrap: Bootstrap,
        /// Whether to use the bias-corrected and accelerated (BCa) interval.
        accelerated: bool,
        narrowest: Box<Estimator>,
    },
    /// An estimate without uncertainty: the two models agree on every example.
    Exact(f64),
    /// An estimate for which the sample gives no bounds.
    Unbounded(f64),
}

impl Estimator {
    /// Returns the point estimate.
    pub(crate) fn estimate(&self) -> f64 {
        match self {
            Self::Wilson { successes, n } | Self::ClopperPearson { successes, n } => {
                *successes as f64 / *n as f64
            }
            Self::Newcombe(counts) | Self::AgrestiMin(counts) => counts.difference(),
            Self::T(summary) => summary.mean,
            Self::ClusteredT(mean) => mean.mean,
            Self::Score(score, _) => score.estimate,
            Self::Share { share, range_min, .. } => range_min + share.share * (1.0 - range_min),
            Self::Quantile(quantile, _) => quantile.estimate,
            Self::QuantileDifference(difference) => difference.estimate(),
            Self::Bootstrap { narrowest, .. } => narrowest.estimate(),
            Self::Exact(estimate) | Self::Unbounded(estimate) => *estimate,
        }
    }

    /// Returns the confidence interval with probability `tail` in each tail.
    pub(crate) fn interval(&self, tail: f64) -> Interval {
        let unbounded = Interval { low: f64::NEG_INFINITY, high: f64::INFINITY };
        match self {
            Self::Wilson { successes, n } => wilson(*successes, *n, tail),
            Self::ClopperPearson { successes, n } => clopper_pearson(*successes, *n, tail),
            Self::Newcombe(counts) => counts.newcombe(tail),
            Self::AgrestiMin(counts) => counts.agresti_min(tail),
            Self::T(summary) => summary.t_interval(tail).unwrap_or(unbounded),
            Self::ClusteredT(mean) => mean.interval(tail),
            Self::Score(score, _) => score.interval(tail),
            Self::Share { share, range_min, .. } => {
                let Interval { low, high } = share.interval(tail);
                Interval {
                    low: range_min + low * (1.0 - range_min),
                    high: range_min + high * (1.0 - range_min),
                }
            }
            Self::Quantile(quantile, _) => quantile.interval(tail),
            Self::QuantileDifference(difference) => difference.interval(tail),
            Self::Bootstrap { bootstrap, accelerated, narrowest } => {
                let resampled = if *accelerated {
                    bootstrap.interval(tail).interval
                } else {
                    bootstrap.percentile(tail)
                };
                let narrowest = narrowest.interval(tail);
                Interval {
                    low: resampled.low.min(narrowest.low),
                    high: resampled.high.max(narrowest.high),
                }
            }
            Self::Exact(estimate) => Interval { low: *estimate, high: *estimate },
            Self::Unbounded(_) => unbounded,
        }
    }

    /// Returns the method's name and version, as stored in the record.
    pub(crate) fn method_name(&self, tail: f64) -> &'static str {
        match self {
            Self::Wilson { .. } => "wilson/1",
            Self::ClopperPearson { .. } => "clopper-pearson/1",
            Self::Newcombe(_) => "newcombe-10/1",
            Self::AgrestiMin(_) => "agresti-min/1",
            Self::T(_) => "t/1",
            Self::ClusteredT(_) => "clustered/1",
            Self::Score(_, name) | Self::Share { name, .. } | Self::Quantile(_, name) => name,
            Self::QuantileDifference(_) => "paired-quantiles/1",
            Self::Bootstrap { bootstrap, accelerated, .. } => {
                if *accelerated && bootstrap.interval(tail).accelerated {
                    "bootstrap-bca/2"
                } else {
                    "bootstrap-percentile/2"
                }
            }
            Self::Exact(_) => "exact/1",
            Self::Unbounded(_) => "unbounded/1",
        }
    }

    /// Returns the standard error that the interval's width amounts to.
    pub(crate) fn se(&self, tail: f64) -> f64 {
        match self {
            Self::T(summary) => summary.se(),
            Self::ClusteredT(mean) => mean.se,
            _ => self.interval(tail).half_width() / normal_quantile_upper(tail),
        }
    }
}
