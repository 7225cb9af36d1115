//! Merges a worker's TensorBoard scalars, MLflow points and GPU samples into one file of JSON
//! lines, which is shipped together with `$RUNYARD_METRICS`.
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
mod merger;
mod mlflow_inbox;
mod notes;
mod point;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, PoisonError};

use runyard_transport::task::blocking;

pub(crate) use latest::MergedSummary;
pub(crate) use merger::MERGED_POINTS_FILE;
pub(crate) use mlflow_inbox::{MlflowPoint, MlflowRecord};
pub(crate) use point::write_gpu_line;

use merger::MetricMerger;

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;

/// Maximum number of directory entries that the control thread lists to rule out event files.
const INLINE_ENTRIES_MAX: usize = 32;

/// The state of a worker's merge. The lock is held while files are read.
#[derive(Debug, Default)]
pub(super) struct MergedMetrics(Mutex<MergeState>);

#[derive(Debug, Default)]
enum MergeState {
    #[default]
    Unopened,
    Open(Box<MetricMerger>),
    Finished(MergedSummary),
}

/// Fast path for a worker that has ended: returns `true` if a few small reads show that it has
/// nothing to merge.
pub(crate) fn has_nothing_to_merge(paths: &AgentPaths, job: &WorkerHandle) -> bool {
    if !job.spec().merges_metrics {
        return true;
    }

    let Ok(mut state) = job.merged_metrics.0.try_lock() else { return false };
    if matches!(*state, MergeState::Unopened)
        && !job.is_adopted()
        && merger::has_no_sources(&job.folder(paths), INLINE_ENTRIES_MAX)
    {
        *state = MergeState::Finished(MergedSummary::default());
    }
    matches!(&*state, MergeState::Finished(summary) if *summary == MergedSummary::default())
}

/// Merges the points that a running worker has logged since the last call, and `gpu_lines`.
pub(crate) async fn merge_new_metrics(
    paths: &AgentPaths,
    job: &Arc<WorkerHandle>,
    gpu_lines: Vec<u8>,
) -> Result<MergedSummary, WorkerFailure> {
    merge(paths, job, gpu_lines, false).await
}

/// Returns how much of a running worker's TensorBoard files has been read. Blocks during a merge.
pub(super) fn event_bytes_read(job: &WorkerHandle) -> u64 {
    match &*job.merged_metrics.0.lock().unwrap_or_else(PoisonError::into_inner) {
        MergeState::Open(merger) => merger.event_bytes_read(),
        MergeState::Unopened | MergeState::Finished(_) => 0,
    }
}

/// Reads all sources of an ended worker to their end. Later calls return the same summary.
pub(crate) async fn merge_all_metrics(
    paths: &AgentPaths,
    job: &Arc<WorkerHandle>,
) -> Result<MergedSummary, WorkerFailure> {
    if has_nothing_to_merge(paths, job) {
        return Ok(MergedSummary::default());
    }
    merge(paths, job, Vec::new(), true).await
}

async fn merge(
    paths: &AgentPaths,
    job: &Arc<WorkerHandle>,
    gpu_lines: Vec<u8>,
    is_final: bool,
) -> Result<MergedSummary, WorkerFailure> {
    if !job.spec().merges_metrics {
        return Ok(MergedSummary::default());
    }

    let (paths, job) = (paths.clone(), job.clone());
    blocking(move || {
        let mut state = job.merged_metrics.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut merger = match &mut *state {
            MergeState::Finished(summary) => return Ok(summary.clone()),
            state => match std::mem::take(state) {
                MergeState::Open(merger) => merger,
                _ => Box::new(open(&paths, &job)?),
            },
        };

        if is_final {
            let summary = merger.finish();
            *state = MergeState::Finished(summary.clone());
            return Ok(summary);
        }
        let summary = merger.poll(&gpu_lines);
        *state = MergeState::Open(merger);
        Ok(summary)
    })
    .await?
}

fn open(paths: &AgentPaths, job: &WorkerHandle) -> Result<MetricMerger, WorkerFailure> {
    let started = job.shim(paths).and_then(|shim| shim.map(|shim| shim.started_ms()).transpose());
    let started = started.map_err(|error| WorkerFailure::with_cause_chain(&error))?;
    // Without a start, no event file is the stage's own.
    let started_ms = started.flatten().unwrap_or(u64::MAX);
    MetricMerger::open(&job.folder(paths), started_ms, job.spec().rung_rule.as_ref())
        .map_err(|error| WorkerFailure::with_cause_chain(&error))
}
