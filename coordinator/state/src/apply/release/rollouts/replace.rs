//! Replaces replicas while the deployment serves: those of an old revision during a rollout that
//! lacks the capacity for both, and single ones for a restart or a drain.

use runyard_types::{AttemptKey, Parent, Protocol, TaskKey};

use super::scale::count_replicas;
use crate::command::ReplacementChange;
use crate::entity::{Deployment, Revision, RevisionState, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    /// Stops replicas of the serving revision, `yielded` in all, for the rolling `revision`.
    pub(super) fn take_capacity(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        yielded: u32,
    ) -> Result<(), CommandError> {
        let outdated = || CommandError::precondition("the rollout has moved on, or it is paused");
        let serving = deployment.serving_revision().ok_or_else(outdated)?;
        let additional = yielded.saturating_sub(serving.progress.yielded_replicas);
        if !revision.state.is_rolling()
            || revision.progress.paused_by.is_some()
            || !(1..serving.wanted_replicas()).contains(&additional)
        {
            return Err(outdated());
        }

        let progress = self.revision_progress_mut(deployment, serving)?;
        progress.yielded_replicas = yielded;
        // New workers start from index 0, and may take their share of the work by it.
        if serving.spec.protocol == Protocol::None && progress.replica_order.is_empty() {
            progress.replica_order = (0..serving.wanted_replicas()).rev().collect();
        }
        // Each replica has the whole timeout for its start.
        if revision.state == RevisionState::Starting {
            self.restart_state_clock(deployment, revision);
        }

        let remaining = serving.wanted_replicas() - additional;
        let has_placed_replica = self
            .replicas(&deployment.project, &deployment.name, revision.number)
            .any(|task| task.state == TaskState::Active);
        if has_placed_replica {
            let action = format!("reduced to {}", count_replicas(remaining));
            let by = format!("the rollout of revision {}", revision.number);
            self.emit_revision_controlled(ctx, deployment, serving, &action, &by);
        } else {
            let message = format!(
                "reduced to {} before a replacement is ready, because revision {} lacks capacity",
                count_replicas(remaining),
                revision.number
            );
            let notifies = false;
            self.warn_about_revision(ctx, deployment, serving, message, notifies);
        }

        let reason = format!("replaced by a replica of revision {}", revision.number);
        self.sync_replicas(ctx, deployment.key_of(serving), &reason);
        Ok(())
    }

    pub(super) fn limit_weight(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        permille: Option<u16>,
        lacks_replicas: bool,
    ) -> Result<(), CommandError> {
        if !revision.state.is_rolling() {
            return Err(CommandError::precondition("the rollout has ended"));
        }

        self.revision_progress_mut(deployment, revision)?.weight_limit = permille;
        // The step's hold starts once it has its whole weight.
        if revision.is_below_target_weight() {
            self.restart_state_clock(deployment, revision);
        }

        if lacks_replicas {
            let message = format!(
                "it gets {}% of the traffic before its remaining replicas can start",
                f64::from(revision.target_weight()) / 10.0
            );
            let notifies = false;
            self.warn_about_revision(ctx, deployment, revision, message, notifies);
        }
        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }

    fn restart_state_clock(&mut self, deployment: &Deployment, revision: &Revision) {
        let now = self.clock.elapsed;
        let stored = self.deployment_mut(&deployment.project, &deployment.name).ok();
        if let Some(stored) = stored.and_then(|stored| stored.revision_mut(revision.number)) {
            stored.state_since = now;
        }
    }

    /// Marks the running replicas of the serving revision, which the leader then replaces.
    pub(super) fn request_restart(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        serving: &Revision,
        principal: &str,
    ) -> Result<(), CommandError> {
        let Deployment { project, name, .. } = deployment;
        if let Some(status) = deployment.describe_rollout(self.wording()) {
            return Err(CommandError::precondition(format!(
                "cannot restart {name} during a rollout, which replaces its replicas anyway: \
                 {status}. Wait for it, or end it with `runyard rollback {name}`"
            )));
        }

        let replicas = self.replicas(project, name, serving.number);
        let attempts = replicas
            .filter(|task| serving.wants_replica(task) && task.running_attempt().is_some())
            .map(|task| (task.replica_index(), task.newest_attempt_number()))
            .collect();
        self.revision_progress_mut(deployment, serving)?.attempts_to_restart = attempts;
        self.emit_revision_controlled(ctx, deployment, serving, "restarted", principal);
        Ok(())
    }

    pub(super) fn change_replacement(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        replica: u32,
        change: ReplacementChange,
    ) -> Result<(), CommandError> {
        let expected = (change != ReplacementChange::Start).then_some(replica);
        if revision.progress.replacing != expected
            || revision.position_of(replica) >= revision.wanted_replicas()
        {
            return Err(CommandError::precondition("the replacement has moved on"));
        }

        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.replacing = None;
        let mut stop_reason = "no longer needed as a replacement".to_owned();
        match change {
            ReplacementChange::Start => {
                progress.replacing = Some(replica);
                // The replacement's index may belong to a replica that is still stopping.
                let (project, name) = (deployment.project.clone(), deployment.name.clone());
                let parent = Parent::Revision { deployment: name, revision: revision.number };
                let index = Some(revision.index_at(revision.wanted_replicas()));
                self.forget_replica_crashes(&TaskKey { project, parent, index });
            }
            ReplacementChange::Cancel => {}
            ReplacementChange::Finish { reason } => {
                progress.replica_order = revision.order_after_replacing(replica);
                progress.attempts_to_restart.remove(&replica);
                stop_reason = reason;
            }
            ReplacementChange::Fail { reason } => {
                progress.attempts_to_restart.clear();
                let message = format!(
                    "the restart was given up, and the old replicas keep serving, because a new \
                     one failed: {reason}"
                );
                let notifies = true;
                self.warn_about_revision(ctx, deployment, revision, message, notifies);
            }
        }

        self.sync_replicas(ctx, deployment.key_of(revision), &stop_reason);
        Ok(())
    }

    /// Warns if the attempt, which is about to be evicted, is a replica that has traffic.
    pub(in crate::apply) fn warn_if_replica_is_unreplaced(
        &mut self,
        ctx: &mut ApplyContext,
        attempt: &AttemptKey,
        reason: &str,
    ) {
        let key = &attempt.task;
        let Parent::Revision { deployment: name, revision: number } = &key.parent else { return };
        let Some(deployment) = self.deployment(&key.project, name).cloned() else { return };
        let Some(revision) = deployment.revision(*number) else { return };
        let has_traffic = matches!(revision.state, RevisionState::Serving | RevisionState::Canary);
        if !self.version_keeps_deployments_up()
            || !has_traffic
            || revision.spec.is_published()
            || self.tasks.get(key).is_none_or(|task| task.running_attempt().is_none())
        {
            return;
        }

        let others = self.replicas(&key.project, name, *number).filter(|task| task.key != *key);
        let remaining = others
            .filter(|task| {
                task.running_attempt().is_some() && revision.has_passed_ready_check(task)
            })
            .count();
        let consequence = match remaining {
            0 => "the revision has no other replica".to_owned(),
            _ => format!("{remaining} of {} replicas remain", revision.wanted_replicas()),
        };
        let message =
            format!("{key} stops before a replacement is ready ({reason}); {consequence}");
        self.warn_about_revision(ctx, &deployment, revision, message, remaining == 0);
    }

    pub(super) fn warn_about_revision(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        message: String,
        notifies: bool,
    ) {
        let kind = EventKind::RevisionWarning {
            deployment: deployment.name.clone(),
            revision: revision.number,
            message,
            notifies,
        };
        self.emit(ctx, Some(&deployment.project), kind);
    }
}
