//! Asks for the approval of a stage or waives it, and applies `DecideStage`.

use runyard_pipeline_model::{ApproverRole, StageKind};
use runyard_types::{Parent, ProjectName, RunName, StageName, TaskKey};

use crate::command::{DecideStage, Resolution};
use crate::entity::{
    ApprovalDecision, Objection, ObjectionKind, Run, StageApproval, Task, TaskState,
};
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
            .and_then(|run| Some(self.known_deploy_objections(run, run.stage_of(key)?)))
            .unwrap_or_default();
        let role = if objections.is_empty() { role } else { role.max(ApproverRole::Operator) };
        self.record_run_asking_approval(key);

        if self.run_of(key)?.approvals.contains_key(stage) {
            return Ok(());
        }
        self.record_approval_request(ctx, key, role, objections)
    }

    /// Makes the task's stage wait for `role`, in place of any earlier request.
    pub(super) fn record_approval_request(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        role: ApproverRole,
        objections: Vec<Objection>,
    ) -> Result<(), CommandError> {
        let Parent::Stage { run, stage } = &key.parent else { return Ok(()) };
        let event = EventKind::StageApprovalRequested {
            run: run.clone(),
            stage: stage.clone(),
            role: role.as_str().to_owned(),
            reason: Objection::describe_all(&objections),
        };
        let request =
            StageApproval { role, requested_at: self.clock.wall, decision: None, objections };
        self.run_mut(&key.project, run)?.approvals.insert(stage.clone(), request);
        self.emit(ctx, Some(&key.project), event);
        Ok(())
    }

    /// Lets a deploy stage that has not asked for its approval begin without it.
    pub(super) fn waive_approval(&mut self, key: &TaskKey) -> Result<(), CommandError> {
        let is_deploy = matches!(self.stage_kind_of(key), Some(StageKind::Deploy(_)));
        if let Parent::Stage { run, stage } = &key.parent
            && is_deploy
            && !self.run_of(key)?.approvals.contains_key(stage)
            && self.run_mut(&key.project, run)?.waived_approvals.insert(stage.clone())
        {
            return Ok(());
        }
        Err(CommandError::precondition(format!("{key} has no approval that can be waived")))
    }

    /// Returns the waived approval that the task must ask for, because `resolution` may change something.
    pub(super) fn approval_owed_for(
        &self,
        key: &TaskKey,
        resolution: &Resolution,
    ) -> Option<(ApproverRole, Objection)> {
        // Variants and trials belong to a gate or a sweep, which has asked before it began.
        let task = self.tasks.get(key).filter(|it| it.variant.is_none() && it.trial().is_none())?;
        let run = self.run(&key.project, key.run()?)?;
        let stage = run.definition_of(task)?;
        let may_change = match resolution {
            Resolution::Queue { .. } => true,
            Resolution::Restore { .. } => stage.outputs.values().any(|it| it.register.is_some()),
            // A deploy stage asks once its revision is known.
            Resolution::Begin { .. } => !matches!(stage.kind, StageKind::Deploy(_)),
            Resolution::Skip { .. }
            | Resolution::Fail { .. }
            | Resolution::RequestApproval
            | Resolution::WaiveApproval
            | Resolution::Expand { .. } => false,
        };
        if may_change { run.owed_approval(stage) } else { None }
    }

    /// Makes the stage of a retried task ask again. A sweep reruns its trials without asking.
    pub(super) fn forget_approval(&mut self, key: &TaskKey) -> Result<(), CommandError> {
        if let Parent::Stage { run, stage } = &key.parent
            && self.tasks.get(key).is_some_and(|task| task.trial().is_none())
        {
            let run = self.run_mut(&key.project, run)?;
            run.approvals.remove(stage);
            run.waived_approvals.remove(stage);
        }
        Ok(())
    }

    fn accept_skipped_steps(
        &mut self,
        project: &ProjectName,
        run: &RunName,
        stage: &StageName,
        principal: &str,
    ) {
        let Some(run) = self.run(project, run).cloned() else { return };
        for objection in run.approvals.get(stage).iter().flat_map(|it| &it.objections) {
            if let ObjectionKind::SkippedSteps(setup) = objection.kind {
                self.accept_setup(&run, setup, principal);
            }
        }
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
            self.accept_skipped_steps(&project, &run, &stage, &principal);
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
