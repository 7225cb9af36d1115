//! Reports the error at the end of a worker's log. It tells apart failures with the same exit code,
//! and the rank that failed first from those that only lost their connection to it.
//!
//! Here a *peer* is another rank of the same attempt.

pub(super) mod broken_pipe;
mod parse;
#[cfg(test)]
mod tests;

use std::time::Duration;

use runyard_proto::agent::{LoggedError, WorkerReport, WorkerSpec};
use runyard_runtime::spool::{OutputStream, RecordBody, SpoolRecord};
use runyard_text::{SERVER_PREFIX, Sanitiser};
use runyard_transport::task::blocking;

use self::parse::LogLine;
use super::{WorkerHandle, ranks};
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;

/// How much of the end of a log is searched.
const TAIL_BYTES_MAX: usize = 256 << 10;
/// How long a worker that lost a peer holds back its result. The result stops the gang, and the
/// peer may have closed its connections without having printed its error yet.
const LOST_PEER_DELAY: Duration = Duration::from_secs(5);
/// SIGBUS, SIGKILL and SIGSEGV, which no rank gets for losing a peer. NCCL uses SIGABRT for that.
const CRASH_SIGNALS: [i32; 3] = [7, 9, 11];

/// Returns whether the stage may have more than one rank.
fn is_distributed(spec: &WorkerSpec) -> bool {
    spec.nnodes > 1 || ranks::process_count(spec) > 1
}

/// Returns whether [`add_logged_error`] searches the log of a worker that did not succeed.
pub(super) fn is_possible(
    spec: &WorkerSpec,
    was_stop_requested: bool,
    report: &WorkerReport,
) -> bool {
    // An OOM kill explains the failure better than anything in the log.
    spec.serve.is_none()
        && report.exit.as_ref().is_some_and(|exit| !exit.oom)
        && (is_distributed(spec) || !was_stop_requested)
}

/// Adds the logged error to the report of a worker that did not succeed.
pub(super) async fn add_logged_error(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    was_stop_requested: bool,
    report: &mut WorkerReport,
) {
    if !is_possible(&worker.spec(), was_stop_requested, report) {
        return;
    }
    let Some(exit) = &report.exit else { return };

    let ended_ms = exit.ended_ms;
    let signal = exit.signal.or(exit.code.map(|code| code.saturating_sub(128)));
    let has_crashed = signal.is_some_and(|signal| CRASH_SIGNALS.contains(&signal));
    let find_error = move |lines: &[LogLine]| parse::find_error(lines, ended_ms);
    let logged = search_log_tail(paths, worker, report.log_end, find_error).await;
    if !is_distributed(&worker.spec()) {
        report.logged_error = logged.and_then(from_last_frame);
        return;
    }
    report.logged_error = logged.filter(|logged| !(has_crashed && logged.is_lost_peer));

    let is_lost_peer = matches!(report.logged_error, Some(LoggedError { is_lost_peer: true, .. }));
    if is_lost_peer && !was_stop_requested && worker.spec().nnodes > 1 {
        worker.skip_optional_steps.run_until_cancelled(tokio::time::sleep(LOST_PEER_DELAY)).await;
    }
}

/// Shortens the error of a single process to its exception. The replicated state stores it for each of
/// thousands of tasks, and the log shows the rest.
fn from_last_frame(mut error: LoggedError) -> Option<LoggedError> {
    let last_frame = error.lines.iter().rposition(|line| line.starts_with("  File "))?;
    let mut from_frame = error.lines.split_off(last_frame).into_iter();
    let lines = vec![from_frame.next()?, from_frame.find(|line| !line.starts_with(' '))?];
    Some(LoggedError { lines, at_ms: error.at_ms, ..LoggedError::default() })
}

/// Applies `find` to the last lines of a worker's log. Returns `None` if they cannot be read.
async fn search_log_tail<T: Send + 'static>(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    log_end: u64,
    find: impl FnOnce(&[LogLine]) -> Option<T> + Send + 'static,
) -> Option<T> {
    let shim = worker.open_shim_dir(paths).ok()??;
    let search = blocking(move || {
        let mut reader =
            shim.output_reader().read_from(log_end.saturating_sub(TAIL_BYTES_MAX as u64));
        let records = reader.poll_final(TAIL_BYTES_MAX, Some(log_end));
        let records = records.map_err(|error| WorkerFailure::system_error_from(&error))?;
        Ok(find(&lines(&records)))
    });
    WorkerFailure::flatten(search.await).ok().flatten()
}

/// Splits records into the command's own lines, without joining parts of stdout and stderr.
fn lines(records: &[SpoolRecord]) -> Vec<LogLine> {
    let line = |bytes: &[u8], at_ms| {
        // Of a progress bar, only the last state counts.
        let last = bytes.trim_ascii_end().rsplit(|byte| *byte == b'\r').next().unwrap_or_default();
        LogLine { at_ms, text: Sanitiser::default().push(last) }
    };

    let mut lines = Vec::new();
    let mut partial_lines = [(Vec::new(), 0), (Vec::new(), 0)];
    let mut is_stderr = false;
    for record in records {
        let RecordBody::Data(data) = &record.body else { continue };
        // The shim's newline ends the line before it, because a server shares stderr with the command.
        if record.stream != OutputStream::Shim {
            is_stderr = record.stream == OutputStream::Stderr;
        }
        let (bytes, at_ms) = &mut partial_lines[usize::from(is_stderr)];
        *at_ms = record.at_ms;
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            bytes.extend_from_slice(part);
            if part.ends_with(b"\n") {
                lines.push(line(&std::mem::take(bytes), *at_ms));
            }
        }
    }

    lines.extend(partial_lines.iter().map(|(bytes, at_ms)| line(bytes, *at_ms)));
    lines.retain(|line| !line.text.is_empty() && !line.text.starts_with(SERVER_PREFIX));
    lines.sort_by_key(|line| line.at_ms);
    lines
}
