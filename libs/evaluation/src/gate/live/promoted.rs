//! Lists a gate's metrics, with what the promoted model scored and how far each may fall.

use runyard_types::SetMetric;
use serde::{Deserialize, Serialize};

use super::classes::tested_classes;
use super::{LiveEstimate, Measurement};
use crate::gate::sample::SampleError;
use crate::gate::spec::{CheckSpec, GateSpec, Goal, OnFail, Stat};
use crate::results::{MetricData, Origin, Results, Table};
use crate::stats::normal_cdf;

/// The margin of a share for which neither `watch` nor the gate has one.
const SHARE_MARGIN_DEFAULT: f64 = 0.02;
/// The margin of any other such metric, as a share of its value at promotion.
const RELATIVE_MARGIN_DEFAULT: f64 = 0.05;
/// The largest z-score for which the gate's sampling error is computed.
const Z_SCORE_MAX: u8 = 6;

/// The names of the metrics that labels and answers give for each example, with the column that each
/// stands for.
const DERIVED_METRICS: [(&str, &str); 8] = [
    ("accuracy", "correct"),
    ("correct", "correct"),
    ("mae", "absolute_error"),
    ("absolute_error", "absolute_error"),
    ("mse", "squared_error"),
    ("squared_error", "squared_error"),
    ("brier", "brier"),
    ("log_loss", "log_loss"),
];

const ROWS_REMEDY: &str =
    "let the evaluation write a row with `y_true` and `y_pred` for each example";

/// One metric of the gate that promoted a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PromotedMetric {
    /// Such as `accuracy` or `absolute_error p95`.
    pub name: String,
    pub(super) metric: String,
    pub(super) stat: Stat,
    /// The sorted classes of the gate's test. Empty unless the metric judges a choice among a few.
    pub(super) classes: Vec<String>,
    /// The share of each of `classes` in the gate's test.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) class_shares: Vec<f64>,
    /// By how much the gate's test may have overrated the model, at the z-scores 1, 2 and so on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) gate_errors: Vec<f64>,
    /// The gate's sampling error that `limit` includes. A look replaces it with one at its own level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) error_in_limit: Option<f64>,
    pub goal: Goal,
    pub is_share: bool,
    /// The value on all of the gate's examples.
    pub at_promotion: Option<LiveEstimate>,
    /// The accepted fall, in the metric's unit.
    pub margin: f64,
    /// The worst true value that is not a fall, or why the metric raises no alarm.
    pub limit: Result<f64, String>,
    /// Why labels and answers cannot give the metric, with the remedy.
    pub unavailable_reason: Option<String>,
}

impl PromotedMetric {
    /// Returns by how much `value` is worse than the value at promotion, beyond the margin.
    pub(super) fn shortfall(&self, value: f64) -> Option<f64> {
        let excess = value - *self.limit.as_ref().ok()?;
        let beyond_limit = if self.goal == Goal::Max { -excess } else { excess };
        Some(beyond_limit + self.error_in_limit.unwrap_or(0.0))
    }

    /// Returns by how much the gate's test may have overrated the model, at the z-score `z`.
    pub(super) fn gate_error(&self, z: f64) -> f64 {
        let z = z.max(1.0);
        match self.gate_errors.get(z as usize - 1..) {
            Some([below, above, ..]) => below + (above - below) * z.fract(),
            _ => {
                self.gate_errors.last().map_or(0.0, |last| last * z / self.gate_errors.len() as f64)
            }
        }
    }
}

/// Lists the metrics of the gate `spec`, each once. `results` are those with which the model was
/// promoted, and `margin` replaces the gate's. The limits allow for the sampling errors of the results,
/// at half of `false_alarm_rate`.
pub fn promoted_metrics(
    spec: &GateSpec,
    results: &Results,
    margin: Option<f64>,
    false_alarm_rate: f64,
) -> Vec<PromotedMetric> {
    let mut groups: Vec<Vec<&CheckSpec>> = Vec::new();
    for check in &spec.checks {
        let is_same = |first: &CheckSpec| first.metric == check.metric && first.stat == check.stat;
        match groups.iter_mut().find(|group| is_same(group[0])) {
            Some(group) => group.push(check),
            None => groups.push(vec![check]),
        }
    }

    let tail = false_alarm_rate / 2.0 / groups.len().max(1) as f64;
    groups.iter().map(|checks| promoted_metric(checks, results, margin, tail)).collect()
}

