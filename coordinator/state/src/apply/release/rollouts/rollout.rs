//! Moves a revision through its rollout steps, by time or at a user's request.
//!
//! A *follow request* asks for approval to deploy the version that a followed alias has moved to.
//! An alarm's `epoch` tells it from earlier alarms, and `affected` counts requests.

use crate::apply::release::rollbacks::AlarmReport;
use crate::command::{ControlRollout, RevisionUpdate, RolloutAction, UpdateRevision};
use crate::entity::{AlarmCause, Deployment, Revision, RevisionProgress, RevisionState, Role};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};
use crate::wording::Wording;

impl State {
    pub(crate) fn update_revision(
        &mut self,
        ctx: &mut ApplyContext,
        command: UpdateRevision,
    ) -> Result<CommandReply, CommandError> {
        let UpdateRevision { project, deployment: name, revision: number, update } = command;
        let missing = || CommandError::not_found("running revision", format!("{number} of {name}"));
        let deployment: &Deployment =
            &self.deployment(&project, &name).ok_or_else(missing)?.clone();
        let revision = deployment
            .live_revisions()
            .find(|revision| revision.number == number)
            .ok_or_else(missing)?;

        match update {
            RevisionUpdate::FinishStep { step } => {
                self.finish_step(ctx, deployment, revision, step)?
            }
            RevisionUpdate::Scale { replicas, concurrency, yields_to } => {
                self.scale(ctx, deployment, revision, replicas, concurrency, yields_to)?;
            }
            RevisionUpdate::ReplicaReady { replica, attempt } => {
                self.revision_progress_mut(deployment, revision)?
                    .ready_attempts
                    .insert(replica, attempt);
            }
            RevisionUpdate::RaiseAlarm { epoch, reason, affected, fails_nearly_all } => {
                let report = AlarmReport {
                    epoch,
                    reason,
                    affected_requests: affected,
                    fails_nearly_all,
                    cause: AlarmCause::Gateway,
                    metric: None,
                };
                self.raise_alarm(ctx, deployment, revision, report)?;
            }
            RevisionUpdate::RecordLook(look) => {
                self.record_look(ctx, deployment, revision, *look)?;
            }
            RevisionUpdate::ForgetLook => self.forget_look(deployment)?,
            RevisionUpdate::RaiseLiveAlarm { epoch } => {
                self.raise_live_alarm(ctx, deployment, revision, epoch)?;
            }
            RevisionUpdate::ExpireAlarm { epoch } => {
                self.expire_alarm(deployment, revision, epoch)?
            }
            RevisionUpdate::AwaitEvidence { step, missing } => {
                self.await_evidence(ctx, deployment, revision, step, missing)?;
            }
            RevisionUpdate::Prove => self.prove(ctx, deployment, revision)?,
            RevisionUpdate::TakeCapacity { yielded } => {
                self.take_capacity(ctx, deployment, revision, yielded)?;
            }
            RevisionUpdate::LimitWeight { permille, lacks_replicas } => {
                self.limit_weight(ctx, deployment, revision, permille, lacks_replicas)?;
            }
            RevisionUpdate::StartReplay => self.start_replay(deployment, revision)?,
            RevisionUpdate::FinishReplay { replay } => {
                self.finish_replay(ctx, deployment, revision, replay)?;
            }
            RevisionUpdate::Replace { replica, change } => {
                self.change_replacement(ctx, deployment, revision, replica, change)?;
            }
        }
        Ok(CommandReply::Done)
    }

    fn finish_step(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        index: u32,
    ) -> Result<(), CommandError> {
        let progress = &revision.progress;
        let is_held = progress.paused_by.is_some() || progress.awaits_approval;
        if revision.step().is_none() || progress.step != index || is_held {
            return Err(CommandError::precondition("the rollout has moved on, or it waits"));
        }
        let Some(request) = deployment.approval_request(revision, self.wording()) else {
            return self.take_next_step(ctx, deployment, revision);
        };

        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.awaits_approval = true;
        progress.missing_evidence = None;

        let kind = EventKind::RolloutWaiting {
            deployment: deployment.name.clone(),
            revision: revision.number,
            step: revision.describe_step().unwrap_or_default(),
            request,
        };
        self.emit(ctx, Some(&deployment.project), kind);
        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }

