//! Explains the failure of a Python program whose pipe's reader has exited. Python ignores SIGPIPE, so
//! it ends with an exception and an ordinary exit code, and not with 141.

use runyard_proto::agent::{WorkerReport, WorkerSpec};

use super::search_log_tail;
use crate::state_dir::AgentPaths;
use crate::worker::WorkerHandle;
use crate::worker::outcome::EARLY_READER_ADVICE;

/// How many lines at the end of the log may have the exception.
const LINES_MAX: usize = 3;

/// Returns whether [`explain`] may find something. Python exits with 1 after an exception, and with
/// 120 if its last flush fails.
pub(in crate::worker) fn is_possible(spec: &WorkerSpec, report: &WorkerReport) -> bool {
    let code = report.exit.as_ref().and_then(|exit| exit.code);
    matches!(code, Some(1 | 120)) && spec.command.replace("||", "").contains('|')
}

/// Returns `reason`, with advice if the log of a command with a pipe ends in a `BrokenPipeError`.
pub(in crate::worker) async fn explain(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    report: &WorkerReport,
    reason: String,
) -> String {
    if !is_possible(&worker.spec(), report) {
        return reason;
    }

    let found = search_log_tail(paths, worker, report.log_end, |lines| {
        let mut last_lines = lines.iter().rev().take(LINES_MAX);
        last_lines.any(|line| line.text.starts_with("BrokenPipeError")).then_some(())
    });
    match found.await {
        Some(()) => format!("{reason} (BrokenPipeError): {EARLY_READER_ADVICE}"),
        None => reason,
    }
}
