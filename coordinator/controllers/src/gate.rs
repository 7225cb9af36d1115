//! The gate controller: reads result rows from the store, evaluates them in a child process, and
//! proposes the verdict.

mod added_columns;
mod anchor;
mod baseline;
pub mod child_process;
mod copied_test;
mod decision;
mod earlier_runs;
mod examples_job;
mod fairness;
mod job;
mod judge;
pub(crate) mod live;
mod next_anchors;
mod prepare;
mod released_run;
pub(crate) mod row_count_job;
mod rows;
mod served;
mod server_warnings;
mod settings;
mod setup;
mod siblings;
mod since_release;
mod test_comparison;
mod unopened_model;
mod unused_weights;
mod wear;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runyard_blobs::store::unless_unavailable;
use runyard_leader::release::RunInState;
use runyard_leader::requeue::Requeue;
use runyard_leader::resolve::model_root;
use runyard_pipeline::{Gate, StageKind};
use runyard_replication::{ProposalError, StateView};
use runyard_requests::grpc_status::{self, proposal_status, store_unavailable};
use runyard_state::State;
use runyard_state::entity::{Run, Task};
use runyard_transport::task::blocking;
use runyard_types::{Cause, Digest, ProjectName, TaskKey};
use tonic::Status;

use self::decision::{decision_command, fail_command};
use self::earlier_runs::LoadedRun;
use self::judge::{Judgement, judge};
use self::next_anchors::anchor_remarks;
use self::prepare::{BaselineRuns, GateStep, awaits_baselines, baselines, prepare};
use self::released_run::ReleasedRun;
use crate::context::ControllerContext;
use crate::{RETRY_INTERVAL, slow_steps};

/// Number of [slots](slow_steps::run) for gates. More than one, so that a gate that takes minutes does
/// not block others; but few, because each may use gigabytes of memory.
const GATE_SLOTS: usize = 2;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let ctx = &ctx;
    let step = move |view: Arc<StateView>, (_, key): (ProjectName, TaskKey)| async move {
        advance(ctx, &view, &key).await.unwrap_or_else(|error| {
            tracing::warn!(gate = %key, %error, "gate step failed; will retry");
            Requeue::After(RETRY_INTERVAL)
        })
    };
    Ok(slow_steps::run(&ctx.replicated, GATE_SLOTS, undecided_gates, step).await)
}

fn undecided_gates(state: &State) -> Vec<(ProjectName, TaskKey)> {
    let tasks = state.active_tasks.iter().filter_map(|key| state.tasks.get(key));
    let undecided =
        tasks.filter(|task| state.needs_verdict(task) && gate_of(state, task).is_some());
    undecided.map(|task| (task.key.project.clone(), task.key.clone())).collect()
}

/// Advances a gate by one step, unless it has to wait. Returns when to check it again.
async fn advance(
    ctx: &ControllerContext,
    view: &Arc<StateView>,
    key: &TaskKey,
) -> Result<Requeue, Status> {
    let Some(task) = view.state.tasks.get(key) else { return Ok(Requeue::OnChange) };
    let Some((run, gate)) = gate_of(&view.state, task) else { return Ok(Requeue::OnChange) };

    if awaits_baselines(&view.state, run, (gate, key)) {
        return Ok(Requeue::OnChange);
    }

    let current = LoadedRun { state: Arc::clone(&view.state), run: Arc::new(run.clone()) };
    let champion =
        ReleasedRun::load(ctx, &current, gate, gate.against.as_ref().map(|it| &it.model));
    let anchors = anchor::load(ctx, &current, gate);
    let served = served::load(ctx, &current, key);
    let (releases, served) = match tokio::try_join!(champion, anchors, served) {
        Ok((champion, anchors, served)) => (BaselineRuns { champion, anchors }, served),
        Err(status) => {
            tracing::debug!(gate = %key, %status, "gate is waiting for the archive");
            return Ok(Requeue::After(RETRY_INTERVAL));
        }
    };

    let promotes = gate.promote.is_some() && run.policy.no_promote.is_none();
    let permission = if promotes { view.state.check_may_release(run) } else { Ok(()) };
    // Reading and decoding rows blocks, so keep it off the async runtime's threads.
    let prepared = if let Err(reason) = permission {
        Err(reason)
    } else {
        let (ctx, current, gate, task) =
            (ctx.clone(), current.clone(), gate.clone(), Task::clone(task));
        blocking(move || {
            unless_unavailable(|| {
                prepare(&ctx.store, current.in_state(), (&gate, &task), &releases, served)
            })
        })
        .await
        .map_err(grpc_status::task_failed("prepare the gate"))?
        .ok_or_else(store_unavailable)?
    };

    // The run may be cancelled, or an alias may move. The next pass compares against the new model.
    let is_outdated = || {
        let now = ctx.replicated.local_view();
        now.state.tasks.get(key).is_none_or(|task| !now.state.needs_verdict(task))
            || baseline_releases(&now.state, run, gate) != baseline_releases(&view.state, run, gate)
    };
    let command = match prepared {
        Ok(GateStep::Wait) => return Ok(Requeue::OnChange),
        // A baseline model must be evaluated first.
        Ok(GateStep::Reference(command)) => *command,
        Ok(GateStep::Judge(job, mut notes, fallbacks)) => {
            let awaits_store = AtomicBool::new(false);
            let judged = judge(ctx, (run, gate), job, fallbacks, &mut notes, &awaits_store).await;
            match judged {
                Err(_) if awaits_store.load(Ordering::Relaxed) => return Err(store_unavailable()),
                Ok(_) if is_outdated() => return Ok(Requeue::OnChange),
                Ok(Judgement::NeedsReference(command)) => *command,
                Ok(Judgement::Decided(result)) => {
                    notes.remarks.extend(anchor_remarks(current.in_state(), gate, &result.record));
                    let decide =
                        decision_command(ctx, &view.state, (run, gate), key, result, *notes);
                    let mut decide = Box::pin(decide);
                    loop {
                        match tokio::time::timeout(RETRY_INTERVAL, &mut decide).await {
                            _ if is_outdated() => return Ok(Requeue::OnChange),
                            Ok(command) => break command?,
                            Err(_) => {}
                        }
                    }
                }
                Err(reason) => fail_command(key, Cause::Error, reason),
            }
        }
        Err(reason) => fail_command(key, Cause::Failure, reason),
    };

    match ctx.replicated.propose(command).await {
        Err(ProposalError::Refused(refusal)) => {
            tracing::debug!(%refusal, "gate step rejected")
        }
        proposed => drop(proposed.map_err(proposal_status)?),
    }
    Ok(Requeue::OnChange)
}

fn gate_of<'a>(state: &'a State, task: &Task) -> Option<(&'a Run, &'a Gate)> {
    let run = state.run(&task.key.project, task.key.run()?)?;
    match &run.definition_of(task)?.kind {
        StageKind::Gate(gate) => Some((run, gate)),
        _ => None,
    }
}

/// Returns the weights and the decision record of each release that the gate now compares against.
fn baseline_releases(
    state: &State,
    run: &Run,
    gate: &Gate,
) -> Vec<Option<(Digest, Option<Digest>)>> {
    let baselines = baselines(RunInState { state, run }, gate).into_iter();
    let identities = baselines.map(|(model, released_by)| {
        Some((model_root(state, &run.project, &model).ok()?, released_by.map(|(_, record)| record)))
    });
    identities.collect()
}
