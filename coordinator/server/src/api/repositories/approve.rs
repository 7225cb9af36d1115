//! The `ApproveRun` RPC: lets a fork's run start, or accepts a pull request's changes to its gates
//! and their tests.
//!
//! One request gives one approval, so starting a fork's run never also accepts its gates.

use runyard_history::stage_approval::approve_command;
use runyard_proto::v1::{ApproveRunRequest, ApproveRunResponse};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::entity::{CheckOutcome, GateDecision, Run, RunHold, TaskState};
use runyard_state::{ApproveGateChanges, ApproveRun, Command, State};
use tonic::Status;

use crate::context::ServerContext;

pub(super) async fn approve(
    ctx: &ServerContext,
    principal: Principal,
    request: ApproveRunRequest,
) -> Result<ApproveRunResponse, Status> {
    let project = names::parse_project(&request.project)?;
    let is_retry = already_applied(&ctx.replicated, principal.idempotency_key).await?;
    let run_ctx = ctx.with_archived(&request.project, &request.run).await?;
    let view = run_ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let state = &*view.state;
    let run = names::resolve_run(state, &project, &request.run)?;
    let Some((trigger, pull_request)) = run.policy.trigger.as_ref().zip(run.policy.pull_request())
    else {
        return Err(nothing_to_approve(state, run));
    };

    let awaits_gate_approval = state.awaits_gate_approval(run);
    let approves_start = if is_retry {
        gate_approver(state, run).is_none() && pull_request.fork
    } else {
        state.start_hold(run) == Some(RunHold::Approval)
    };
    if !is_retry {
        let name = run.name.clone();
        let user = principal.name;
        let command = if approves_start {
            Command::ApproveRun(ApproveRun { project, run: name, principal: user })
        } else if awaits_gate_approval {
            Command::ApproveGateChanges(ApproveGateChanges {
                repository: (project, trigger.repository.clone()),
                pull_request: pull_request.number,
                run: name,
                principal: user,
            })
        } else {
            return Err(nothing_to_approve(state, run));
        };
        propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;
    }

    let approval_kind = if approves_start { "run" } else { "gates" };
    principal
        .audit_details
        .set_text(format!("approved {approval_kind}, commit {}", trigger.commit));
    let pending_gates = if approves_start && awaits_gate_approval {
        pull_request.changed_gates.iter().map(ToString::to_string).collect()
    } else {
        Vec::new()
    };
    Ok(ApproveRunResponse {
        run: run.name.to_string(),
        commit: trigger.commit.clone(),
        approved: approval_kind.to_owned(),
        pending_gates,
    })
}

/// Returns the operator who approved the gate changes of the run's commit.
fn gate_approver<'a>(state: &'a State, run: &Run) -> Option<&'a str> {
    match &state.current_commit_check(run)?.outcome {
        CheckOutcome::Run { gate_approver, .. } => gate_approver.as_deref(),
        CheckOutcome::Skipped(_) | CheckOutcome::Waiting(_) | CheckOutcome::Failed(_) => None,
    }
}

/// Explains why a run needs neither kind of approval.
fn nothing_to_approve(state: &State, run: &Run) -> Status {
    let name = &run.name;
    if let Some(stage) = run.stages_awaiting_approval().next() {
        let command = approve_command(run, stage);
        return Status::failed_precondition(format!(
            "approving stage {stage} needs a reason; use `{command}`"
        ));
    }

    let tasks = || run.stages.keys().flat_map(|stage| state.stage_tasks(&run.project, name, stage));
    let waiting_gate = tasks().find(|task| {
        task.state == TaskState::Active
            && task.gate.as_ref().is_some_and(|gate| gate.decision == GateDecision::Waiting)
    });

    let reason = match (waiting_gate, run.policy.pull_request(), gate_approver(state, run)) {
        (Some(gate), ..) => format!(
            "its gate is waiting for a decision on the model; use `runyard approve {} \
             --reason TEXT`",
            gate.key
        ),
        (None, None, _) if run.policy.experiment.is_some() => {
            "it is an experiment; to release its code, merge it or use `runyard run --release`"
                .to_owned()
        }
        (None, None, _) => "it waits for nobody".to_owned(),
        (None, Some(_), Some(user)) => format!("{user} has already approved its changed gates"),
        (None, Some(pull_request), None) if state.current_commit_check(run).is_none() => format!(
            "it is not the current run of open pull request #{}; approve the run that the pull \
             request's comment names",
            pull_request.number
        ),
        (None, Some(_), None) if run.state.is_final() => {
            "it has finished, and its pull request changes no gate or test".to_owned()
        }
        (None, Some(_), None) => {
            "it is already allowed to start, and its pull request changes no gate or test"
                .to_owned()
        }
    };
    let rejected_gate = tasks().find(|task| state.overridable_outcome(&task.key).is_ok());
    let hint = rejected_gate.map_or_else(String::new, |gate| {
        format!(
            "; an admin can release its rejected model with `runyard approve {} \
             --override-reason TEXT`",
            gate.key
        )
    });
    Status::failed_precondition(format!("run {name} has nothing to approve: {reason}{hint}"))
}
