//! Runs a short command for the agent itself, and captures its output.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::unattended::start_in_worker;
use super::{ExecContext, ExecStreams, process};
use crate::worker::WorkerHandle;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Each stream is closed after this many bytes.
const OUTPUT_BYTES_MAX: u64 = 2 << 20;

#[derive(Debug)]
pub(crate) struct CapturedOutput {
    pub(crate) code: u32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

/// Runs `argv` with the user, the environment and the isolation of a running worker.
pub(crate) async fn capture_in_worker(
    ctx: &Arc<ExecContext>,
    job: &Arc<WorkerHandle>,
    argv: Vec<String>,
) -> Result<CapturedOutput, String> {
    capture(start_in_worker(ctx, job, argv)).await
}

/// Runs a trusted command with the agent's own privileges.
pub(crate) async fn capture_on_host(mut command: Command) -> Result<CapturedOutput, String> {
    command.kill_on_drop(true);
    let (container_processes, terminal_size) = (None, None);
    capture(async { process::start(command, container_processes, terminal_size) }).await
}

async fn capture(
    start: impl Future<Output = Result<ExecStreams, String>>,
) -> Result<CapturedOutput, String> {
    let run = async {
        let ExecStreams { outputs, process, .. } = start.await?;
        let mut process = process.ok_or("the command did not start")?;

        let mut reads = Vec::new();
        for (_, stream) in outputs {
            reads.push(async move {
                let mut bytes = Vec::new();
                // The exit code shows whether the command failed.
                let _ = stream.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
                bytes
            });
        }
        let [stdout, stderr] = <[Vec<u8>; 2]>::try_from(join_all(reads).await).unwrap_or_default();
        Ok(CapturedOutput { code: process.wait().await, stdout, stderr })
    };

    // Dropping the process ends it.
    let finished = tokio::time::timeout(TIMEOUT, run).await;
    finished.unwrap_or_else(|_| Err(format!("timed out after {} s", TIMEOUT.as_secs())))
}
