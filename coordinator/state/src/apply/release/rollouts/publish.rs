//! Deployments with `publish:`. A revision has one task, whose command hands the model to another
//! system and exits.
//!
//! That system has whatever the last command left there. So a deployment's commands never overlap, no
//! revision stays warm, and the serving revision's command runs again after a newer revision has failed.

use runyard_pipeline_model::Publish;
use runyard_types::{Cause, DeploymentName, DurationMs, Outcome, Parent, ProjectName, TaskKey};

use crate::command::DeploymentAction;
use crate::entity::{Attempt, Deployment, Revision, Task, TaskState};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

/// How many times a command is retried after infrastructure errors.
const ERRORS_MAX: u32 = 3;
const RETRY_BACKOFF: DurationMs = DurationMs(2_000);

impl Deployment {
    /// Returns whether the other system should have `revision` now.
    pub(super) fn should_publish(&self, revision: &Revision) -> bool {
        let serving = self.serving.filter(|_| self.rolling_back_from.is_none());
        self.rolling_revision().map(|rolling| rolling.number).or(serving) == Some(revision.number)
    }
}

impl State {
    /// Returns the task that runs the revision's `publish` command, if it has one.
    pub fn publish_task(&self, deployment: &Deployment, revision: &Revision) -> Option<&Task> {
        let mut tasks = self.replicas(&deployment.project, &deployment.name, revision.number);
        tasks.next().filter(|_| revision.spec.is_published()).map(|task| &**task)
    }

    /// Returns whether the revision's `publish` command has succeeded, and need not run again.
    pub fn has_published(&self, deployment: &Deployment, revision: &Revision) -> bool {
        let task = self.publish_task(deployment, revision);
        task.is_some_and(|task| task.state == TaskState::Succeeded)
    }

    /// Returns whether the revision's command may have had an effect, so that a pause comes too late.
    pub(in crate::apply::release) fn has_begun_publishing(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> bool {
        self.publish_task(deployment, revision).is_some_and(|task| !task.attempts.is_empty())
    }

    /// Returns the limits of a task that runs a `publish` command.
    pub fn publish_limits_of(&self, key: &TaskKey) -> Option<Publish> {
        self.published_by(key)?.1.spec.options.publish
    }

    /// Says why a task's `publish` command must not start yet. Returns `None` for any other task.
    pub fn publish_obstacle(&self, key: &TaskKey) -> Option<String> {
        let (deployment, revision) = self.published_by(key)?;
        if revision.progress.paused_by.is_some() {
            return deployment.describe_rollout(self.wording());
        }

        let may_run = |attempt: &Attempt| {
            let mut workers = attempt.workers.iter();
            workers.any(|worker| self.may_be_running(worker, attempt.is_lease_expired))
        };
        let mut tasks = self.publish_tasks(&deployment.project, &deployment.name);
        let other = tasks.find(|task| task.key != *key && task.attempts.iter().any(may_run))?;
        Some(format!(
            "the `publish` command of {} may still be running; this one starts when that has \
             exited, or when its node is lost and its lease has expired",
            other.key
        ))
    }

    /// Returns the time before which a new task must not start. A restored cluster delays exclusive
    /// tasks, and a deployment's next command inherits that delay.
    pub(super) fn earliest_publish_time(&self, key: &TaskKey) -> DurationMs {
        let Some((deployment, _)) = self.published_by(key) else { return DurationMs::ZERO };
        let tasks = self.publish_tasks(&deployment.project, &deployment.name);
        tasks.map(|task| task.not_before).max().unwrap_or_default()
    }

    /// Returns the backoff before a `publish` command runs again, or `None` if it does not. `uncounted`
    /// is the number of infrastructure errors that `task` has not counted yet.
    pub(in crate::apply) fn publish_backoff(
        &self,
        task: &Task,
        outcome: &Outcome,
        uncounted: u32,
    ) -> Option<DurationMs> {
        let (deployment, revision) = self.published_by(&task.key)?;
        let backoff = match outcome {
            Outcome::Succeeded | Outcome::Ended { cause: Cause::Failure, .. } => None,
            // The revision may have become the one to publish again while its command was stopping.
            Outcome::Ended { cause: Cause::Cancelled, .. } => Some(DurationMs::ZERO),
            Outcome::Ended { cause: Cause::Error, .. } => {
                (task.errors.saturating_add(uncounted) <= ERRORS_MAX).then_some(RETRY_BACKOFF)
            }
        };
        backoff.filter(|_| deployment.should_publish(revision))
    }

    /// Notifies of a failed `publish` command that fails no run, such as that of a rollback.
    pub(in crate::apply) fn warn_if_publish_failed(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        reason: &str,
    ) {
        let Some((deployment, revision)) = self.published_by(key) else { return };
        if revision.task.is_some() && revision.state.is_rolling() {
            return;
        }

        let (deployment, revision) = (deployment.clone(), revision.clone());
        let message = format!(
            "its `publish` command failed, so another model may be live: {reason}; see `runyard why {}`",
            deployment.name
        );
        let notifies = true;
        self.warn_about_revision(ctx, &deployment, &revision, message, notifies);
    }

    /// Applies `deploy restart`, which runs the serving revision's command again.
    pub(super) fn control_published(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        serving: &Revision,
        action: DeploymentAction,
        principal: &str,
    ) -> Result<(), CommandError> {
        let name = &deployment.name;
        match action {
            DeploymentAction::Scale(_) => Err(CommandError::precondition(format!(
                "{name} has `publish` and no replicas; scale it where it is served"
            ))),
            DeploymentAction::Restart if !deployment.should_publish(serving) => {
                Err(CommandError::precondition(format!(
                    "{name} revision {} is being replaced or was rolled back; see `runyard why {name}`",
                    serving.number
                )))
            }
            DeploymentAction::Restart => {
                self.emit_revision_controlled(ctx, deployment, serving, "restarted", principal);
                let no_stop_reason = "";
                self.sync_replicas(ctx, deployment.key_of(serving), no_stop_reason);
                Ok(())
            }
        }
    }

    fn published_by(&self, key: &TaskKey) -> Option<(&Deployment, &Revision)> {
        let Parent::Revision { deployment, revision } = &key.parent else { return None };
        let deployment: &Deployment = self.deployment(&key.project, deployment)?;
        let revision = deployment.revision(*revision)?;
        revision.spec.is_published().then_some((deployment, revision))
    }

    /// Returns a deployment's `publish` tasks, also those from before it was removed and recreated.
    fn publish_tasks(
        &self,
        project: &ProjectName,
        name: &DeploymentName,
    ) -> impl Iterator<Item = &Task> {
        let start_of = |revision| TaskKey {
            project: project.clone(),
            parent: Parent::Revision { deployment: name.clone(), revision },
            index: None,
        };
        let tasks = self.tasks.range(start_of(0)..start_of(u32::MAX)).map(|(_, task)| &**task);
        tasks.filter(move |task| self.published_by(&task.key).is_some())
    }
}
