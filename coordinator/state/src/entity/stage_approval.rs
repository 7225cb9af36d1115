//! The approval that a stage with `approval:` asked for, and the answer.

use runyard_pipeline_model::{ApproverRole, Stage};
use runyard_types::{StageName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{Objection, ObjectionKind, Run, Task};

/// A request to let a stage start. It covers all tasks of the stage, and a retry removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageApproval {
    pub role: ApproverRole,
    pub requested_at: TimestampMs,
    pub decision: Option<ApprovalDecision>,
    /// Why the release policy asks, if the request does not come from `approval:`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objections: Vec<Objection>,
}

impl StageApproval {
    /// Returns the user who approved the request, if one has.
    pub fn approver(&self) -> Option<&str> {
        let approval = self.decision.as_ref().filter(|decision| decision.approved)?;
        Some(&approval.principal)
    }
}

/// A user's answer to a [`StageApproval`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalDecision {
    pub approved: bool,
    pub principal: String,
    pub at: TimestampMs,
    pub reason: String,
}

impl Run {
    /// Returns the role that decides on `stage`, if its `approval:` or the release policy asks for one.
    pub fn approver_role(&self, stage: &Stage) -> Option<ApproverRole> {
        self.approvals.get(&stage.name).map(|request| request.role).or(stage.approval)
    }

    /// Returns the release policy's objections to `stage` that a user has overruled.
    pub(crate) fn approved_objections(&self, stage: &Stage) -> &[Objection] {
        let request =
            self.approvals.get(&stage.name).filter(|request| request.approver().is_some());
        request.map_or(&[], |request| &request.objections)
    }

    /// Returns the role for whose decision `stage` is waiting now, if it is.
    pub fn awaited_approver(&self, stage: &StageName) -> Option<ApproverRole> {
        let request = self.approvals.get(stage)?;
        (request.decision.is_none() && self.stages.get(stage)?.waiting > 0).then_some(request.role)
    }

    /// Returns the stages that are waiting for a decision now.
    pub fn stages_awaiting_approval(&self) -> impl Iterator<Item = &StageName> {
        self.approvals.keys().filter(|stage| self.awaited_approver(stage).is_some())
    }

    /// Returns the role that has yet to approve `stage` before `task` may start. Trials and the
    /// evaluations that a gate adds (variants) exist only after their stage has started, and need
    /// none.
    pub fn missing_approval(&self, stage: &Stage, task: &Task) -> Option<ApproverRole> {
        let role = self.approver_role(stage)?;
        if task.variant.is_some() || task.trial().is_some() || self.is_approval_waived(&stage.name)
        {
            return None;
        }

        let decision =
            self.approvals.get(&stage.name).and_then(|request| request.decision.as_ref());
        decision.is_none_or(|decision| !decision.approved).then_some(role)
    }

    /// Returns whether the stage's `approval:` was waived, and the stage has not asked since.
    pub fn is_approval_waived(&self, stage: &StageName) -> bool {
        self.waived_approvals.contains(stage) && !self.approvals.contains_key(stage)
    }

    /// Returns the approval that `stage` needs before it changes anything, with its role: the highest
    /// that was waived at this stage or before it, and that no stage on the way has obtained since.
    pub(crate) fn owed_approval(&self, stage: &Stage) -> Option<(ApproverRole, Objection)> {
        if self.waived_approvals.is_empty() {
            return None;
        }

        let mut path = self.upstream(stage);
        path.push(stage);
        let is_obtained = |role: ApproverRole, waived: &Stage| {
            let later = path.iter().filter(|later| self.comes_after(later, waived));
            later
                .flat_map(|later| self.approved_objections(later))
                .any(|it| matches!(it.kind, ObjectionKind::Unapproved(given) if given >= role))
        };
        let (role, waived) = (path.iter())
            .filter(|earlier| self.is_approval_waived(&earlier.name))
            .filter_map(|waived| Some((waived.approval?, *waived)))
            .filter(|(role, waived)| !is_obtained(*role, waived))
            .max_by_key(|(role, _)| *role)?;

        let message = format!(
            "stage {} has `approval: {}`, and has not asked because nothing was going to change",
            waived.name,
            role.as_str()
        );
        Some((role, Objection { kind: ObjectionKind::Unapproved(role), message }))
    }
}
