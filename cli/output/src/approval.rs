//! Describes the approvals of a run's stages.

use runyard_proto::v1;
use runyard_types::states::{ApprovalState, ReasonKind};

use crate::time;

/// Returns the stages whose start or whose verdict waits for `runyard approve`.
pub fn stages_awaiting_approval(run: &v1::Run) -> impl Iterator<Item = &v1::Stage> {
    run.stages.iter().filter(|stage| awaits_approval(stage) || is_waiting_gate(stage))
}

pub(crate) fn is_waiting_gate(stage: &v1::Stage) -> bool {
    stage.reason_kind == ReasonKind::AwaitsApprover
}

pub(crate) fn awaits_approval(stage: &v1::Stage) -> bool {
    stage.approval.as_ref().is_some_and(|approval| approval.state == ApprovalState::Waiting)
}

/// Says how to approve a waiting stage, or who decided, when and why. The text is not escaped.
pub fn describe_approval(run: &v1::Run, stage: &v1::Stage) -> Option<String> {
    let v1::StageApproval { role, state, principal, reason, decided_ms, objections, .. } =
        stage.approval.as_ref()?;
    let (run, stage) = (&run.name, &stage.name);
    let cause =
        if objections.is_empty() { String::new() } else { format!(" ({})", objections.join("; ")) };

    match ApprovalState::parse(state)? {
        ApprovalState::Waiting => Some(format!(
            "{stage} is waiting for approval by the {role} role{cause}: `runyard approve \
             {run}/{stage} --reason TEXT`"
        )),
        ApprovalState::Approved | ApprovalState::Rejected => Some(format!(
            "{stage} was {state} by {principal} at {}: {reason}{cause}",
            time(*decided_ms)
        )),
        ApprovalState::Undecided => None,
    }
}
