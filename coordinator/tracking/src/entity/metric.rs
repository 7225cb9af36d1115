//! Metric points.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// One value of a metric. The value may be NaN or infinite.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricPoint {
    pub step: i64,
    pub timestamp_ms: i64,
    pub value: f64,
}

impl MetricPoint {
    /// Returns whether this point replaces `last` as the metric's last value. MLflow compares the
    /// step, the time and the value in that order, and counts NaN as 0.
    pub fn supersedes(&self, last: &Self) -> bool {
        let rank = |point: &Self| {
            let value = if point.value.is_nan() { 0.0 } else { point.value };
            (point.step, point.timestamp_ms, value)
        };
        rank(self) > rank(last)
    }

    /// Orders by step, time and value. Only exact duplicates are equal.
    pub fn cmp_by_step(&self, other: &Self) -> Ordering {
        let by_step_and_time =
            (self.step, self.timestamp_ms).cmp(&(other.step, other.timestamp_ms));
        by_step_and_time.then_with(|| self.value.total_cmp(&other.value))
    }

    /// Orders by time, step and value, as MLflow's metric history does.
    pub fn cmp_by_time(&self, other: &Self) -> Ordering {
        self.timestamp_ms.cmp(&other.timestamp_ms).then_with(|| self.cmp_by_step(other))
    }
}

/// A point as a client logs it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LoggedMetric {
    pub key: String,
    pub point: MetricPoint,
    /// The logged model that the point describes too.
    pub model_id: Option<String>,
    pub dataset_name: Option<String>,
    pub dataset_digest: Option<String>,
}
