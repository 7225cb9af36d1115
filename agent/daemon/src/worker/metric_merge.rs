//! Drives the [merge](crate::metrics) of a worker's TensorBoard, MLflow and W&B points and its
//! GPU samples into one file.

use std::sync::Arc;

use runyard_transport::task::blocking;

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::metrics::MergedSummary;
use crate::state_dir::AgentPaths;

/// Fast path for a worker that has ended: returns `true` if a few small reads show that it has
/// nothing to merge.
pub(super) fn has_nothing_to_merge(paths: &AgentPaths, worker: &WorkerHandle) -> bool {
    !worker.spec().merges_metrics
        || worker.merged_metrics.finish_if_empty(
            &worker.folder(paths),
            &worker.spec(),
            worker.is_adopted(),
        )
}

/// Merges the points that a running worker has logged since the last call, and `gpu_lines`, its
/// GPU samples as lines of the metrics file.
pub(crate) async fn merge_new_metrics(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    gpu_lines: Vec<u8>,
) -> Result<MergedSummary, WorkerFailure> {
    let is_final = false;
    merge(paths, worker, gpu_lines, is_final).await
}

/// Reads all sources of an ended worker to their end. Later calls return the same summary.
pub(crate) async fn merge_all_metrics(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
) -> Result<MergedSummary, WorkerFailure> {
    if has_nothing_to_merge(paths, worker) {
        return Ok(MergedSummary::default());
    }
    let (gpu_lines, is_final) = (Vec::new(), true);
    merge(paths, worker, gpu_lines, is_final).await
}

async fn merge(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    gpu_lines: Vec<u8>,
    is_final: bool,
) -> Result<MergedSummary, WorkerFailure> {
    if !worker.spec().merges_metrics {
        return Ok(MergedSummary::default());
    }

    let (paths, worker) = (paths.clone(), worker.clone());
    blocking(move || {
        worker.merged_metrics.merge(&gpu_lines, is_final, || worker.open_merger(&paths))
    })
    .await?
}
