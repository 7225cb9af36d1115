//! A gate's metrics on labelled traffic, and the test for a fall from their values at promotion.
//!
//! A *look* is one test of the newest rows. docs/design/traffic.md describes the method.

mod answers;
mod classes;
mod comparison;
mod promoted;
mod sampling;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::answers::{LabelledAnswer, LiveRows, is_confidence};
pub use self::classes::UnexpectedLabels;
use self::comparison::Comparison;
pub use self::promoted::{PromotedMetric, promoted_metrics};
pub use self::sampling::LiveSample;
use super::default_method::default_estimator;
use super::estimator::Estimator;
use super::format;
use super::sample::{ConditionSample, SampleError};
use super::selection::{Scores, select_examples};
use super::spec::{Goal, Stat};
use crate::results::Table;

/// The two-sided confidence level of the intervals that are shown, as for a gate's default `alpha`.
pub const LIVE_LEVEL: f64 = 0.9;
/// Maximum number of labelled rows that a look tests without sampling.
pub const TESTED_ROWS_MAX: usize = 16_000;

/// The smallest window of newest rows. Small windows detect large falls early; large ones detect
/// small falls.
const WINDOW_MIN: usize = 250;
/// Minimum number of newest rows behind the displayed value, unless the metric has fallen.
const SHOWN_ROWS: usize = 2000;
/// The displayed window grows until this many rows are outside the most common class.
const SHOWN_MINORITY_ROWS: usize = 500;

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

/// What a look found for one metric, across a deployment's models.
#[derive(Debug, Clone, PartialEq)]
pub struct DeploymentLook {
    pub metric: MetricLook,
    /// The indexes of the models that have fallen: the serving one alone, or replaced ones.
    pub fallen_models: Vec<usize>,
    /// A sentence with the value at the gate's class shares, if that is far from the one shown.
    pub note: Option<String>,
}

/// Returns the share of a false-alarm rate that the look with this number, from 1, may spend. The
/// shares of all looks add up to 1.
pub fn share_of_look(look: u64) -> f64 {
    let look = look.max(1) as f64;
    let (root, next_root) = (look.sqrt(), (look + 1.0).sqrt());
    // 1/√k − 1/√(k+1), in a form that stays exact for a large k.
    1.0 / (root * next_root * (root + next_root))
}

/// Like [`look_at_deployment`], for the rows of one model.
pub fn look_for_falls(
    metrics: &[PromotedMetric],
    rows: &LiveRows,
    false_alarm_rate: f64,
    look: u64,
) -> Vec<MetricLook> {
    let looks = look_at_deployment(&[metrics], rows, false_alarm_rate, look);
    looks.into_iter().map(|look| look.metric).collect()
}

/// Tests each metric of the first of `models`, which serves: on its own newest rows, and then on those
/// of all the others. `look` counts the deployment's looks, which share `false_alarm_rate`.
pub fn look_at_deployment(
    models: &[&[PromotedMetric]],
    rows: &LiveRows,
    false_alarm_rate: f64,
    look: u64,
) -> Vec<DeploymentLook> {
    let metrics = models.first().copied().unwrap_or_default();
    let is_judged = |model: usize| models.get(model).is_some_and(|it| !it.is_empty());
    let serving = rows.of_models(|model| model == 0);
    let replaced = rows.of_models(|model| model > 0 && is_judged(model));
    let mut windows = rows.windows(&serving, WINDOW_MIN);
    windows.extend(rows.windows(&replaced, WINDOW_MIN));

    let tested_metrics = metrics.iter().filter(|metric| metric.limit.is_ok()).count();
    let rate = false_alarm_rate / (tested_metrics * windows.len()).max(1) as f64;

    let look_at = |metric: &PromotedMetric| {
        let by_model = models.iter().enumerate().filter_map(|(model, metrics)| {
            let same =
                metrics.iter().find(|it| it.name == metric.name && it.goal == metric.goal)?;
            metric.limit.is_ok().then_some((model, same))
        });
        let by_model: BTreeMap<usize, &PromotedMetric> = by_model.collect();

        let fall = (windows.iter())
            .filter_map(|window| Comparison::of(rows, window, &by_model))
            .find(|comparison| comparison.has_fallen(rate, share_of_look(look)));
        match fall {
            Some(fall) => report_fall(metric, rows, &fall),
            None => report_recent(metric, rows, &serving),
        }
    };
    metrics.iter().map(look_at).collect()
}

