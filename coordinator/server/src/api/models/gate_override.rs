//! The `OverrideGate` RPC, and the advice that points to it.

use runyard_blobs::store::unless_unavailable;
use runyard_leader::release::{gate_promotion, gate_sources};
use runyard_pipeline::{Stage, StageKind};
use runyard_proto::v1;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{self, store_unavailable};
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::entity::{GateDecision, GateOverride, Task};
use runyard_state::{Command, CommandError, OverrideGate, State};
use runyard_transport::task::blocking;
use runyard_types::TaskKey;
use tonic::Status;

use crate::context::ServerContext;

/// Proposes the override of the gate `key`.
pub(super) async fn propose(
    ctx: &ServerContext,
    principal: Principal,
    key: &TaskKey,
    reason: String,
) -> Result<(), Status> {
    if already_applied(&ctx.replicated, principal.idempotency_key).await? {
        return Ok(());
    }

    let command = blocking({
        let (ctx, key) = (ctx.clone(), key.clone());
        move || build_command(&ctx, key, principal.name, reason)
    });
    let command = command.await.map_err(grpc_status::task_failed("read the run's code"))??;
    propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await.map(drop)
}

/// Collects the gate's promotion and the sources of its release. Blocks.
fn build_command(
    ctx: &ServerContext,
    task: TaskKey,
    principal: String,
    reason: String,
) -> Result<Command, Status> {
    let state = &ctx.replicated.local_view().state;
    // The command checks this again, but without a verdict there may be no model to look up.
    state
        .overridable_outcome(&task)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;

    let run = task.run().and_then(|run| state.run(&task.project, run));
    let stage = run.and_then(|run| run.stage_of(&task));
    let (Some(run), Some(stage @ Stage { kind: StageKind::Gate(gate), .. })) = (run, stage) else {
        return Err(Status::not_found("the gate no longer exists"));
    };
    let promote = gate_promotion(state, run, gate).map_err(Status::failed_precondition)?;
    let sources = unless_unavailable(|| gate_sources(&*ctx.store, state, run, stage))
        .ok_or_else(store_unavailable)?;

    Ok(Command::OverrideGate(Box::new(OverrideGate { task, principal, reason, promote, sources })))
}

/// Returns the command line that overrides the gate's rejection, or why it would be refused.
pub(super) fn command_line(state: &State, gate: &TaskKey) -> Result<String, CommandError> {
    state.overridable_outcome(gate)?;
    Ok(format!("runyard approve {gate} --override-reason TEXT"))
}

/// Says how to override the gate, or what prevents that. `None` unless it rejected its candidate.
pub(in crate::api) fn advice(state: &State, task: &Task) -> Option<String> {
    task.gate.as_ref().filter(|gate| gate.decision == GateDecision::Rejected)?;
    Some(match command_line(state, &task.key) {
        Ok(command) => format!("an admin can override the rejection for this run: `{command}`"),
        Err(refusal) => format!("the rejection cannot be overridden now: {refusal}"),
    })
}

pub(super) fn to_message(overridden: &GateOverride) -> v1::GateOverride {
    v1::GateOverride { principal: overridden.principal.clone(), reason: overridden.reason.clone() }
}
