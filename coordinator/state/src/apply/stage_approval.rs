//! Asks for the approval of a stage, and applies `DecideStage`.

use runyard_pipeline::ApproverRole;
use runyard_types::{Parent, StageName, TaskKey};

use crate::command::DecideStage;
use crate::entity::{ApprovalDecision, Objection, Run, StageApproval, Task, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

const REASON_BYTES_MAX: usize = 1_000;

impl State {
    /// Returns the role that has yet to approve the task's stage.
    pub(super) fn missing_approval(&self, task: &Task) -> Option<ApproverRole> {
        let run = self.run(&task.key.project, task.key.run()?)?;
        run.missing_approval(run.definition_of(task)?, task)
    }

    /// Asks for the approval of the task's stage, unless it needs none or another task has asked.
    pub(super) fn request_approval(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
    ) -> Result<(), CommandError> {
        let role = self.tasks.get(key).and_then(|task| self.missing_approval(task));
        let (Parent::Stage { run, stage }, Some(role)) = (&key.parent, role) else { return Ok(()) };
        // A pin would otherwise ask for a second approval right after this one.
        let objections = self
            .run(&key.project, run)
            .and_then(|run| Some(self.deploy_pin_objections(run, run.stage_of(key)?)))
            .unwrap_or_default();
        let role = if objections.is_empty() { role } else { role.max(ApproverRole::Operator) };
        let reason = Objection::describe_all(&objections);
        let request =
            StageApproval { role, requested_at: self.clock.wall, decision: None, objections };
        self.record_run_asking_approval(key);

        let approvals = &mut self.run_mut(&key.project, run)?.approvals;
        if !approvals.contains_key(stage) {
            approvals.insert(stage.clone(), request);
            let event = EventKind::StageApprovalRequested {
                run: run.clone(),
                stage: stage.clone(),
                role: role.as_str().to_owned(),
                reason,
            };
            self.emit(ctx, Some(&key.project), event);
        }
        Ok(())
    }

    /// Makes the stage of a retried task ask again. A sweep reruns its trials without asking.
    pub(super) fn forget_approval(&mut self, key: &TaskKey) -> Result<(), CommandError> {
        if let Parent::Stage { run, stage } = &key.parent
            && self.tasks.get(key).is_some_and(|task| task.trial().is_none())
        {
            self.run_mut(&key.project, run)?.approvals.remove(stage);
        }
        Ok(())
    }

    pub(crate) fn decide_stage(
        &mut self,
        ctx: &mut ApplyContext,
        command: DecideStage,
    ) -> Result<CommandReply, CommandError> {
        let DecideStage { project, run, stage, approve, principal, reason } = command;
        if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
            let message = format!(
                "a decision needs a reason of at most {REASON_BYTES_MAX} bytes, which is recorded"
            );
            return Err(CommandError::Invalid { what: message });
        }
        check_awaits_approval(
            self.run(&project, &run).ok_or_else(|| self.missing_run_error(&project, &run))?,
            &stage,
        )?;

        let decision = ApprovalDecision {
            approved: approve,
            principal: principal.clone(),
            at: self.clock.wall,
            reason: reason.clone(),
        };
        if let Some(request) = self.run_mut(&project, &run)?.approvals.get_mut(&stage) {
            request.decision = Some(decision);
        }

        if approve {
            self.emit(
                ctx,
                Some(&project),
                EventKind::StageApproved { run, stage, principal, reason },
            );
            return Ok(CommandReply::Done);
        }

        let waiting: Vec<_> = self
            .stage_tasks(&project, &run, &stage)
            .filter(|task| task.state == TaskState::Waiting)
            .map(|task| task.key.clone())
            .collect();
        let rejection = EventKind::StageRejected { run, stage, principal, reason };
        let message = rejection.message();
        self.emit(ctx, Some(&project), rejection);
        for key in &waiting {
            self.transition_task(ctx, key, TaskState::Failed, &message);
        }
        Ok(CommandReply::Done)
    }
}

fn check_awaits_approval(run: &Run, stage: &StageName) -> Result<(), CommandError> {
    if run.awaited_approver(stage).is_some() {
        return Ok(());
    }

    let name = &run.name;
    let explanation = match run.approvals.get(stage).and_then(|request| request.decision.as_ref()) {
        Some(ApprovalDecision { approved: true, principal, .. }) => {
            format!("{principal} has already approved it")
        }
        Some(ApprovalDecision { principal, .. }) => {
            format!("{principal} has rejected it, and `runyard retry {name}` asks again")
        }
        None => format!("`runyard why {name}/{stage}` shows its state"),
    };
    Err(CommandError::precondition(format!(
        "stage {name}/{stage} is not waiting for approval; {explanation}"
    )))
}