/// `checks` are those of one metric and statistic.
fn promoted_metric(
    checks: &[&CheckSpec],
    results: &Results,
    margin: Option<f64>,
    tail: f64,
) -> PromotedMetric {
    let CheckSpec { metric: name, stat, goal, .. } = checks[0];
    let mut metric = PromotedMetric {
        name: match stat {
            Stat::Mean if name == "correct" => "accuracy".to_owned(),
            Stat::Mean => name.clone(),
            _ => format!("{name} {stat}"),
        },
        classes: Vec::new(),
        class_shares: Vec::new(),
        gate_errors: Vec::new(),
        error_in_limit: None,
        metric: name.clone(),
        stat: *stat,
        goal: *goal,
        is_share: false,
        at_promotion: None,
        margin: 0.0,
        limit: Err(String::new()),
        unavailable_reason: None,
    };

    let table = match results.data_for(name) {
        MetricData::Rows(table) => table,
        MetricData::Flat(flat) => {
            let estimate = |value| LiveEstimate { value, low: None, high: None, examples: 0 };
            metric.at_promotion = flat.values.get(name).copied().map(estimate);
            let reason = format!("the gate had only a total for `{name}`; {ROWS_REMEDY}");
            return PromotedMetric { unavailable_reason: Some(reason), ..metric };
        }
    };
    let examples = Vec::from_iter(0..table.len());
    let weight_of = |example: usize| table.weights.as_ref().map_or(1.0, |it| it[example]);
    let measured = match Measurement::of(table, (name, *stat, *goal), &examples, weight_of) {
        Ok(measured) => measured,
        Err(SampleError::TooFew(reason) | SampleError::Unsuitable(reason)) => {
            let reason = format!("the gate could not test `{name}`: {reason}");
            return PromotedMetric { unavailable_reason: Some(reason), ..metric };
        }
    };

    let estimate = measured.estimate();
    metric.is_share = measured.is_share;
    metric.at_promotion = Some(estimate);
    metric.margin =
        margin.or_else(|| gate_margin(checks, estimate.value)).unwrap_or(if measured.is_share {
            SHARE_MARGIN_DEFAULT
        } else {
            RELATIVE_MARGIN_DEFAULT * estimate.value.abs()
        });
    metric.unavailable_reason = unavailable_reason(table, name, &measured);
    if metric.unavailable_reason.is_none() {
        (metric.classes, metric.class_shares) = tested_classes(table, name);
        metric.gate_errors = (1..=Z_SCORE_MAX)
            .map(|z| measured.error(*goal == Goal::Min, normal_cdf(-f64::from(z))))
            .take_while(|error| error.is_finite())
            .collect();
        let error = measured.error(*goal == Goal::Min, tail);
        metric.limit = limit(checks, &measured, metric.margin + error);
        metric.error_in_limit = metric.limit.is_ok().then_some(error);
    }
    metric
}

/// Returns the margin of a check, preferring one without slices. A margin of 0 asks for a better model,
/// and says nothing about a fall. A relative margin is a share of the value `at_promotion`.
fn gate_margin(checks: &[&CheckSpec], at_promotion: f64) -> Option<f64> {
    let with_margin = checks.iter().filter(|check| check.margin.is_some_and(|margin| margin > 0.0));
    let check = with_margin.min_by_key(|check| check.by.is_some())?;
    Some(check.margin? * if check.is_relative { at_promotion.abs() } else { 1.0 })
}

fn limit(checks: &[&CheckSpec], measured: &Measurement, allowance: f64) -> Result<f64, String> {
    if checks.iter().all(|check| check.on_fail == OnFail::Warn) {
        return Err("it raises no alarm, because its check has `on-fail: warn`".to_owned());
    }

    let is_loss = checks[0].goal == Goal::Min;
    let limit = measured.estimator.estimate() + if is_loss { allowance } else { -allowance };
    limit.is_finite().then_some(limit).ok_or_else(|| {
        let examples = measured.examples;
        format!("it raises no alarm, because the gate's {examples} examples give it no bound; add examples")
    })
}

fn unavailable_reason(table: &Table, name: &str, measured: &Measurement) -> Option<String> {
    if table.grouped_metric(name).is_some() {
        return Some(format!("only the evaluation's own tool can compute `{name}`"));
    }

    if measured.is_weighted {
        return Some(format!(
            "the gate weighted its examples for `{name}`, and requests have no weights; remove the \
             `weight` column from the results"
        ));
    }

    if SetMetric::ratio_columns(name).is_some() {
        return Some(format!(
            "`{name}` needs the evaluation's columns, which labels and answers do not give; add a \
             check of a metric that they give, such as `accuracy`, `f1` or `rmse`"
        ));
    }

    let column = table.metric(name).filter(|metric| metric.origin == Origin::Column)?;
    let derived = DERIVED_METRICS.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name));
    // A column that only repeats what the predictions give is as good as they are.
    let repeats_predictions = derived.is_some_and(|(_, derived)| {
        table.predictions().is_ok()
            && table.metric(derived).is_some_and(|metric| metric.values == column.values)
            && !table.notes.warnings.contains(&crate::results::differing_column_warning(derived))
    });
    let remedy = if derived.is_some() || SetMetric::parse(name).is_some() {
        format!("{ROWS_REMEDY}, and no such column")
    } else {
        "add a check of a metric that they give, such as `accuracy`, `f1` or `rmse`".to_owned()
    };
    (!repeats_predictions).then(|| {
        format!("`{name}` is the evaluation's own column, which labels and answers do not give; {remedy}")
    })
}