fn report_fall(metric: &PromotedMetric, rows: &LiveRows, fall: &Comparison<'_>) -> DeploymentLook {
    let examples = fall.examples();
    let recent = rows.estimate_on(metric, &examples);

    let show = |value| format::value(value, metric.is_share);
    let compared = show(fall.mean(|part| part.measured.estimator.estimate()));
    let is_adjusted =
        metric.classes.len() > 1 && recent.as_ref().is_ok_and(|it| show(it.value) != compared);
    let sentence = format!(
        "`{}` was {compared} on the newest {:.0} labelled rows, against {} at promotion with a margin \
         of {}{}",
        metric.name,
        examples.iter().map(|example| rows.origins[*example].weight).sum::<f64>(),
        show(fall.mean(|part| part.metric.at_promotion.map_or(f64::NAN, |it| it.value))),
        format::magnitude(fall.mean(|part| part.metric.margin), metric.is_share),
        if is_adjusted { ", both at the class shares of the gate's test" } else { "" }
    );
    DeploymentLook {
        metric: MetricLook { recent, fall: Some(sentence) },
        fallen_models: fall.models_beyond_margin(),
        note: None,
    }
}

/// Shows the `serving` model's own rows if they are enough, or if only they give a value.
fn report_recent(metric: &PromotedMetric, rows: &LiveRows, serving: &[usize]) -> DeploymentLook {
    let all = rows.of_models(|_| true);
    let mut windows = [rows.windows(serving, SHOWN_ROWS), rows.windows(&all, SHOWN_ROWS)].concat();
    windows.retain(|window| window.len() >= SHOWN_ROWS);
    let mut shown = (windows.into_iter())
        .find(|it| metric.classes.len() < 2 || rows.minority_rows(it) >= SHOWN_MINORITY_ROWS)
        .unwrap_or(all.as_slice());
    let mut recent = rows.estimate_on(metric, shown);
    if recent.is_err()
        && serving.len() < all.len()
        && let Ok(own) = rows.estimate_on(metric, serving)
    {
        (shown, recent) = (serving, Ok(own));
    }

    let note = recent.as_ref().ok().and_then(|recent| {
        let compared = rows.measure_at_gate_shares(metric, shown)?.estimator.estimate();
        (compared < recent.low? || compared > recent.high?).then(|| {
            format!(
                "the classes have other shares than in the gate's test; at the test's shares it is {}, \
                 and alarms go by that value",
                format::value(compared, metric.is_share)
            )
        })
    });
    DeploymentLook { metric: MetricLook { recent, fall: None }, fallen_models: Vec::new(), note }
}

/// A metric of some examples, by the gate's default method.
struct Measurement {
    estimator: Estimator,
    /// The number of examples, including rows of traffic that were not sampled.
    examples: u64,
    is_share: bool,
    is_weighted: bool,
}

impl Measurement {
    fn of(
        table: &Table,
        (metric, stat, goal): (&str, Stat, Goal),
        examples: &[usize],
        weight_of: impl Fn(usize) -> f64,
    ) -> Result<Self, SampleError> {
        let scores = Scores::of_one_model(table, metric).map_err(SampleError::Unsuitable)?;
        let (baseline, has_negative_bound) = (None, false);
        let selection =
            select_examples(&scores, baseline, examples, goal == Goal::Min, has_negative_bound)
                .map_err(SampleError::Unsuitable)?;

        let weights: Vec<f64> = selection.examples.iter().copied().map(weight_of).collect();
        let total_weight: f64 = weights.iter().sum();
        let are_unequal = weights.iter().any(|weight| *weight != weights[0]);
        let (clusters, weights) = (table.clusters.as_deref(), are_unequal.then_some(weights));
        let sample =
            ConditionSample::with_weights(&scores, baseline, clusters, &selection, weights)?;
        let estimator = default_estimator(stat, &sample);
        if !estimator.estimate().is_finite() {
            return Err(SampleError::Unsuitable(format!("`{metric}` is NaN or infinite")));
        }

        Ok(Self {
            estimator,
            examples: if table.weights.is_some() {
                sample.n() as u64
            } else {
                total_weight.round() as u64
            },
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

    /// Returns the distance to the upper or lower confidence bound, which the true value passes with
    /// probability `tail`.
    fn error(&self, is_upper: bool, tail: f64) -> f64 {
        let interval = match self.estimator {
            // The normal approximation is poor this far out in the tail.
            Estimator::Wilson { successes, n } => {
                Estimator::ClopperPearson { successes, n }.interval(tail)
            }
            _ => self.estimator.interval(tail),
        };
        let bound = if is_upper { interval.high } else { interval.low };
        (bound - self.estimator.estimate()).abs()
    }
}
