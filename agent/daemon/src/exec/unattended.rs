//! Runs one of the agent's own commands inside a worker.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runyard_proto::v1::Exec;
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use super::{ExecContext, ExecStreams, process};
use crate::fault::WorkerFailure;
use crate::worker::WorkerHandle;

/// Runs `argv` as the worker's user, in its environment or container, and returns the exit code.
/// The output is discarded, because the stage's secrets are not masked in it.
///
/// # Errors
/// Fails if the command cannot be started, or is stopped because it exceeds `timeout`.
pub(crate) async fn run_for_exit_code(
    ctx: &Arc<ExecContext>,
    job: &Arc<WorkerHandle>,
    argv: Vec<String>,
    timeout: Duration,
) -> Result<u32, String> {
    let ExecStreams { input, outputs, process } = start_in_worker(ctx, job, argv).await?;
    drop(input);
    let mut process = process.ok_or("the command has no process")?;

    let discard = async {
        let copies = outputs.into_iter().map(|(_, mut output)| async move {
            tokio::io::copy(&mut output, &mut tokio::io::sink()).await
        });
        join_all(copies).await;
        std::future::pending::<()>().await;
    };
    // Cancel-safe: dropping `process` stops the command.
    tokio::select! {
        code = process.wait() => Ok(code),
        _ = tokio::time::timeout(timeout, discard) => Err(format!("timed out after {timeout:?}")),
    }
}

pub(super) async fn start_in_worker(
    ctx: &Arc<ExecContext>,
    job: &Arc<WorkerHandle>,
    argv: Vec<String>,
) -> Result<ExecStreams, String> {
    let (ctx, job) = (ctx.clone(), job.clone());
    let build = move || {
        let worker = job.open_shim_dir(&ctx.paths).map_err(|error| error_chain(&error))?;
        let worker = worker.ok_or("the worker has ended")?;
        process::build_command(&ctx, &job, &worker, &Exec { argv, ..Exec::default() })
    };

    let command = blocking(build).await;
    let (command, container_processes) =
        command.map_err(|error| WorkerFailure::from(error).reason)??;
    let terminal_size = None;
    process::start(command, container_processes, terminal_size)
}
