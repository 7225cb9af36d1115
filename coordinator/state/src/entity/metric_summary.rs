//! What a task's metrics amounted to at a checkpoint, and the summary of a trial's objective.
//!
//! A trial's *objective* is the metric by which its sweep ranks it.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_pipeline_model::Goal;
use runyard_types::encode;
use serde::{Deserialize, Serialize};

use super::Task;
use crate::compact_types::is_default;

/// A task's metrics up to a checkpoint, including those that its attempt inherited. An attempt that
/// resumes from the checkpoint continues from them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MetricSummary {
    pub last_values: BTreeMap<String, f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objective: Option<ObjectiveSummary>,
}

/// Compares the encodings, so that a summary with NaN equals itself.
impl PartialEq for MetricSummary {
    fn eq(&self, other: &Self) -> bool {
        encode(self) == encode(other)
    }
}

impl Eq for MetricSummary {}

impl Task {
    /// Returns the summary for a checkpoint of the attempt `number` that arrives without one: the
    /// attempt's result if it has ended, and otherwise what it inherited.
    pub(crate) fn known_metrics(&self, number: u32) -> Option<Arc<MetricSummary>> {
        let attempt = self.attempt(number)?;
        if attempt.outcome.is_none() {
            return attempt.checkpoints.as_ref()?.inherited_metrics.clone();
        }

        let last_values = self.result.metrics.clone();
        let objective = self.result.objective.as_deref().cloned();
        (!last_values.is_empty()).then(|| Arc::new(MetricSummary { last_values, objective }))
    }

    /// Adds the result of the last attempt to the summary of its newest checkpoint. A script may
    /// evaluate a checkpoint long after it has saved it, and does not do so again after a resume.
    pub(crate) fn add_result_to_newest_checkpoint(&mut self) {
        let progress = self.attempts.last_mut().and_then(|attempt| attempt.checkpoints.as_mut());
        let newest = progress
            .and_then(|progress| progress.saved.iter_mut().rfind(|saved| saved.is_complete));
        let Some(checkpoint) = newest.filter(|_| !self.result.metrics.is_empty()) else { return };
        let summary = Arc::make_mut(checkpoint.metrics.get_or_insert_default());
        summary.last_values.clone_from(&self.result.metrics);

        // Further reports are lost work, which must neither count twice nor be the best value.
        let reports = summary.objective.as_ref().map_or(0, |objective| objective.reports);
        if let Some(objective) = self.result.objective.as_deref()
            && objective.reports <= reports.saturating_add(1)
        {
            summary.objective = Some(objective.clone());
        }
    }
}

/// The curve of a trial's objective over all attempts. It depends on none of the sweep's settings
/// but the metric's name, because another sweep may restore it from the cache.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ObjectiveSummary {
    pub metric: String,
    /// The TensorBoard directories, MLflow runs or W&B runs that reported the metric, the latest
    /// last. A curve from `$RUNYARD_METRICS` is one run.
    pub runs: Vec<ObjectiveRun>,
    /// Whether there were more than [`Self::RUNS_MAX`] runs, so that the earliest are missing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_omitted_runs: bool,
    /// How often the metric was reported.
    pub reports: u64,
    /// The step of the last report.
    pub last_step: i64,
}

impl ObjectiveSummary {
    /// Maximum number of runs in a summary.
    pub const RUNS_MAX: usize = 256;
}

/// The values of the objective in one run, such as a fold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ObjectiveRun {
    /// A checksum of the run's ID; 0 for a source without runs.
    pub id: u32,
    pub last: f64,
    /// The extremes of the finite values, without placeholders.
    pub min: Option<f64>,
    pub max: Option<f64>,
    pub first_step: i64,
    pub last_step: i64,
    /// Whether the script had ended the run as successful.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_finished: bool,
    /// A checksum of a TensorBoard directory's path without timestamps; 0 for any other run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub family: u32,
}

impl ObjectiveRun {
    /// Returns the run's best value, or its last if it has no other.
    pub fn best(&self, goal: Goal) -> f64 {
        match goal {
            Goal::Min => self.min,
            Goal::Max => self.max,
        }
        .unwrap_or(self.last)
    }
}
