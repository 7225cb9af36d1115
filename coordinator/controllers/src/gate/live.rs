//! The live controller. After each version of a captured dataset, it computes the gate's metrics on the
//! deployment's labelled rows and the drift of its requests, and records the report.
//!
//! That is a *look*. Users' rows are read only in the gate's child process. The deploy controller raises
//! the alarm for what a look has found.

mod answers;
mod child;
mod drift;
mod files;
mod look;
mod promotion;
mod quality;
mod sample;
mod series;
mod table_wait;
#[cfg(test)]
mod tests;
mod traffic;
mod training;
mod training_inputs;
mod used_fields;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use runyard_replication::ProposalError;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::entity::Deployment;
use runyard_state::{Command, RevisionUpdate, State, UpdateRevision};
use runyard_transport::task;
use runyard_types::{DeploymentName, ProjectName};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(super) use self::child::run_job;
use self::look::{Look, LookMemory};
use crate::RETRY_INTERVAL;
use crate::context::ControllerContext;

/// The least pause between two passes.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The pause is as long as the pass was, up to this, so that looks cannot keep a core busy.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Looks at the deployments that capture traffic, until `stop` is cancelled.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    let passes = async {
        let mut changes = ctx.replicated.watch();
        let mut memories = BTreeMap::new();
        loop {
            changes.mark_unchanged();
            let started_at = Instant::now();
            if pass(&ctx, &mut memories).await {
                tokio::time::sleep(started_at.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)).await;
                if changes.changed().await.is_err() {
                    return;
                }
            } else {
                tokio::time::sleep(started_at.elapsed().clamp(RETRY_INTERVAL, PAUSE_MAX)).await;
            }
        }
    };
    // A cancelled look has recorded nothing, and its child process is killed.
    stop.run_until_cancelled(passes).await;
}

/// Returns whether nothing waits or has to be retried.
async fn pass(
    ctx: &ControllerContext,
    memories: &mut BTreeMap<(ProjectName, DeploymentName), LookMemory>,
) -> bool {
    let due: Vec<(ProjectName, DeploymentName)> = {
        let view = ctx.replicated.local_view();
        let state = &view.state;
        memories.retain(|(project, name), _| state.recording_capture(project, name).is_some());
        let due = state.deployments.iter().filter(|(_, deployment)| is_due(state, deployment));
        due.map(|(key, _)| key.clone()).collect()
    };

    let mut is_done = true;
    for key in due {
        let memory = memories.entry(key.clone()).or_default();
        let is_storing = is_storing_table(ctx, &key);
        if memory.table_wait.holds_back(is_storing, Instant::now()) {
            is_done = false;
            continue;
        }
        let error = match AssertUnwindSafe(update(ctx, &key, memory)).catch_unwind().await {
            Ok(Ok(())) => continue,
            Ok(Err(status)) => status.message().to_owned(),
            Err(panic) => task::panic_text(&*panic).to_string(),
        };
        tracing::warn!(deployment = %key.1, error, "failed to compute live quality; will retry");
        is_done = false;
    }
    is_done
}

fn is_due(state: &State, deployment: &Deployment) -> bool {
    let recorded = deployment.live.as_ref().map(|look| &look.basis);
    deployment.serving.is_some() && state.live_basis(deployment).as_ref() != recorded
}

/// Returns whether a table of predictions is becoming rows, and that has not failed.
fn is_storing_table(
    ctx: &ControllerContext,
    (project, name): &(ProjectName, DeploymentName),
) -> bool {
    let view = ctx.replicated.local_view();
    view.state.recording_capture(project, name).is_some_and(|capture| {
        let key = (project.clone(), capture.settings.to.clone());
        capture.has_pending_table() && ctx.capture_writer.failure(&key).is_none()
    })
}

/// Records a new look, or forgets the last one if traffic is no longer watched.
async fn update(
    ctx: &ControllerContext,
    (project, name): &(ProjectName, DeploymentName),
    memory: &mut LookMemory,
) -> Result<(), Status> {
    // Covers the version that is read, and the new blobs until they are committed.
    let _guard = ctx.store.guard_against_collection();
    let view = ctx.replicated.local_view();
    let Some(deployment) = view.state.deployment(project, name) else { return Ok(()) };
    let Some(revision) = deployment.serving else { return Ok(()) };

    let update = match Look::of(ctx, &view.state, deployment) {
        Some(look) => RevisionUpdate::RecordLook(Box::new(look.take(memory).await?)),
        None => RevisionUpdate::ForgetLook,
    };
    let command =
        UpdateRevision { project: project.clone(), deployment: name.clone(), revision, update };
    match ctx.replicated.propose(Command::UpdateRevision(command)).await {
        Err(ProposalError::Refused(refusal)) => tracing::debug!(%refusal, "look rejected"),
        proposed => drop(proposed.map_err(proposal_status)?),
    }
    Ok(())
}
