//! Runs a gate's statistics in a child process with its own resource limits, because the rows are
//! untrusted user data. A child that exceeds a limit is reported with that limit.

use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{Stream, StreamExt as _};
use nix::sys::signal::Signal;
use runyard_evaluation::gate::ExampleDifferences;
use runyard_requests::admission::child_limits::limit_own_resources;
use runyard_support::truncate_with_ellipsis;
use runyard_types::{decode, encode};
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::copied_test::{SearchAnswer, search};
use super::examples_job::compare_examples;
use super::job::{GateJobResult, judge};
use super::live::run_job;
use super::row_count_job::{RowCount, count_job_rows};

/// Wall-clock timeout for the child.
const CHILD_TIMEOUT: Duration = Duration::from_secs(300);
/// Address space limit, in bytes.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// CPU time limit, in seconds.
const CPU_SECONDS_MAX: u64 = 240;
/// Makes jemalloc return a freed block of 1 MiB or more at once. It would otherwise keep up to
/// 100 MiB of freed columns during a gate on a million rows.
const ALLOCATOR_SETTING: (&str, &str) = ("_RJEM_MALLOC_CONF", "oversize_threshold:1048576");
/// Set for a child that compares examples instead of deciding a gate.
const COMPARE_VARIABLE: &str = "RUNYARD_GATE_COMPARES_EXAMPLES";
/// Set for a child that counts the rows of tables.
const COUNT_VARIABLE: &str = "RUNYARD_GATE_COUNTS_ROWS";
/// Set for a child that looks for a test in training data, also by an agent.
const COPIES_VARIABLE: &str = "RUNYARD_GATE_FINDS_COPIES";
/// Set for a child that runs a job of the live controller.
const LOOK_VARIABLE: &str = "RUNYARD_GATE_LOOKS_AT_TRAFFIC";
/// Maximum size of the child's stderr in a reason, in bytes.
const STDERR_BYTES_MAX: usize = 1 << 10;
/// The child's exit code if it cannot write its answer: `EX_IOERR` of `sysexits.h`.
const IO_ERROR_EXIT_CODE: i32 = 74;

const LESS_WORK_HINT: &str = "use fewer rows, checks or slices, or remove a bootstrap `method`";
const LESS_DATA_HINT: &str = "write fewer rows, or leave out columns that no check uses";

/// Starts the child, writes `input` to it, and returns its answer.
pub(super) async fn evaluate_in_child(
    program: &Path,
    input: impl Stream<Item = Result<Bytes, String>>,
) -> Result<GateJobResult, String> {
    run(&mut child_command(program), input, CHILD_TIMEOUT).await
}

/// Like [`evaluate_in_child`], for the job that compares examples.
pub(super) async fn compare_in_child(
    program: &Path,
    input: impl Stream<Item = Result<Bytes, String>>,
) -> Result<ExampleDifferences, String> {
    let mut command = child_command(program);
    command.env(COMPARE_VARIABLE, "1");
    run(&mut command, input, CHILD_TIMEOUT).await
}

/// Like [`evaluate_in_child`], for the job that counts rows.
pub(super) async fn count_in_child(
    program: &Path,
    input: impl Stream<Item = Result<Bytes, String>>,
) -> Result<Vec<RowCount>, String> {
    let mut command = child_command(program);
    command.env(COUNT_VARIABLE, "1");
    run(&mut command, input, CHILD_TIMEOUT).await
}

/// Like [`evaluate_in_child`], for the job that looks for a test in training data. Its time
/// grows with that data, and has no limit.
pub(super) async fn find_copies_in_child(
    program: &Path,
    input: impl Stream<Item = Result<Bytes, String>>,
) -> Result<SearchAnswer, String> {
    let mut command = child_command(program);
    command.env(COPIES_VARIABLE, "1");
    run(&mut command, input, Duration::MAX).await
}

/// Like [`evaluate_in_child`], for a job of the live controller.
pub(super) async fn look_in_child<Answer: DeserializeOwned>(
    program: &Path,
    input: impl Stream<Item = Result<Bytes, String>>,
) -> Result<Answer, String> {
    let mut command = child_command(program);
    command.env(LOOK_VARIABLE, "1");
    run(&mut command, input, CHILD_TIMEOUT).await
}

fn child_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("__gate").env_clear().envs([ALLOCATOR_SETTING]);
    command
}

