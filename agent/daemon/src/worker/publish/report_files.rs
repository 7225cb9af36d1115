//! Reads a finished worker's metrics, output values and summary into its report.
//!
//! *Rungs* are the steps at which a sweep compares its trials for early stopping.

use std::sync::Arc;

use runyard_proto::agent::WorkerReport;
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;
use runyard_types::ByteSize;

use super::warnings::add_warning;
use crate::fault::WorkerFailure;
use crate::metrics::{MetricsTracker, SERIES_FULL_BYTES};
use crate::state_dir::AgentPaths;
use crate::worker::{WorkerHandle, metric_merge, output_values};
use crate::{stage_files, worker_layout};

/// Summaries are truncated to this many bytes.
const SUMMARY_BYTES_MAX: u64 = 64 << 10;

/// Reads the stage's metrics, output values and summary into `report`.
pub(super) async fn read_stage_files(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    report: &mut WorkerReport,
) -> Result<(), WorkerFailure> {
    let workspace = worker.workspace(paths);
    let root = worker.folder(paths).join(worker_layout::WORKSPACE_DIR);
    let tracker = MetricsTracker::new(&worker.spec());

    let read_files = blocking(move || {
        let [metrics_bytes, summary_bytes, values_bytes] = stage_file_sizes(&workspace);
        let mut contents = WorkerReport::default();
        let mut output_error = None;

        if metrics_bytes > 0 {
            match read_all_metrics(&root, tracker) {
                Ok((metrics, bytes)) => {
                    contents.metrics = metrics.latest_values().clone();
                    contents.rungs = metrics.rungs();
                    contents.objective = metrics.objective();
                    contents.metrics_end = bytes;
                    contents.warning = metrics.skipped_lines_warning().unwrap_or_default();
                }
                Err(reason) => {
                    contents.detail = format!("failed to read $RUNYARD_METRICS: {reason}")
                }
            }
        }

        if summary_bytes > 0 {
            match read_summary(&root) {
                Ok(text) => contents.summary = text,
                Err(reason) => {
                    contents.detail = format!("failed to read $RUNYARD_SUMMARY: {reason}")
                }
            }
        }

        if values_bytes > 0 {
            let read = stage_files::read(&root, "run/output", output_values::FILE_BYTES_MAX);
            let read = read.map_err(|reason| format!("failed to read $RUNYARD_OUTPUT: {reason}"));
            match read.and_then(|bytes| output_values::read(&bytes)) {
                Ok(values) => contents.values = values,
                Err(reason) => output_error = Some(reason),
            }
        }
        (contents, output_error)
    });

    let (contents, output_error) = read_files.await?;
    report.metrics = contents.metrics;
    report.rungs = contents.rungs;
    report.objective = contents.objective;
    report.metrics_end = contents.metrics_end;
    report.values = contents.values;
    report.summary = contents.summary;
    report.detail = contents.detail;
    if !contents.warning.is_empty() {
        add_warning(report, contents.warning);
    }
    output_error.map_or(Ok(()), |reason| Err(WorkerFailure::user_failure(reason)))
}

/// Adds the stage's TensorBoard and MLflow metrics to `report`.
pub(super) async fn add_merged_metrics(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    was_stop_requested: bool,
    report: &mut WorkerReport,
) -> Result<(), WorkerFailure> {
    let merged = metric_merge::merge_all_metrics(paths, worker).await?;
    let was_killed =
        was_stop_requested || report.exit.as_ref().is_some_and(|exit| exit.signal.is_some());
    for warning in merged.add_to(report, was_killed) {
        add_warning(report, warning);
    }

    let bytes = report.metrics_end + merged.metric_bytes;
    if bytes > SERIES_FULL_BYTES {
        let limit = ByteSize(SERIES_FULL_BYTES);
        add_warning(
            report,
            format!(
                "the task's curves are thinned after {limit}; log less often to keep every point"
            ),
        );
    }
    report.metrics_end = bytes.min(SERIES_FULL_BYTES);
    Ok(())
}

/// Returns the sizes of the metrics, summary and output files. Most stages write none of them.
pub(super) fn stage_file_sizes(workspace: &Workspace) -> [u64; 3] {
    let size = |path: std::path::PathBuf| path.symlink_metadata().map_or(0, |meta| meta.len());
    [size(workspace.metrics_file()), size(workspace.summary_file()), size(workspace.output_file())]
}

fn read_all_metrics(
    root: &std::path::Path,
    mut metrics: MetricsTracker,
) -> Result<(MetricsTracker, u64), String> {
    use std::io::Read as _;
    let mut file = stage_files::open_stage_file(root, "run/metrics.jsonl")?;
    let mut bytes = 0;
    let mut buffer = vec![0; 256 << 10];
    loop {
        let len = file.read(&mut buffer).map_err(|error| error.to_string())?;
        if len == 0 {
            metrics.finish();
            return Ok((metrics, bytes));
        }
        metrics.push(&buffer[..len]);
        bytes += len as u64;
    }
}

fn read_summary(root: &std::path::Path) -> Result<String, String> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    let file = stage_files::open_stage_file(root, "run/summary.md")?;
    let size = file.metadata().map_or(0, |meta| meta.len());
    file.take(SUMMARY_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    if size > SUMMARY_BYTES_MAX {
        text.push_str(&format!("\n\n… truncated at {SUMMARY_BYTES_MAX} of {size} bytes\n"));
    }
    Ok(text)
}
