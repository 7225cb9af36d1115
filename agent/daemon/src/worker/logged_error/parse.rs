//! Finds the error that ended a worker among the last lines of its log.
//!
//! A *rank* is one process of a distributed job, and its *peers* are the other ranks.

use runyard_proto::agent::LoggedError;
use runyard_text::shorten;

const TRACEBACK: &str = "Traceback (most recent call last):";
/// Text after which a traceback continues the previous one.
const CHAINED: [&str; 3] = [
    "During handling of the above exception",
    "The above exception was the direct cause",
    "terminated with the following error",
];
/// Starts the line in which Runyard's own launchers name a worker's first failed rank.
const RANK_EXIT: &str = "runyard: rank ";
/// Text with which torchrun, DeepSpeed and Open MPI begin to report that a rank has ended.
const LAUNCHER_REPORT: [&str; 7] = [
    RANK_EXIT,
    "failed (exitcode: ",
    " closing signal SIG",
    " death signal, shutting down workers",
    "] Killing subprocess ",
    "Primary job  terminated normally",
    "detected that one or more processes exited",
];
/// What gloo, NCCL and the rendezvous store say when a peer is gone, in lower case.
const LOST_PEER: [&str; 10] = [
    "connection reset",
    "connection closed by",
    "connection was likely closed",
    "broken pipe",
    "remote process exited",
    "ncclremoteerror",
    "distnetworkerror",
    "collective operation timeout",
    "for recv operation to complete",
    "for send operation to complete",
];
/// Without one of these, a connection error may as well be about storage or a pipe.
const TRANSPORTS: [&str; 6] =
    ["gloo", "nccl", "c10d", "tcpstore", "torch.distributed", "torch/distributed"];
/// A traceback without a rank may be of a handled exception. It counts only if it is at most this
/// much older than the worker's end,
const AGE_MS_MAX: u64 = 60_000;
/// and if at most this many unindented lines follow its last frame.
const MESSAGE_LINES_MAX: usize = 12;
/// Lines that stand for the error if there is no traceback.
const TAIL_LINES: usize = 8;
const LINES_MAX: usize = 24;
const LINE_CHARS_MAX: usize = 400;

#[derive(Debug)]
pub(super) struct LogLine {
    pub(super) at_ms: u64,
    pub(super) text: String,
}

/// A traceback with everything that its rank printed afterwards.
struct Traceback<'a> {
    rank: Option<u32>,
    at_ms: u64,
    lines: Vec<&'a str>,
}

/// Returns the first error that is not about a lost peer, or else the first that is.
pub(super) fn find_error(log: &[LogLine], ended_ms: u64) -> Option<LoggedError> {
    let report_at = log.iter().position(|line| contains_any(&line.text, &LAUNCHER_REPORT));
    let (stage_lines, report) = log.split_at(report_at.unwrap_or(log.len()));
    let mut tracebacks = tracebacks(stage_lines);
    // PyTorch marks only uncaught exceptions with the rank, so those are the better evidence.
    let has_ranks = tracebacks.iter().any(|traceback| traceback.rank.is_some());
    tracebacks.retain(|traceback| {
        traceback.rank.is_some() || !has_ranks && traceback.may_be_fatal(ended_ms)
    });
    let mut errors: Vec<_> = tracebacks
        .iter()
        .map(|traceback| logged_error(traceback.rank, traceback.at_ms, &traceback.lines))
        .collect();

    // A rank that was killed, or that called `exit`, has no traceback.
    let root_cause = report.iter().find_map(rank_exit).or_else(|| torchrun_root_cause(report));
    let rank = root_cause.map(|(rank, _)| rank);
    if errors.is_empty()
        || has_ranks && rank.is_some() && errors.iter().all(|error| error.rank != rank)
    {
        let rank_lines = stage_lines.iter().map(|line| split_rank(&line.text));
        let rank_lines = rank_lines
            .filter(|(line_rank, _)| line_rank.is_none() || rank.is_none() || *line_rank == rank);
        let mut tail: Vec<&str> = rank_lines.map(|(_, text)| text).rev().take(TAIL_LINES).collect();
        tail.reverse();

        let exit = root_cause.map(|(_, code)| match code {
            ..0 => format!("(killed by signal {})", code.unsigned_abs()),
            _ => format!("(exit status {code})"),
        });
        tail.extend(exit.as_deref());

        let mut error =
            logged_error(rank, report.first().map_or(ended_ms, |line| line.at_ms), &tail);
        if root_cause.is_none() {
            error.lines.clear();
        }
        errors.extend((root_cause.is_some() || error.is_lost_peer).then_some(error));
    }

    errors.into_iter().min_by_key(|error| error.is_lost_peer)
}