async fn run<Answer: DeserializeOwned>(
    command: &mut Command,
    input: impl Stream<Item = Result<Bytes, String>>,
    timeout: Duration,
) -> Result<Answer, String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("failed to start the gate process: {error}"))?;
    let mut stdin = child.stdin.take().ok_or("the gate process has no stdin pipe")?;

    let write = async move {
        let mut input = std::pin::pin!(input);
        while let Some(bytes) = input.next().await {
            let bytes = bytes?;
            // A write fails only if the child has ended, and its exit status says why.
            if stdin.write_all(&bytes).await.is_err() {
                break;
            }
        }
        Ok::<(), String>(())
    };
    let wait = async {
        let output = child.wait_with_output().await;
        output.map_err(|error| format!("failed to wait for the gate process: {error}"))
    };
    let exchange = async { tokio::try_join!(write, wait) };
    let ((), output) = tokio::time::timeout(timeout, exchange).await.map_err(|_| {
        format!(
            "the gate exceeded its time limit of {} s; retry when the coordinator is less busy, or \
             {LESS_WORK_HINT}",
            timeout.as_secs()
        )
    })??;

    if !output.status.success() {
        return Err(failure_reason(&output));
    }
    decode::<Result<Answer, String>>("a gate's answer", &output.stdout)
        .map_err(|error| error.to_string())?
}

/// Explains why the child ended without an answer.
fn failure_reason(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    match output.status.signal().and_then(|signal| Signal::try_from(signal).ok()) {
        Some(Signal::SIGXCPU) => {
            format!(
                "the gate exceeded its limit of {CPU_SECONDS_MAX} s of CPU time; {LESS_WORK_HINT}"
            )
        }
        // Rust prints this and aborts when an allocation fails.
        Some(Signal::SIGABRT) if stderr.contains("memory allocation of") => format!(
            "the gate exceeded its memory limit of {} GiB; {LESS_DATA_HINT}",
            MEMORY_BYTES_MAX >> 30
        ),
        Some(Signal::SIGKILL) => format!(
            "the gate process was killed, most likely because the coordinator's host or container \
             reached its memory limit; give it more memory (a gate may use {} GiB), or {LESS_DATA_HINT}",
            MEMORY_BYTES_MAX >> 30
        ),
        signal => {
            let cause =
                signal.map_or_else(|| output.status.to_string(), |signal| signal.to_string());
            format!(
                "the gate process ended unexpectedly ({cause}); retry the run, and report a bug if it \
                 happens again: {}",
                truncate_with_ellipsis(stderr.trim(), STDERR_BYTES_MAX)
            )
        }
    }
}

/// Entry point of the gate's child process. Returns the exit code.
pub fn gate_child_main() -> i32 {
    let is_search = std::env::var_os(COPIES_VARIABLE).is_some();
    let cpu_seconds = if is_search { u64::from(u32::MAX) } else { CPU_SECONDS_MAX };
    limit_own_resources(MEMORY_BYTES_MAX, cpu_seconds);
    let input = std::io::stdin().lock();
    let answer = match std::env::var_os(COMPARE_VARIABLE) {
        Some(_) => encode(&compare_examples(input)),
        None if std::env::var_os(COUNT_VARIABLE).is_some() => encode(&count_job_rows(input)),
        None if is_search => encode(&search(input)),
        None if std::env::var_os(LOOK_VARIABLE).is_some() => run_job(input),
        None => encode(&judge(input)),
    };

    let mut stdout = std::io::stdout();
    match stdout.write_all(&answer).and_then(|()| stdout.flush()) {
        Ok(()) => 0,
        Err(_) => IO_ERROR_EXIT_CODE,
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    /// Returns the reason for a child that runs `script` while it is sent more than a pipe holds.
    async fn reason(script: &str, timeout: Duration) -> String {
        let input = stream::repeat(Ok(Bytes::from(vec![0; 1 << 16]))).take(64);
        let mut command = Command::new("sh");
        command.args(["-c", &format!("ulimit -c 0; {script}")]);
        run::<GateJobResult>(&mut command, input, timeout).await.expect_err("it gives no answer")
    }

    #[tokio::test]
    async fn child_that_exceeds_a_limit_is_reported_with_that_limit() {
        let failed_allocation = "echo memory allocation of 8 bytes failed >&2; kill -ABRT $$";
        for (script, expected) in [
            ("kill -XCPU $$", "limit of 240 s of CPU time; use fewer rows"),
            (failed_allocation, "memory limit of 4 GiB; write fewer rows"),
            ("kill -KILL $$", "reached its memory limit; give it more memory"),
            ("echo index out of bounds >&2; exit 101", "happens again: index out of bounds"),
        ] {
            let reason = reason(script, CHILD_TIMEOUT).await;
            assert!(reason.contains(expected), "{reason}");
            assert!(!reason.contains("signal") && !reason.contains("pipe"), "{reason}");
        }
        let slow = reason("exec sleep 600", Duration::ZERO).await;
        assert!(slow.contains("time limit of 0 s"), "{slow}");
    }

    #[tokio::test]
    async fn failure_to_read_the_store_is_reported_instead_of_the_truncated_input() {
        let input = stream::iter([Ok(Bytes::from("x")), Err("a chunk is lost".to_owned())]);
        let answer = run::<GateJobResult>(&mut Command::new("cat"), input, CHILD_TIMEOUT).await;
        assert_eq!(answer.expect_err("it has no input"), "a chunk is lost");
    }
}