    fn take_next_step(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<(), CommandError> {
        match revision.next_step() {
            Some(_) => self.enter_step(ctx, deployment, revision, revision.progress.step + 1),
            None => self.leave_steps(ctx, deployment, revision),
        }
    }

    /// Gives the revision all traffic, unless it first has to replace the old revision's replicas.
    fn leave_steps(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<(), CommandError> {
        if revision.progress.weight_limit.is_none() || revision.is_past_last_step() {
            return self.give_all_traffic(ctx, deployment, revision);
        }

        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.paused_by = None;
        progress.awaits_approval = false;
        self.enter_step(ctx, deployment, revision, revision.spec.steps().len() as u32)
    }

    pub(super) fn enter_step(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        index: u32,
    ) -> Result<(), CommandError> {
        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.step = index;
        progress.missing_evidence = None;

        let mut next = Revision { state: RevisionState::Canary, ..revision.clone() };
        next.progress.step = index;
        let reason = if self.version_has_rollout_steps() {
            next.describe_step().unwrap_or_default()
        } else {
            String::new()
        };
        let Deployment { project, name, .. } = deployment;
        self.set_revision_state(ctx, project, name, next.number, next.state, &reason);
        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }

    pub(crate) fn control_rollout(
        &mut self,
        ctx: &mut ApplyContext,
        command: &ControlRollout,
    ) -> Result<CommandReply, CommandError> {
        let ControlRollout { project, deployment: name, action, principal, reason, .. } = command;
        let deployment =
            self.deployment(project, name).filter(|deployment| !deployment.is_removed());
        let deployment: &Deployment =
            &deployment.ok_or_else(|| CommandError::not_found("deployment", name))?.clone();

        let alias_follow_request = if deployment.rolling_revision().is_none() {
            self.awaited_follow_request(deployment)
        } else {
            None
        };
        if let Some(version) = command.expected_version
            && alias_follow_request.is_none_or(|request| request.version != version)
        {
            return Err(CommandError::precondition(format!(
                "version {version} is not waiting for approval; see `runyard deploy get {name}`"
            )));
        }
        if let Some(request) = alias_follow_request {
            return self.approve_follow(ctx, deployment, request, command);
        }

        let revision = check_control(deployment, command, self.wording())
            .map_err(CommandError::precondition)?;
        if *action == RolloutAction::Pause && self.has_begun_publishing(deployment, revision) {
            return Err(CommandError::precondition(format!(
                "cannot pause {name}: its `publish` command has started; `runyard rollback {name}` stops it"
            )));
        }
        if revision.approval_for(*action).is_some() {
            self.add_approver(revision.release_key(project), principal);
        }

        let action_text = match action {
            RolloutAction::Promote => "promoted",
            RolloutAction::PromoteFully => "promoted to all traffic",
            RolloutAction::Pause => "paused",
            RolloutAction::Resume => "resumed",
        };
        let kind = EventKind::RolloutControlled {
            deployment: name.clone(),
            revision: revision.number,
            action: action_text.to_owned(),
            principal: principal.clone(),
            reason: reason.clone(),
        };
        self.emit(ctx, Some(project), kind);

        let progress = self.revision_progress_mut(deployment, revision)?;
        match action {
            RolloutAction::Pause => progress.paused_by = Some(principal.clone()),
            RolloutAction::Resume => {
                progress.paused_by = None;
                // The pause must not count against the timeout for starting replicas. Entering the
                // state again restarts that timeout.
                if let state @ RevisionState::Starting = revision.state {
                    let no_reason = "";
                    self.set_revision_state(ctx, project, name, revision.number, state, no_reason);
                } else if revision.is_below_target_weight() {
                    self.enter_step(ctx, deployment, revision, revision.progress.step)?;
                }
            }
            RolloutAction::Promote => {
                progress.awaits_approval = false;
                self.take_next_step(ctx, deployment, revision)?;
            }
            RolloutAction::PromoteFully => self.leave_steps(ctx, deployment, revision)?,
        }

        self.describe_rollout_on_task(deployment, revision);
        Ok(CommandReply::Revision(revision.number))
    }

    /// Makes the deploy task's reason say what its rollout is doing now. `deployment` and `revision`
    /// may be copies from before the current command.
    pub(in crate::apply::release) fn describe_rollout_on_task(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
    ) {
        if !self.version_has_rollout_steps() {
            return;
        }

        let updated = self.deployment(&deployment.project, &deployment.name);
        let status = updated.and_then(|updated| updated.describe_rollout(self.wording()));
        if let (Some(status), Some(task)) = (status, &revision.task)
            && self.is_waiting_for_revision(task, revision.number)
            && let Ok(task) = self.task_mut(task)
        {
            task.reason = format!("{} {status}", deployment.name);
        }
    }

    pub(in crate::apply::release) fn revision_progress_mut(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<&mut RevisionProgress, CommandError> {
        let entity = self.deployment_mut(&deployment.project, &deployment.name)?;
        let progress = entity.revision_mut(revision.number).map(|stored| &mut stored.progress);
        progress.ok_or_else(|| CommandError::not_found("revision", revision.number))
    }
}

/// Returns the rolling revision if the user may do this to it now.
fn check_control<'a>(
    deployment: &'a Deployment,
    command: &ControlRollout,
    wording: Wording,
) -> Result<&'a Revision, String> {
    let name = &deployment.name;
    let hint = format!("see `runyard deploy get {name}`");
    let revision = deployment
        .rolling_revision()
        .ok_or_else(|| format!("{name} has no rollout in progress; {hint}"))?;
    let Revision { number, progress, .. } = revision;
    if command
        .expected_revision_and_step
        .is_some_and(|expected| expected != (*number, progress.step))
    {
        return Err(format!("the rollout of {name} has moved on meanwhile; {hint}"));
    }

    let required_role = revision.role_for(command.action);
    if command.role < required_role {
        return Err(format!("this needs the {} role in the project", required_role.as_str()));
    }

    match command.action {
        RolloutAction::Pause if deployment.serving.is_none() => {
            Err(format!("cannot pause revision {number}: no other revision of {name} is serving"))
        }
        RolloutAction::Resume if progress.paused_by.is_none() => {
            Err(format!("the rollout of {name} is not paused; {hint}"))
        }
        RolloutAction::Pause | RolloutAction::Resume => Ok(revision),
        RolloutAction::Promote | RolloutAction::PromoteFully => {
            if revision.state != RevisionState::Canary {
                let status = deployment.describe_rollout(wording).unwrap_or_default();
                return Err(format!("cannot promote {name} before its first step: {status}"));
            }
            if revision.approval_for(command.action).is_some() && command.reason.trim().is_empty() {
                return Err("an approval needs a reason; add `--reason TEXT`".to_owned());
            }
            Ok(revision)
        }
    }
}

impl Revision {
    /// Returns the least role that may do this to the rollout. A submitter can only give an approval
    /// that is due, and cannot shorten a step or override a pause.
    pub fn role_for(&self, action: RolloutAction) -> Role {
        let is_due = self.progress.awaits_approval && self.progress.paused_by.is_none();
        match self.approval_for(action) {
            Some(role) if is_due && action == RolloutAction::Promote => role,
            role => role.unwrap_or(Role::Operator).max(Role::Operator),
        }
    }

    /// Returns the highest role among the approvals that the action gives.
    fn approval_for(&self, action: RolloutAction) -> Option<Role> {
        let steps_passed = match action {
            RolloutAction::Promote => 1,
            RolloutAction::PromoteFully => usize::MAX,
            RolloutAction::Pause | RolloutAction::Resume => 0,
        };
        let steps =
            self.spec.steps().into_iter().skip(self.progress.step as usize).take(steps_passed);
        steps.filter_map(|step| step.approval).max().map(Role::from)
    }
}
