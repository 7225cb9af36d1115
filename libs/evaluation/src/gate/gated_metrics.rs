//! The candidate's value for each check, which a release keeps.
//!
//! A check's conditions may lack that value: they can cover slices, average seeds, leave out the
//! champion's error rows, or pass without a test.

use serde::{Deserialize, Serialize};

use super::figures::model_values;
use super::input::GateInput;
use super::record::DecisionRecord;
use super::sample::ConditionSample;
use super::selection::{Scores, select_examples};
use super::spec::{CheckSpec, Goal, Stat};
use crate::results::{MetricData, Results};

/// What the model to be promoted scored on the whole test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GatedMetric {
    /// The check's name.
    pub check: String,
    /// The metric's name.
    pub metric: String,
    /// The check's statistic of the metric; always finite.
    pub value: f64,
    /// Whether the value is a proportion.
    pub is_share: bool,
}

impl DecisionRecord {
    /// Returns the candidate's value for each check that has one, in the spec's order. Records
    /// without a [`DecisionRecord::champion_method`] have none.
    pub fn gated_metrics(&self) -> Vec<GatedMetric> {
        self.metrics.clone()
    }
}

pub(super) fn measure_candidate(input: &GateInput<'_>) -> Vec<GatedMetric> {
    let gated_metric = |check: &CheckSpec| {
        let value = measure(input.candidate.results.as_ref().ok()?, check)?;
        let is_share = check.is_percentage(value);
        let (check, metric) = (check.name.clone(), check.metric.clone());
        value.is_finite().then_some(GatedMetric { check, metric, value, is_share })
    };
    input.spec.checks.iter().filter_map(gated_metric).collect()
}

fn measure(results: &Results, check: &CheckSpec) -> Option<f64> {
    let table = match results.data_for(&check.metric) {
        MetricData::Rows(table) => table,
        MetricData::Flat(_) if check.stat != Stat::Mean => return None,
        MetricData::Flat(flat) => return flat.values.get(&check.metric).copied(),
    };

    let scores = Scores::of(table, &check.metric, "candidate").ok()?;
    let examples = Vec::from_iter(0..table.len());
    let (lower_is_better, has_negative_bound) = (check.goal == Goal::Min, false);
    let selection = select_examples(&scores, None, &examples, lower_is_better, has_negative_bound);
    let sample = ConditionSample::of(&scores, None, None, &selection.ok()?).ok()?;
    Some(model_values(check.stat, &sample).0)
}
