//! Stops a local cluster in order: runs first, then processes.

use std::time::Duration;

use runyard_client::{Client, CommandContext, is_finished, retry};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;

use super::handle::DevClusterHandle;

/// Grace period between SIGTERM and SIGKILL for workers at shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Cancels the runs, waits up to `timeout` for them, then stops the processes.
pub(super) async fn shut_down(
    handle: &DevClusterHandle,
    env: &CommandContext,
    timeout: Duration,
) -> Result<()> {
    if let Ok(Ok(client)) = tokio::time::timeout(Duration::from_secs(2), handle.client(env)).await
        && let Err(error) =
            tokio::time::timeout(timeout, cancel_runs(&client, env)).await.unwrap_or_else(|_| {
                Err(CliError::failed("timed out waiting for runs to stop; killing them"))
            })
    {
        env.printer.warn(&format!("warning: {}", error.message()));
    }
    handle.try_with(|cluster| cluster.stop(GRACE)).await
}

/// Returns the names of all unfinished runs, each with a client for its project.
pub(super) async fn active_runs(client: &Client) -> Result<Vec<(Client, String)>> {
    let projects = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.list_projects(v1::ListProjectsRequest {}).await }
    });
    // A coordinator that was adopted from an earlier release cannot list its projects.
    let projects = projects.await.map_or_else(|_| vec![client.project.clone()], |list| list.names);

    let mut active = Vec::new();
    for project in projects {
        let mut client = client.clone();
        client.project = project;
        let (include_finished, no_limit) = (false, 0);
        let (_, runs) = client.list_runs(include_finished, no_limit).await?;
        let runs = runs.into_iter().filter(|run| !is_finished(&run.state));
        active.extend(runs.map(|run| (client.clone(), run.name)));
    }
    Ok(active)
}

/// Cancels all active runs and waits for them to finish.
async fn cancel_runs(client: &Client, env: &CommandContext) -> Result<()> {
    let runs = tokio::time::timeout(Duration::from_secs(3), active_runs(client)).await.map_err(
        |_| CliError::new(CliErrorKind::Unreachable, "the coordinator is not responding"),
    )??;
    for (client, run) in &runs {
        let cancelled = client.write(|client| {
            let mut runs = client.runs();
            let request = v1::CancelRequest {
                project: client.project,
                run: run.clone(),
                reason: "`runyard dev` was stopped".into(),
            };
            async move { runs.cancel(request).await }
        });
        cancelled.await?;
        env.printer.note(&format!("{}: cancelled", escape_controls(run)));
    }

    for (client, run) in &runs {
        client.wait_for_run(run, /* timeout */ None).await?;
    }
    Ok(())
}
