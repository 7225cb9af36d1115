//! Finds the TensorBoard files whose images or audio would be lost with a worker's directory.

use std::sync::Arc;

use runyard_blobs::RelPath;
use runyard_pipeline::output_path::OutputMatcher;
use runyard_proto::agent::WorkerSpec;

use crate::state_dir::AgentPaths;
use crate::worker::WorkerHandle;
use crate::worker::metric_merge::merge_all_metrics;

/// Returns those files of an ended worker, relative to its workspace.
pub(super) async fn find(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    has_succeeded: bool,
) -> Vec<RelPath> {
    // The worker's result warns of a failed merge.
    let mut files = merge_all_metrics(paths, worker).await.unwrap_or_default().media_files;
    if has_succeeded {
        files.retain(|file| !is_in_output(&worker.spec(), file.as_str()));
    }
    files
}

/// Returns whether a path in the workspace belongs to an output that is stored whole.
pub(super) fn is_in_output(spec: &WorkerSpec, file: &str) -> bool {
    let Some(file) = file.strip_prefix("work/") else { return false };
    let outputs = spec.outputs.iter().filter(|output| output.exclude.is_empty());
    let mut paths = outputs.filter_map(|output| RelPath::parse(&output.path).ok());
    spec.collect_outputs
        && paths.any(|path| path.is_empty() || OutputMatcher::new(path.as_str()).covers(file))
}