fn tracebacks(log: &[LogLine]) -> Vec<Traceback<'_>> {
    let mut tracebacks: Vec<Traceback<'_>> = Vec::new();
    for line in log {
        let (rank, text) = split_rank(&line.text);
        let current = tracebacks.iter_mut().rfind(|traceback| traceback.rank == rank);
        let previous = current.as_ref().and_then(|traceback| traceback.lines.last());
        // A data loader quotes the traceback of its child process as the original one.
        let is_chained = previous.is_some_and(|previous| contains_any(previous, &CHAINED))
            || text.starts_with("Original ");
        if text.ends_with(TRACEBACK) && !is_chained {
            tracebacks.push(Traceback { rank, at_ms: line.at_ms, lines: vec![TRACEBACK] });
        } else if !text.is_empty()
            && let Some(current) = current
        {
            current.lines.push(text);
        }
    }

    // Without ranks, only an error about a lost peer is known to be another process's. Any other
    // later error shows that the earlier ones were handled.
    let last = tracebacks
        .iter()
        .rposition(|traceback| traceback.rank.is_none() && !is_lost_peer(&traceback.lines));
    let numbered = tracebacks.into_iter().enumerate();
    numbered
        .filter(|(index, traceback)| traceback.rank.is_some() || Some(*index) >= last)
        .map(|(_, traceback)| traceback)
        .collect()
}

impl Traceback<'_> {
    fn may_be_fatal(&self, ended_ms: u64) -> bool {
        let message = self.lines.iter().rev().take_while(|line| !line.starts_with("  File "));
        ended_ms.saturating_sub(self.at_ms) <= AGE_MS_MAX
            && message.filter(|line| !line.starts_with(' ')).count() <= MESSAGE_LINES_MAX
    }
}

fn logged_error(rank: Option<u32>, at_ms: u64, lines: &[&str]) -> LoggedError {
    // A long C++ backtrace may follow the message.
    let visible: Vec<_> = lines.iter().filter(|line| !line.starts_with("frame #")).collect();
    let last_frame = visible.iter().rposition(|line| line.starts_with("  File "));
    let end =
        last_frame.map_or(visible.len(), |index| visible.len().min(index + MESSAGE_LINES_MAX));
    let visible = &visible[end.saturating_sub(LINES_MAX)..end];
    LoggedError {
        rank,
        at_ms,
        is_lost_peer: is_lost_peer(lines),
        lines: visible.iter().map(|line| shorten(line, LINE_CHARS_MAX)).collect(),
    }
}

fn is_lost_peer(lines: &[&str]) -> bool {
    // Lines that are indented this far quote source code.
    let messages = lines.iter().filter(|line| !line.starts_with("    "));
    let text: String = messages.map(|line| line.to_lowercase()).collect();
    contains_any(&text, &LOST_PEER) && contains_any(&text, &TRANSPORTS)
}

/// Splits off the `[rank3]: ` with which PyTorch marks the lines of an uncaught exception. It may
/// follow a progress bar.
fn split_rank(line: &str) -> (Option<u32>, &str) {
    let split = || {
        let (_, after_marker) = line.split_once("[rank")?;
        let (rank, rest) = after_marker.split_once("]:")?;
        // Without the space, it is a line of PyTorch's C++ log.
        let text = rest.strip_prefix(' ').or(rest.is_empty().then_some(""))?;
        Some((Some(rank.parse().ok()?), text))
    };
    split().unwrap_or((None, line))
}

fn rank_exit(line: &LogLine) -> Option<(u32, i32)> {
    let (_, after_marker) = line.text.split_once(RANK_EXIT)?;
    let (rank, code) = after_marker.split_once(" exited with status ")?;
    Some((rank.parse().ok()?, code.parse().ok()?))
}

/// Returns the rank and the exit code of the failure that torchrun noticed first.
fn torchrun_root_cause(report: &[LogLine]) -> Option<(u32, i32)> {
    let start = report.iter().rposition(|line| line.text.starts_with("Root Cause"))?;
    let field = |name: &str| {
        let mut fields = report[start..].iter().filter_map(|line| line.text.split_once(':'));
        let (_, value) = fields.find(|(key, _)| key.trim() == name)?;
        value.split_whitespace().next()
    };
    Some((field("rank")?.parse().ok()?, field("exitcode")?.parse().ok()?))
}

fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}
