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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use runyard_leader::requeue::Requeue;
use runyard_replication::{ProposalError, StateView};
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
use crate::context::ControllerContext;
use crate::{RETRY_INTERVAL, slow_steps};

/// The pause between two passes.
const PASS_PAUSE: Duration = Duration::from_millis(200);
/// A look keeps its slot for as long again as it took, up to this, so that it cannot keep a core busy.
const REST_MAX: Duration = Duration::from_secs(60);
/// Number of [slots](slow_steps::run) for looks.
const LOOK_SLOTS: usize = 1;

type DeploymentKey = (ProjectName, DeploymentName);

/// The memories of the deployments that have no look in progress.
#[derive(Default)]
struct LookMemories(Mutex<BTreeMap<DeploymentKey, LookMemory>>);

impl LookMemories {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<DeploymentKey, LookMemory>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Looks at the deployments that capture traffic, until `stop` is cancelled.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    let memories = LookMemories::default();
    let passes = async {
        let mut changes = ctx.replicated.watch();
        loop {
            changes.mark_unchanged();
            if let Requeue::After(delay) = pass(&ctx, &memories).await {
                tokio::time::sleep(delay).await;
            } else {
                tokio::time::sleep(PASS_PAUSE).await;
                if changes.changed().await.is_err() {
                    return;
                }
            }
        }
    };
    // A cancelled look has recorded nothing, and its child process is killed.
    stop.run_until_cancelled(passes).await;
}

async fn pass(ctx: &ControllerContext, memories: &LookMemories) -> Requeue {
    let due = move |state: &State| -> Vec<DeploymentKey> {
        let mut memories = memories.lock();
        memories.retain(|(project, name), _| state.recording_capture(project, name).is_some());
        let due = state.deployments.iter().filter(|(_, deployment)| is_due(state, deployment));
        due.map(|(key, _)| key.clone()).collect()
    };
    let step = move |_: Arc<StateView>, key: DeploymentKey| async move {
        let mut memory = memories.lock().remove(&key).unwrap_or_default();
        let requeue = Box::pin(look_and_rest(ctx, &key, &mut memory)).await;
        memories.lock().insert(key, memory);
        requeue
    };
    slow_steps::run(&ctx.replicated, LOOK_SLOTS, due, step).await
}

async fn look_and_rest(
    ctx: &ControllerContext,
    key: &DeploymentKey,
    memory: &mut LookMemory,
) -> Requeue {
    let started_at = Instant::now();
    if memory.table_wait.holds_back(is_storing_table(ctx, key), started_at) {
        return Requeue::After(RETRY_INTERVAL);
    }

    let error = match AssertUnwindSafe(update(ctx, key, memory)).catch_unwind().await {
        Ok(Ok(())) => None,
        Ok(Err(status)) => Some(status.message().to_owned()),
        Err(panic) => Some(task::panic_text(&*panic).to_string()),
    };
    let Some(error) = error else {
        tokio::time::sleep(started_at.elapsed().min(REST_MAX)).await;
        return Requeue::OnChange;
    };
    tracing::warn!(deployment = %key.1, error, "failed to compute live quality; will retry");
    tokio::time::sleep(started_at.elapsed().clamp(RETRY_INTERVAL, REST_MAX)).await;
    Requeue::After(RETRY_INTERVAL)
}

fn is_due(state: &State, deployment: &Deployment) -> bool {
    let recorded = deployment.live.as_ref().map(|look| &look.basis);
    deployment.serving.is_some() && state.live_basis(deployment).as_ref() != recorded
}

/// Returns whether a table of predictions is becoming rows, and that has not failed.
fn is_storing_table(ctx: &ControllerContext, (project, name): &DeploymentKey) -> bool {
    let view = ctx.replicated.local_view();
    view.state.recording_capture(project, name).is_some_and(|capture| {
        let key = (project.clone(), capture.settings.to.clone());
        capture.has_pending_table() && ctx.capture_writer.failure(&key).is_none()
    })
}

/// Records a new look, or forgets the last one if traffic is no longer watched.
async fn update(
    ctx: &ControllerContext,
    (project, name): &DeploymentKey,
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
