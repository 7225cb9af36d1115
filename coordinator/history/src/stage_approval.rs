//! Describes the approval of a stage for clients.

use runyard_pipeline_model::StageKind;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Objection, Run};
use runyard_types::StageName;
use runyard_types::states::ApprovalState;

/// Returns the state of a stage's approval, or `None` if it needs none.
pub fn approval_view(run: &Run, stage: &StageName) -> Option<v1::StageApproval> {
    let role = run.approver_role(run.pipeline.stage(stage.as_str())?)?;
    let request = run.approvals.get(stage);
    let decision = request.and_then(|request| request.decision.as_ref());
    let state = match decision {
        Some(decision) if decision.approved => ApprovalState::Approved,
        Some(_) => ApprovalState::Rejected,
        None if run.awaited_approver(stage).is_some() => ApprovalState::Waiting,
        None => ApprovalState::Undecided,
    };

    Some(v1::StageApproval {
        role: role.as_str().to_owned(),
        state: state.into(),
        requested_ms: request.map_or(0, |request| request.requested_at.0),
        principal: decision.map(|decision| decision.principal.clone()).unwrap_or_default(),
        decided_ms: decision.map_or(0, |decision| decision.at.0),
        reason: decision.map(|decision| decision.reason.clone()).unwrap_or_default(),
        objections: request
            .iter()
            .flat_map(|request| &request.objections)
            .map(|objection| objection.message.clone())
            .collect(),
    })
}

/// Says whose approval a stage is waiting for, or returns `None` if it is not waiting for one.
pub fn describe_awaited_approval(run: &Run, stage: &StageName) -> Option<String> {
    let role = run.awaited_approver(stage)?.as_str();
    let reason = Objection::describe_all(&run.approvals.get(stage)?.objections);
    let separator = if reason.is_empty() { "" } else { ": " };
    Some(format!("waiting for approval by the {role} role{separator}{reason}"))
}

/// Names the model version and the commit that a deploy stage would serve.
pub fn describe_candidate(state: &State, run: &Run, stage: &StageName) -> Option<String> {
    let stage = run.pipeline.stage(stage.as_str())?;
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    let version = state.stage_model(run, stage, &deploy.model).ok()?.version.number;

    let code = match run.git.commit.as_str() {
        "" => String::new(),
        commit if run.git.dirty => format!(" with commit {commit:.8} and uncommitted changes"),
        commit => format!(" with commit {commit:.8}"),
    };
    Some(format!("it would deploy {}@{version}{code} to {}", deploy.model.name, deploy.name))
}

/// Returns the command line that approves a stage.
pub fn approve_command(run: &Run, stage: &StageName) -> String {
    format!("runyard approve {}/{stage} --reason TEXT", run.name)
}
