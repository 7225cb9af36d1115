//! The lifecycle of a revision. The leader advances a revision; a gateway can only fail it or roll
//! it back.

use runyard_pipeline::StageKind;
use runyard_types::{DeploymentName, ProjectName, TaskKey};

use super::rollout::RevisionOf;
use crate::command::{AdvanceRevision, ReportRevision, RevisionOutcome, RevisionStep};
use crate::entity::{Deployment, Revision, RevisionState, TaskState, VersionStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl Deployment {
    /// The only function that changes which revision serves.
    pub(super) fn set_serving(&mut self, revision: Option<u32>) {
        (self.serving, self.made_room) = (revision, None);
    }
}

impl State {
    pub(crate) fn advance_revision(
        &mut self,
        ctx: &mut ApplyContext,
        command: &AdvanceRevision,
    ) -> Result<CommandReply, CommandError> {
        let AdvanceRevision { project, deployment: name, revision: number, to, reason } = command;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let revision = deployment
            .revision(*number)
            .ok_or_else(|| CommandError::not_found("revision", format!("{number} of {name}")))?;
        if *number <= deployment.latch && *to != RevisionStep::Retire {
            return Err(CommandError::precondition(format!(
                "{name} revision {number} was rolled back; revisions up to {} cannot be advanced",
                deployment.latch
            )));
        }
        let before = deployment.serving.filter(|serving| serving != number);
        match (to, revision.state) {
            (RevisionStep::Canary | RevisionStep::Serving | RevisionStep::MakeRoom, _)
                if revision.progress.paused_by.is_some() =>
            {
                return Err(CommandError::precondition(format!("the rollout of {name} is paused")));
            }
            (RevisionStep::Canary, RevisionState::Starting) if before.is_some() => {
                self.enter_step(ctx, (&deployment, revision), 0)?;
            }
            (RevisionStep::Serving, RevisionState::Starting | RevisionState::Canary) => {
                self.give_all_traffic(ctx, (&deployment, revision))?;
            }
            (RevisionStep::Retire, RevisionState::Warm) => {
                let why = if reason.is_empty() { "no longer kept warm" } else { reason.as_str() };
                let to = RevisionState::Retired;
                self.set_revision_state(ctx, project, name, *number, to, why);
                self.stop_replicas(ctx, project, name, *number, "replaced");
            }
            (RevisionStep::MakeRoom, RevisionState::Starting) if before.is_some() => {
                let Some(before) = before else { return Ok(CommandReply::Done) };
                let why = if self.has_release_policy() {
                    format!(
                        "stopped to free capacity for revision {number}; it is restarted if that fails"
                    )
                } else {
                    format!(
                        "stopped for revision {number}, for there is no room for both; it is started anew if that fails"
                    )
                };
                let to = RevisionState::Retired;
                self.set_revision_state(ctx, project, name, before, to, &why);
                self.stop_replicas(ctx, project, name, before, &why);
                let entity = self.deployment_mut(project, name)?;
                entity.set_serving(None);
                entity.made_room = Some(before);
            }
            (_, state) => {
                return Err(CommandError::precondition(format!(
                    "{name} revision {number} is {}",
                    state.as_str()
                )));
            }
        }
        Ok(CommandReply::Done)
    }

    /// Completes a rollout: the revision serves, and its predecessor becomes warm.
    pub(super) fn give_all_traffic(
        &mut self,
        ctx: &mut ApplyContext,
        of @ (deployment, revision): RevisionOf<'_>,
    ) -> Result<(), CommandError> {
        let (project, name, number) = (&deployment.project, &deployment.name, revision.number);
        let before = deployment.serving.filter(|serving| *serving != number);
        let progress = self.revision_progress_mut(of)?;
        (progress.paused_by, progress.awaits_approval) = (None, false);
        self.set_revision_state(ctx, project, name, number, RevisionState::Serving, "");
        let entity = self.deployment_mut(project, name)?;
        entity.set_serving(Some(number));
        // The revision being rolled back may have been stopped to free capacity, so it can differ
        // from `before`.
        let left = entity.leaving.take();
        if let Some(bad) = left {
            self.abort_revision(ctx, project, name, bad, RevisionState::RolledBack, "rolled back")?;
        }
        if let Some(before) = before.filter(|before| left != Some(*before)) {
            let why = format!("replaced by revision {number}");
            self.set_revision_state(ctx, project, name, before, RevisionState::Warm, &why);
        }
        self.set_model_version_status(project, name, number, VersionStatus::Served);
        self.set_served_since_rollback((project, name), revision.spec.model_root, true);
        self.clear_model_of(deployment, revision);
        if let Some(task) = &revision.task
            && self.is_waiting_for_revision(task, number)
        {
            let reason = format!("{name} revision {number} serves");
            self.transition_task(ctx, task, TaskState::Succeeded, &reason);
        }
        Ok(())
    }

    pub(crate) fn report_revision(
        &mut self,
        ctx: &mut ApplyContext,
        command: ReportRevision,
    ) -> Result<CommandReply, CommandError> {
        let ReportRevision { project, deployment: name, revision: number, what, requests, errors } =
            command;
        let deployment = self
            .deployment(&project, &name)
            .ok_or_else(|| CommandError::not_found("deployment", &name))?
            .clone();
        let revision = deployment
            .revision(number)
            .ok_or_else(|| CommandError::not_found("revision", format!("{number} of {name}")))?;
        let state = revision.state;
        let allowed = match &what {
            RevisionOutcome::Counted => true,
            RevisionOutcome::Failed { .. } => state == RevisionState::Starting,
            RevisionOutcome::RolledBack { .. } => {
                matches!(state, RevisionState::Canary | RevisionState::Serving)
            }
        };
        if !allowed {
            return Err(CommandError::precondition(format!(
                "{name} revision {number} is {}",
                state.as_str()
            )));
        }
        if let Some(revision) = self.deployment_mut(&project, &name)?.revision_mut(number) {
            revision.requests = revision.requests.max(requests);
            revision.errors = revision.errors.max(errors);
        }
        match what {
            RevisionOutcome::Counted => {}
            RevisionOutcome::Failed { reason } => {
                self.fail_starting_revision(
                    ctx,
                    (&project, &name),
                    number,
                    ("failed start", &reason),
                )?;
            }
            RevisionOutcome::RolledBack { reason, affected } => {
                self.record_gateway_rollback(ctx, (&project, &name), number, &reason, affected)?;
            }
        }
        Ok(CommandReply::Done)
    }

    /// Fails a revision that has never served, and continues without it. `what` describes the event
    /// in the alias history, and `reason` explains it.
    pub(super) fn fail_starting_revision(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        number: u32,
        (what, reason): (&str, &str),
    ) -> Result<(), CommandError> {
        self.abort_revision(ctx, project, name, number, RevisionState::Failed, reason)?;
        self.recover_from_failed_revision(ctx, (project, name), number, what)
    }

    /// Recovers after revision `number` fails to reach serving.
    ///
    /// Its alias moves back to the baseline for the next candidate, which is normally the serving
    /// revision. A revision that was stopped to free capacity is recreated.
    ///
    /// If the serving revision is itself being rolled back, it is not a valid baseline, and another
    /// revision replaces it if one is available.
    pub(super) fn recover_from_failed_revision(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        number: u32,
        what: &str,
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(()) };
        let (Some(standing), Some(ended)) = (deployment.standing(), deployment.revision(number))
        else {
            return Ok(());
        };
        let is_bad = deployment.leaving == Some(standing.number);
        let next = if is_bad {
            self.replacement_rollback_target(&deployment, standing, ended)
        } else {
            Some(standing)
        };
        let by = format!("{what} of {name} revision {number}");
        if let Some(baseline) = self.baseline(&deployment, standing, ended) {
            self.move_alias_back(ctx, names, (ended, baseline), &by);
        }
        let why = format!("revision {} was rolled back", standing.number);
        match next {
            Some(warm) if is_bad && warm.state == RevisionState::Warm => {
                self.go_back(ctx, names, (standing.number, warm.number), &by, &why, 0)
            }
            _ if deployment.made_room.is_some() => {
                self.recreate_revision_as_serving(ctx, names, (standing, next.unwrap_or(standing)))
            }
            Some(earlier) if is_bad => {
                self.recreate_earlier_revision(ctx, names, (standing, earlier), &by, &why, 0)
            }
            _ => Ok(()),
        }
    }

    /// Recreates `next` as a new revision while nothing is running. `next` is either `stopped`,
    /// which was stopped to free capacity, or its replacement.
    ///
    /// The revision has served before, so it is marked as serving immediately: its replicas restart
    /// as often as needed, and the next rollout does not wait for it.
    fn recreate_revision_as_serving(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        (stopped, next): (&Revision, &Revision),
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let number =
            self.new_revision(ctx, names, next.spec.for_restart(), None, next.release.clone())?;
        let entity = self.deployment_mut(project, name)?;
        entity.set_serving(Some(number));
        let is_bad = entity.leaving.take().is_some();
        let is_same = next.number == stopped.number;
        if is_bad && is_same {
            // There is no better revision, so carry the rolled-back status over to the new number.
            entity.leaving = Some(number);
            entity.latch = entity.latch.max(number);
        }
        let why = if self.has_release_policy() {
            "restarted, because no other revision is running"
        } else {
            "started anew, for nothing else is up"
        };
        self.set_revision_state(ctx, project, name, number, RevisionState::Serving, why);
        if is_bad {
            let to = RevisionState::RolledBack;
            self.set_revision_state(ctx, project, name, stopped.number, to, "rolled back");
            if !is_same {
                self.mark_model_rolled_back(ctx, names, stopped, next);
            }
        }
        Ok(())
    }

    /// Ends a revision: sets its `state`, stops its replicas, and fails the deploy task that is
    /// waiting for it. Other revisions are unaffected.
    pub(super) fn abort_revision(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        state: RevisionState,
        reason: &str,
    ) -> Result<(), CommandError> {
        self.set_revision_state(ctx, project, name, number, state, reason);
        self.stop_replicas(ctx, project, name, number, reason);
        let task = self
            .deployment(project, name)
            .and_then(|deployment| deployment.revision(number))
            .and_then(|revision| revision.task.clone());
        if let Some(task) = task
            && self.is_waiting_for_revision(&task, number)
        {
            let message = self.prefix_serving_revision((project, name), number, state, reason);
            self.transition_task(ctx, &task, TaskState::Failed, &message);
        }
        Ok(())
    }

    /// Returns a deploy task's failure reason, prefixed with what users want to know first: which
    /// revision serves now.
    fn prefix_serving_revision(
        &self,
        (project, name): (&ProjectName, &DeploymentName),
        number: u32,
        state: RevisionState,
        reason: &str,
    ) -> String {
        let deployment = self.deployment(project, name).filter(|_| self.reports_serving_revision());
        let Some(deployment) = deployment else { return reason.to_owned() };
        let message = match (state, deployment.serving) {
            (RevisionState::RolledBack, Some(to)) => format!("rolled back to revision {to}"),
            // Do not name a revision that is itself being rolled back, because it may be replaced
            // at once.
            (RevisionState::Failed, Some(to)) if deployment.leaving != Some(to) => {
                if self.has_release_policy() {
                    format!("revision {number} failed, and revision {to} keeps serving")
                } else {
                    format!("revision {number} did not come to serve, revision {to} goes on")
                }
            }
            _ => return reason.to_owned(),
        };
        if reason.is_empty() { message } else { format!("{message}: {reason}") }
    }

    /// Returns whether the deploy task is waiting for `revision`. A retried task waits for a
    /// different one.
    pub(super) fn is_waiting_for_revision(&self, task: &TaskKey, revision: u32) -> bool {
        self.tasks
            .get(task)
            .is_some_and(|task| task.state == TaskState::Active && task.revision == Some(revision))
    }

    /// Aborts the unfinished rollout of a cancelled deploy task.
    pub(in crate::apply) fn abort_cancelled_rollout(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        reason: &str,
    ) {
        let Some(StageKind::Deploy(deploy)) = self.kind_of(task) else { return };
        let name = deploy.name.clone();
        let Some(number) = self.tasks.get(task).and_then(|task| task.revision) else { return };
        let Some(deployment) = self.deployment(&task.project, &name).cloned() else { return };
        if !deployment.revision(number).is_some_and(|revision| revision.state.is_rolling()) {
            return;
        }
        let to = RevisionState::Failed;
        self.set_revision_state(ctx, &task.project, &name, number, to, reason);
        self.stop_replicas(ctx, &task.project, &name, number, reason);
        // Cannot fail: the deployment was looked up above.
        let _ = self.recover_from_failed_revision(
            ctx,
            (&task.project, &name),
            number,
            "cancelled rollout",
        );
    }

    pub(super) fn set_revision_state(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        state: RevisionState,
        reason: &str,
    ) {
        let elapsed = self.clock.elapsed;
        let Ok(deployment) = self.deployment_mut(project, name) else { return };
        let Some(revision) = deployment.revision_mut(number) else { return };
        revision.state = state;
        revision.since = elapsed;
        revision.reason = reason.to_owned();
        let kind = EventKind::RevisionMoved {
            deployment: name.clone(),
            revision: number,
            state: state.as_str().to_owned(),
            reason: reason.to_owned(),
        };
        self.emit(ctx, Some(project), kind);
    }

    /// Sets the status of a revision's model version. The latest status wins, because a rolled-back
    /// model may serve again with different code or at a user's request.
    pub(super) fn set_model_version_status(
        &mut self,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        status: VersionStatus,
    ) {
        let Some(spec) = self
            .deployment(project, name)
            .and_then(|deployment| deployment.revision(number))
            .map(|revision| (revision.spec.model.clone(), revision.spec.model_version))
        else {
            return;
        };
        let (model, version) = spec;
        if let Some(model) =
            self.models.get_mut(&(project.clone(), model)).map(std::sync::Arc::make_mut)
            && let Some(version) = usize::try_from(version)
                .ok()
                .and_then(|v| model.versions.get_mut(v.wrapping_sub(1)))
        {
            version.status = status;
        }
    }
}
