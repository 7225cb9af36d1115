//! The lifecycle of a revision. The leader advances a revision; a gateway can only fail it or roll
//! it back.
//!
//! A *warm* revision has been replaced, but keeps its replicas for a rollback. A revision's
//! `task` is the deploy task that created it. `wording()` has the messages of this state version.

use runyard_pipeline_model::StageKind;
use runyard_types::FrozenText::RolledBack;
use runyard_types::{DeploymentName, ProjectName, TaskKey};

use super::RevisionCause;
use crate::apply::release::DeploymentKey;
use crate::apply::release::rollbacks::{GATEWAY_WATCH, RollbackDetails, is_recreated_by_rollback};
use crate::command::{AdvanceRevision, ReportRevision, RevisionOutcome, RevisionStep};
use crate::entity::{Deployment, Revision, RevisionState, TaskState, VersionStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl Deployment {
    /// The only function that changes which revision serves.
    pub(in crate::apply::release) fn set_serving(&mut self, revision: Option<u32>) {
        self.serving = revision;
        self.stopped_for_capacity = None;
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
        if *number <= deployment.highest_rolled_back && *to != RevisionStep::Retire {
            return Err(CommandError::precondition(format!(
                "{name} revision {number} was rolled back; revisions up to {} cannot be advanced",
                deployment.highest_rolled_back
            )));
        }

        let previous = deployment.serving.filter(|serving| serving != number);
        match (to, revision.state) {
            (RevisionStep::Canary | RevisionStep::Serving | RevisionStep::MakeRoom, _)
                if revision.progress.paused_by.is_some() =>
            {
                return Err(CommandError::precondition(format!("the rollout of {name} is paused")));
            }
            _ if revision.spec.is_published()
                && !(*to == RevisionStep::Serving && self.has_published(&deployment, revision)) =>
            {
                return Err(CommandError::precondition(format!(
                    "{name} revision {number} goes live only when its `publish` command succeeds"
                )));
            }
            _ if deployment.awaits_replay(revision) => {
                return Err(CommandError::precondition(format!(
                    "{name} revision {number} waits for its replay"
                )));
            }
            (RevisionStep::Canary, RevisionState::Starting) if previous.is_some() => {
                let first_step = 0;
                self.enter_step(ctx, &deployment, revision, first_step)?;
            }
            (RevisionStep::Serving, RevisionState::Starting | RevisionState::Canary) => {
                self.give_all_traffic(ctx, &deployment, revision)?;
            }
            (RevisionStep::Retire, RevisionState::Warm) => {
                let reason =
                    if reason.is_empty() { "no longer kept warm" } else { reason.as_str() };
                let to = RevisionState::Retired;
                self.set_revision_state(ctx, project, name, *number, to, reason);
                self.stop_replicas(ctx, project, name, *number, "replaced");
            }
            (RevisionStep::MakeRoom, RevisionState::Starting) if previous.is_some() => {
                let Some(previous) = previous else { return Ok(CommandReply::Done) };
                let reason = self.wording().revision_stopped_for(number);
                let to = RevisionState::Retired;
                self.set_revision_state(ctx, project, name, previous, to, &reason);
                self.stop_replicas(ctx, project, name, previous, &reason);

                let stored_deployment = self.deployment_mut(project, name)?;
                stored_deployment.set_serving(None);
                stored_deployment.stopped_for_capacity = Some(previous);

                if self.version_keeps_deployments_up() {
                    let skipped_steps = if revision.spec.steps().is_empty() {
                        ""
                    } else {
                        ", and its steps are skipped"
                    };
                    let message = format!(
                        "there is no capacity beside revision {previous}, so no request is served until \
                         it is ready{skipped_steps}"
                    );
                    let notifies = !skipped_steps.is_empty();
                    self.warn_about_revision(ctx, &deployment, revision, message, notifies);
                }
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
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<(), CommandError> {
        let Deployment { project, name, .. } = deployment;
        let number = revision.number;
        let previous = deployment.serving.filter(|serving| *serving != number);

        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.paused_by = None;
        progress.awaits_approval = false;
        progress.weight_limit = None;
        progress.missing_evidence = None;

        let no_reason = "";
        self.set_revision_state(ctx, project, name, number, RevisionState::Serving, no_reason);
        let stored_deployment = self.deployment_mut(project, name)?;
        stored_deployment.set_serving(Some(number));

        // The revision being rolled back may have been stopped to free capacity, so it can differ
        // from `previous`.
        let rolled_back = stored_deployment.rolling_back_from.take();
        if let Some(bad) = rolled_back {
            let reason = self.rolled_back_reason((project, name), bad);
            self.abort_revision(ctx, project, name, bad, RevisionState::RolledBack, &reason)?;
        }
        if let Some(previous) = previous.filter(|previous| rolled_back != Some(*previous)) {
            let reason = format!("replaced by revision {number}");
            let is_published = revision.spec.is_published();
            let to = if is_published { RevisionState::Retired } else { RevisionState::Warm };
            self.set_revision_state(ctx, project, name, previous, to, &reason);
        }

        self.set_model_version_status(project, name, number, VersionStatus::Served);
        let has_served = true;
        self.set_served_since_rollback((project, name), revision.spec.model_root, has_served);
        self.stop_blaming_model_of(deployment, revision);
        self.forget_cancelled_canaries(deployment, revision);
        if is_recreated_by_rollback(deployment, revision)
            && self.is_release_rolled_back(deployment, revision)
        {
            self.free_skipped_release(deployment, revision);
        }

        if let Some(task) = &revision.task
            && self.is_waiting_for_revision(task, number)
        {
            let mut reason = if revision.spec.is_published() {
                format!("{name} revision {number} is published")
            } else {
                self.wording().deploy_succeeded(name, number)
            };
            if let Some(replay) = &revision.progress.replay {
                reason = format!("{reason} ({})", replay.summary());
            }
            self.transition_task(ctx, task, TaskState::Succeeded, &reason);
        }
        Ok(())
    }

    /// Returns the reason of a revision that kept serving after its rollback, and now stops.
    fn rolled_back_reason(&self, (project, name): DeploymentKey<'_>, number: u32) -> String {
        match self.releases.rollback_holds.get(&(project.clone(), (name.clone(), number))) {
            Some(hold) if self.version_requires_evidence() => {
                format!("{RolledBack} {}", hold.rollback.cause)
            }
            _ => RolledBack.to_string(),
        }
    }

    pub(crate) fn report_revision(
        &mut self,
        ctx: &mut ApplyContext,
        command: ReportRevision,
    ) -> Result<CommandReply, CommandError> {
        let ReportRevision {
            project,
            deployment: name,
            revision: number,
            outcome,
            requests,
            errors,
        } = command;
        let deployment = self
            .deployment(&project, &name)
            .ok_or_else(|| CommandError::not_found("deployment", &name))?
            .clone();
        let revision = deployment
            .revision(number)
            .ok_or_else(|| CommandError::not_found("revision", format!("{number} of {name}")))?;

        let state = revision.state;
        let is_allowed = match &outcome {
            // Only updates the request and error counts.
            RevisionOutcome::Counted => true,
            // A canary fails, without blame for its model, if its nodes are lost.
            RevisionOutcome::Failed { .. } => {
                state == RevisionState::Starting
                    || state == RevisionState::Canary && self.version_keeps_deployments_up()
            }
            RevisionOutcome::RolledBack { .. } => {
                matches!(state, RevisionState::Canary | RevisionState::Serving)
            }
        };
        if !is_allowed {
            return Err(CommandError::precondition(format!(
                "{name} revision {number} is {}",
                state.as_str()
            )));
        }

        if let Some(revision) = self.deployment_mut(&project, &name)?.revision_mut(number) {
            revision.requests = revision.requests.max(requests);
            revision.errors = revision.errors.max(errors);
        }

        match outcome {
            RevisionOutcome::Counted => {}
            RevisionOutcome::Failed { reason } => {
                self.fail_starting_revision(
                    ctx,
                    (&project, &name),
                    number,
                    "failed start",
                    &reason,
                )?;
            }
            RevisionOutcome::RolledBack { reason, affected } => {
                let details = RollbackDetails {
                    by: GATEWAY_WATCH,
                    reason: &reason,
                    affected_requests: affected,
                };
                self.roll_back_automatically(ctx, (&project, &name), number, details)?;
            }
        }
        Ok(CommandReply::Done)
    }

    /// Fails a revision that has never served, and continues without it. `occasion` describes the event
    /// in the alias history, and `reason` explains it.
    pub(in crate::apply::release) fn fail_starting_revision(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        number: u32,
        occasion: &str,
        reason: &str,
    ) -> Result<(), CommandError> {
        self.abort_revision(ctx, project, name, number, RevisionState::Failed, reason)?;
        self.recover_from_failed_revision(ctx, (project, name), number, occasion)
    }

    /// Recovers after revision `number` fails to reach serving.
    ///
    /// Its alias moves back to the baseline for the next candidate, which is normally the serving
    /// revision. A revision that was stopped to free capacity is recreated.
    ///
    /// If the serving revision is itself being rolled back, another revision replaces it if one is
    /// available.
    pub(in crate::apply::release) fn recover_from_failed_revision(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key: DeploymentKey<'_>,
        number: u32,
        occasion: &str,
    ) -> Result<(), CommandError> {
        let (project, name) = deployment_key;
        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(()) };
        let (Some(serving), Some(ended)) =
            (deployment.serving_or_stopped_for_capacity(), deployment.revision(number))
        else {
            return Ok(());
        };

        let is_rolling_back = deployment.rolling_back_from == Some(serving.number);
        let next = if is_rolling_back {
            self.replacement_rollback_target(&deployment, serving, ended)
        } else {
            Some(serving)
        };

        let by = format!("{occasion} of {name} revision {number}");
        if let Some(baseline) = self.baseline_revision(&deployment, serving, ended) {
            self.move_alias_back(ctx, deployment_key, ended, baseline, &by);
        } else if self.version_keeps_guarantees() {
            self.return_aliases_to_serving(ctx, &deployment, [ended, serving], &by);
        }

        let reason = format!("revision {} was rolled back", serving.number);
        let details = RollbackDetails { by: &by, reason: &reason, affected_requests: 0 };
        match next {
            Some(warm) if is_rolling_back && warm.state == RevisionState::Warm => {
                self.roll_back_to_running(ctx, deployment_key, serving.number, warm.number, details)
            }
            _ if deployment.stopped_for_capacity.is_some() => self.recreate_revision_as_serving(
                ctx,
                deployment_key,
                serving,
                next.unwrap_or(serving),
            ),
            Some(earlier) if is_rolling_back => {
                self.recreate_earlier_revision(ctx, deployment_key, serving, earlier, details)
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
        deployment_key: DeploymentKey<'_>,
        stopped: &Revision,
        next: &Revision,
    ) -> Result<(), CommandError> {
        let (project, name) = deployment_key;
        let number = self.start_revision(
            ctx,
            deployment_key,
            next.spec.for_restart(),
            RevisionCause::Restart,
            next.release.clone(),
        )?;
        let stored_deployment = self.deployment_mut(project, name)?;
        stored_deployment.set_serving(Some(number));

        let was_rolling_back = stored_deployment.rolling_back_from.take().is_some();
        let is_same = next.number == stopped.number;
        if was_rolling_back && is_same {
            // There is no better revision, so carry the rolled-back status over to the new number.
            stored_deployment.rolling_back_from = Some(number);
            stored_deployment.highest_rolled_back =
                stored_deployment.highest_rolled_back.max(number);
        }

        let reason = self.wording().revision_restarted();
        self.set_revision_state(ctx, project, name, number, RevisionState::Serving, &reason);

        if was_rolling_back {
            let to = RevisionState::RolledBack;
            let reason = self.rolled_back_reason(deployment_key, stopped.number);
            self.set_revision_state(ctx, project, name, stopped.number, to, &reason);
            if !is_same {
                self.mark_model_rolled_back(ctx, deployment_key, stopped, next);
            }
        }
        Ok(())
    }

    /// Ends a revision: sets its `state`, stops its replicas, and fails the deploy task that is
    /// waiting for it. The serving revision gets back the replicas that it had yielded.
    pub(in crate::apply::release) fn abort_revision(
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
        if state != RevisionState::Retired {
            self.restore_serving_replicas(ctx, (project, name), number);
        }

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
        (project, name): DeploymentKey<'_>,
        number: u32,
        state: RevisionState,
        reason: &str,
    ) -> String {
        if !self.version_reports_serving_revision() {
            return reason.to_owned();
        }
        let Some(deployment) = self.deployment(project, name) else { return reason.to_owned() };

        let message = match (state, deployment.serving) {
            (RevisionState::RolledBack, Some(serving)) => {
                format!("{RolledBack} to revision {serving}")
            }
            // Do not name a revision that is itself being rolled back, because it may be replaced
            // at once.
            (RevisionState::Failed, Some(serving))
                if deployment.rolling_back_from != Some(serving) =>
            {
                if deployment.is_published() {
                    format!(
                        "revision {number} failed, so revision {serving} is being published again"
                    )
                } else {
                    self.wording().deploy_failed(number, serving)
                }
            }
            _ => return reason.to_owned(),
        };
        if reason.is_empty() { message } else { format!("{message}: {reason}") }
    }

    /// Returns whether the deploy task is waiting for `revision`. A retried task waits for a
    /// different one.
    pub(in crate::apply::release) fn is_waiting_for_revision(
        &self,
        task: &TaskKey,
        revision: u32,
    ) -> bool {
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
        let Some(StageKind::Deploy(deploy)) = self.stage_kind_of(task) else { return };
        let name = deploy.name.clone();
        let Some(number) = self.tasks.get(task).and_then(|task| task.revision) else { return };
        let Some(deployment) = self.deployment(&task.project, &name).cloned() else { return };
        if !deployment.revision(number).is_some_and(|revision| revision.state.is_rolling()) {
            return;
        }

        let to = RevisionState::Failed;
        self.set_revision_state(ctx, &task.project, &name, number, to, reason);
        self.stop_replicas(ctx, &task.project, &name, number, reason);
        self.restore_serving_replicas(ctx, (&task.project, &name), number);

        // Cannot fail: the deployment was looked up above.
        let _ = self.recover_from_failed_revision(
            ctx,
            (&task.project, &name),
            number,
            "cancelled rollout",
        );
    }

    pub(in crate::apply::release) fn set_revision_state(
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
        revision.state_since = elapsed;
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
    pub(in crate::apply::release) fn set_model_version_status(
        &mut self,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        status: VersionStatus,
    ) {
        let Some((model, version)) = self
            .deployment(project, name)
            .and_then(|deployment| deployment.revision(number))
            .map(|revision| (revision.spec.model.clone(), revision.spec.model_version))
        else {
            return;
        };

        if let Some(model) =
            self.models.get_mut(&(project.clone(), model)).map(std::sync::Arc::make_mut)
            && let Some(version) = model.version_mut(version)
        {
            version.status = status;
        }
    }
}
