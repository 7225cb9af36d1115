//! Reads a worker's `$RUNYARD_METRICS`, and merges its TensorBoard, MLflow and W&B points and its GPU
//! samples into a second file of JSON lines. The two are shipped together.
//!
//! Every source is a file that is read from a saved offset, so the next agent process continues
//! without losing or repeating a point.

mod discovery;
mod duplicates;
mod event_files;
mod event_records;
mod event_scalars;
#[cfg(test)]
mod fixtures;
mod latest;
mod merged_objective;
mod merger;
mod mlflow_inbox;
mod notes;
mod objective;
mod point;
mod rungs;
mod stage_file;
#[cfg(test)]
mod tests;
mod thinning;
mod wandb_config;
mod wandb_records;
mod wandb_rows;

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use runyard_proto::agent::{WorkerReport, WorkerSpec};

pub(crate) use discovery::is_event_file;
pub(crate) use latest::MergedSummary;
pub(crate) use merger::{MERGED_POINTS_FILE, MetricMerger};
pub(crate) use mlflow_inbox::{MlflowPoint, MlflowRecord};
pub(crate) use point::write_gpu_line;
pub(crate) use stage_file::{MetricsTracker, read_metrics_chunk};
pub(crate) use thinning::{SERIES_FULL_BYTES, SeriesThinner};

use crate::fault::WorkerFailure;

/// Maximum number of directory entries that the control thread lists to rule out event files.
const INLINE_ENTRIES_MAX: usize = 32;

/// The state of a worker's merge. The lock is held while files are read.
#[derive(Debug, Default)]
pub(crate) struct MergedMetrics(Mutex<MergeState>);

#[derive(Debug, Default)]
enum MergeState {
    #[default]
    Unopened,
    Open(Box<MetricMerger>),
    Finished(Box<MergedSummary>),
}

impl MergedMetrics {
    /// Finishes the merge of an ended worker if a few small reads show that it has no sources.
    /// Returns whether the merge is finished and empty. Does not wait for a merge in progress.
    /// `is_adopted` means that an earlier agent process started the worker.
    pub(crate) fn finish_if_empty(
        &self,
        worker_dir: &Path,
        spec: &WorkerSpec,
        is_adopted: bool,
    ) -> bool {
        let Ok(mut state) = self.0.try_lock() else { return false };
        if matches!(*state, MergeState::Unopened)
            && !is_adopted
            && merger::has_no_sources(worker_dir, spec, INLINE_ENTRIES_MAX)
        {
            *state = MergeState::Finished(Box::default());
        }
        matches!(&*state, MergeState::Finished(summary) if **summary == MergedSummary::default())
    }

    /// Returns how much of a running worker's event files has been read. Blocks during a merge.
    pub(crate) fn event_bytes_read(&self) -> u64 {
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            MergeState::Open(merger) => merger.event_bytes_read(),
            MergeState::Unopened | MergeState::Finished(_) => 0,
        }
    }

    /// Returns a report with the metrics of all that a running worker has logged by now, or `None`
    /// if it has ended. `open` creates the merger on first use. Blocks.
    pub(crate) fn current_metrics(
        &self,
        open: impl FnOnce() -> Result<MetricMerger, WorkerFailure>,
    ) -> Result<Option<WorkerReport>, WorkerFailure> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*state, MergeState::Unopened) {
            *state = MergeState::Open(Box::new(open()?));
        }
        Ok(match &mut *state {
            MergeState::Open(merger) => Some(merger.current_metrics()),
            MergeState::Unopened | MergeState::Finished(_) => None,
        })
    }

    /// Merges the new points and `gpu_lines`, or with `is_final`, all remaining points. `open`
    /// creates the merger on first use. Blocks.
    pub(crate) fn merge(
        &self,
        gpu_lines: &[u8],
        is_final: bool,
        open: impl FnOnce() -> Result<MetricMerger, WorkerFailure>,
    ) -> Result<MergedSummary, WorkerFailure> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut merger = match &mut *state {
            MergeState::Finished(summary) => return Ok(MergedSummary::clone(summary)),
            state => match std::mem::take(state) {
                MergeState::Open(merger) => merger,
                _ => Box::new(open()?),
            },
        };

        if is_final {
            let summary = merger.finish();
            *state = MergeState::Finished(Box::new(summary.clone()));
            return Ok(summary);
        }
        let summary = merger.poll(gpu_lines);
        *state = MergeState::Open(merger);
        Ok(summary)
    }
}
