//! A gate's metrics on labelled traffic, and the test for a fall from their values at promotion.
//!
//! A *look* is one test of the newest rows. docs/design/traffic.md describes the method.

mod answers;
mod classes;
mod promoted;
#[cfg(test)]
mod tests;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::answers::{LabelledAnswer, LiveRows, is_confidence};
pub use self::classes::UnexpectedLabels;
pub use self::promoted::{PromotedMetric, promoted_metrics};
use super::default_method::default_estimator;
use super::estimator::Estimator;
use super::format;
use super::sample::{ConditionSample, SampleError};
use super::selection::{Scores, select_examples};
use super::spec::{Goal, Stat};
use crate::results::Table;

/// The two-sided confidence level of the intervals that are shown, as for a gate's default `alpha`.
pub const LIVE_LEVEL: f64 = 0.9;
/// The most labelled rows that a look tests.
pub const TESTED_ROWS_MAX: usize = WINDOWS[WINDOWS.len() - 1];

/// The numbers of newest rows that a look tests. Few show a large fall early, and many a small one.
const WINDOWS: [usize; 7] = [250, 500, 1000, 2000, 4000, 8000, 16_000];
/// The intervals are too rough for an alarm's tiny error rates with fewer rows than this.
const TESTED_ROWS_MIN: usize = 100;
/// The number of newest rows behind the value that is shown unless the metric has fallen.
const SHOWN_ROWS: usize = 2000;

/// A metric's value, with its interval at [`LIVE_LEVEL`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LiveEstimate {
    pub value: f64,
    pub low: Option<f64>,
    pub high: Option<f64>,
    pub examples: u64,
}

/// What a look found for one metric.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricLook {
    /// The value on the newest rows, or why there is none.
    pub recent: Result<LiveEstimate, String>,
    /// A sentence about the fall, if the metric has fallen.
    pub fall: Option<String>,
}

/// Returns the share of a false-alarm rate that the look with this number, from 1, may spend. The
/// shares of all looks add up to 1.
pub fn share_of_look(look: u64) -> f64 {
    let look = look.max(1) as f64;
    let (root, next_root) = (look.sqrt(), (look + 1.0).sqrt());
    // 1/√k − 1/√(k+1), in a form that stays exact for a large k.
    1.0 / (root * next_root * (root + next_root))
}

/// Tests each metric on the newest of `rows`. `false_alarm_rate` is that of [`promoted_metrics`], which
/// has spent half of it.
pub fn look_for_falls(
    metrics: &[PromotedMetric],
    rows: &LiveRows,
    false_alarm_rate: f64,
    look: u64,
) -> Vec<MetricLook> {
    let mut windows: Vec<usize> = WINDOWS.iter().map(|size| rows.len.min(*size)).collect();
    windows.dedup();
    windows.retain(|size| *size >= TESTED_ROWS_MIN);

    let tested_metrics = metrics.iter().filter(|metric| metric.limit.is_ok()).count();
    let tests = (tested_metrics * windows.len()).max(1);
    let tail = false_alarm_rate / 2.0 * share_of_look(look) / tests as f64;

    let look_at = |metric: &PromotedMetric| {
        let fallen = windows.iter().find_map(|size| {
            let limit = *metric.limit.as_ref().ok()?;
            let measured = rows.measure(metric, *size).ok()?;
            let best = measured.bound(metric.goal == Goal::Max, tail);
            let has_fallen = if metric.goal == Goal::Max { best < limit } else { best > limit };
            has_fallen.then(|| measured.estimate())
        });
        MetricLook {
            recent: fallen.map_or_else(|| rows.estimate(metric, SHOWN_ROWS), Ok),
            fall: fallen.map(|estimate| describe_fall(metric, estimate)),
        }
    };
    metrics.iter().map(look_at).collect()
}

fn describe_fall(metric: &PromotedMetric, recent: LiveEstimate) -> String {
    let show = |value| format::value(value, metric.is_share);
    format!(
        "`{}` was {} on the newest {} labelled rows, against {} at promotion with a margin of {}",
        metric.name,
        show(recent.value),
        recent.examples,
        metric.at_promotion.map(|estimate| show(estimate.value)).unwrap_or_default(),
        format::magnitude(metric.margin, metric.is_share)
    )
}

/// A metric of some examples, by the gate's default method.
struct Measurement {
    estimator: Estimator,
    examples: u64,
    is_share: bool,
    is_weighted: bool,
}

impl Measurement {
    fn of(
        table: &Table,
        (metric, stat, goal): (&str, Stat, Goal),
        examples: Range<usize>,
    ) -> Result<Self, SampleError> {
        let without_role =
            |reason: String| reason.trim_start_matches("in the model's results: ").to_owned();
        let scores = Scores::of(table, metric, "model")
            .map_err(|reason| SampleError::Unsuitable(without_role(reason)))?;
        let examples: Vec<usize> = examples.collect();
        let (baseline, has_negative_bound) = (None, false);
        let selection =
            select_examples(&scores, baseline, &examples, goal == Goal::Min, has_negative_bound)
                .map_err(SampleError::Unsuitable)?;

        let clusters = table.cluster_numbers();
        let sample = ConditionSample::of(&scores, baseline, clusters.as_deref(), &selection)?;
        let estimator = default_estimator(stat, &sample);
        if !estimator.estimate().is_finite() {
            return Err(SampleError::Unsuitable(format!("`{metric}` is NaN or infinite")));
        }

        Ok(Self {
            estimator,
            examples: sample.n() as u64,
            is_share: sample.is_share(stat),
            is_weighted: sample.weights.is_some(),
        })
    }

    fn estimate(&self) -> LiveEstimate {
        let interval = self.estimator.interval((1.0 - LIVE_LEVEL) / 2.0);
        let finite = |number: f64| number.is_finite().then_some(number);
        LiveEstimate {
            value: self.estimator.estimate(),
            low: finite(interval.low),
            high: finite(interval.high),
            examples: self.examples,
        }
    }

    /// Returns the upper or lower confidence bound, which the true value passes with probability `tail`.
    fn bound(&self, is_upper: bool, tail: f64) -> f64 {
        let interval = match self.estimator {
            // The normal approximation is poor this far out in the tail.
            Estimator::Wilson { successes, n } => {
                Estimator::ClopperPearson { successes, n }.interval(tail)
            }
            _ => self.estimator.interval(tail),
        };
        if is_upper { interval.high } else { interval.low }
    }
}
