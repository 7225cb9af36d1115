//! Follows a trial's objective in the sources that the merger reads.

use std::cmp::Reverse;

use prost::Message as _;
use runyard_evaluation::metrics::sources::MetricLogger;
use runyard_proto::agent::ObjectiveRule;

use super::latest::MergedSummary;
use super::notes::{MergeFault, escape_for_message};
use super::objective::{ObjectiveTracker, combine_summaries};
use super::point::PointBatch;

const LOGGERS: [MetricLogger; 3] =
    [MetricLogger::Mlflow, MetricLogger::Wandb, MetricLogger::TensorBoard];

/// A tracker for each logger, or none if the worker is no trial.
#[derive(Debug)]
pub(super) struct MergedObjective(Vec<(MetricLogger, ObjectiveTracker)>);

impl MergedObjective {
    pub(super) fn new(rule: Option<&ObjectiveRule>) -> Self {
        let trackers = |rule| LOGGERS.map(|logger| (logger, ObjectiveTracker::new(rule, logger)));
        Self(rule.into_iter().flat_map(trackers).collect())
    }

    /// Encodes the trackers for the next agent process, which cannot replay the dropped duplicates.
    pub(super) fn save(&self) -> Vec<Vec<u8>> {
        self.0.iter().map(|(_, tracker)| tracker.encode_to_vec()).collect()
    }

    /// Continues from the output of [`Self::save`].
    pub(super) fn restore(&mut self, saved: &[Vec<u8>]) {
        for ((_, tracker), bytes) in self.0.iter_mut().zip(saved) {
            if let Ok(decoded) = ObjectiveTracker::decode(&bytes[..]) {
                *tracker = decoded;
            }
        }
    }

    pub(super) fn add_batch(&mut self, batch: &PointBatch, logger: MetricLogger) {
        let Some((_, tracker)) = self.0.iter_mut().find(|(own, _)| *own == logger) else { return };
        batch.points.iter().for_each(|point| tracker.add_point(point, logger));
        batch.finished_runs.iter().for_each(|id| tracker.finish_run(*id));
    }

    /// Adds the objective's summary, and the rungs that count reports, to `merged`.
    pub(super) fn add_to(&self, merged: &mut MergedSummary) {
        let trackers = || self.0.iter().map(|(_, tracker)| tracker);
        let mut summaries: Vec<_> = trackers().filter_map(ObjectiveTracker::summary).collect();

        // TensorBoard's latest point may be a placeholder, which its tracker has left out.
        if let [summary] = &summaries[..]
            && let Some(run) = summary.runs.last()
            && let Some(last_value) = merged.values.get_mut(&summary.metric)
            && run.family != 0
        {
            *last_value = run.last;
        }

        if let Some(directory) = trackers().find_map(|it| it.ambiguous_directory.as_ref()) {
            merged.notes.add(MergeFault::AmbiguousFold, || {
                format!(
                    "after the resume, the steps start over in the new TensorBoard directory `{}`, \
                     which counts as the rest of the interrupted run. If it is another fold, the \
                     trial's value lacks one: give each fold a fixed directory, such as `logs/fold1`",
                    escape_for_message(directory)
                )
            });
        }

        // The logger that distinguishes the most runs comes first.
        summaries.sort_by_key(|summary| Reverse(summary.runs.len()));
        merged.objective = summaries.into_iter().reduce(combine_summaries);
        let rungs = trackers().filter_map(ObjectiveTracker::rungs);
        merged.rungs = merged.rungs.take().or(rungs.max_by_key(|rungs| rungs.values.len()));
    }
}
