//! Fills the outbox of commit statuses, comments and notifications from the events of each command,
//! and removes what was delivered.
//!
//! A *check* is the outcome of one pipeline file for one commit. An outbox item's *revision* counts
//! writes to the outbox, and is unrelated to a deployment's revisions.

use std::sync::Arc;

use runyard_pipeline_model::{Notify, NotifyOn};
use runyard_types::{DeploymentName, ProjectName, TaskKey};

use crate::command::ClearOutbox;
use crate::entity::{
    CommitCheck, GateDecision, OutboxItem, OutboxKey, OutboxMessage, RepositoryRef, Role, Run,
    RunState,
};
use crate::event::{Event, EventKind};
use crate::state::{CommandReply, State};

/// Maximum number of items in the outbox. Beyond it the oldest is dropped.
const ITEMS_MAX: usize = 20_000;

impl State {
    /// Queues the statuses, comments and notifications that `event` causes.
    pub(crate) fn fill_outbox_from_event(&mut self, event: &Event) {
        let Some(project) = &event.project else { return };
        let occasion = match &event.kind {
            EventKind::RunSubmitted { .. }
            | EventKind::RunStarted { .. }
            | EventKind::RunRetried { .. }
            | EventKind::RunApproved { .. }
            | EventKind::StageApproved { .. }
            | EventKind::StageRejected { .. }
            | EventKind::GateApproved { .. } => None,
            EventKind::StageApprovalRequested { .. } => Some(NotifyOn::ApprovalWaiting),
            EventKind::AliasWarning { task, .. } => {
                let registry = self.tasks.get(task).and_then(|task| task.result.registry_use());
                if !registry.is_some_and(|registry| registry.was_pinned) {
                    return;
                }
                Some(NotifyOn::ApprovalWaiting)
            }
            EventKind::RunFinished { run, .. } => {
                let state = self.run(project, run).map(|run| run.state);
                matches!(state, Some(RunState::Failed | RunState::Error))
                    .then_some(NotifyOn::RunFailed)
            }
            EventKind::GateDecided { task, .. } | EventKind::GateOverridden { task, .. } => {
                let gate = self.tasks.get(task).and_then(|task| task.gate.as_deref());
                match gate.filter(|gate| gate.inherited_from().is_none()).map(|gate| gate.decision)
                {
                    Some(GateDecision::Waiting) => Some(NotifyOn::GateWaiting),
                    Some(GateDecision::Rejected) => Some(NotifyOn::GateRejected),
                    _ => None,
                }
            }
            EventKind::VersionRegistered { model, version, .. } => {
                // Overtaken means that the gate left the alias to a newer release.
                let is_overtaken =
                    self.is_promotion_overtaken(project, model, *version) == Some(true);
                (!is_overtaken).then_some(NotifyOn::ModelPromoted)
            }
            EventKind::RevisionCreated { deployment, revision, .. } => {
                return self.remember_rollback_webhooks(project, deployment, *revision);
            }
            EventKind::Pinned { .. } | EventKind::Unpinned { .. } => {
                return self.queue_all_comments(project);
            }
            EventKind::AliasRolledBack { model, .. } => {
                let webhooks = self
                    .ci
                    .model_webhooks
                    .get(&(project.clone(), model.clone()))
                    .cloned()
                    .unwrap_or_default();
                return self.queue_notifications(&webhooks, NotifyOn::RolledBack, event);
            }
            EventKind::RolledBack { deployment, .. } => {
                return self.notify_deployment(project, deployment, NotifyOn::RolledBack, event);
            }
            EventKind::RevisionAlarm { deployment, .. }
            | EventKind::DeploymentDown { deployment, .. }
            | EventKind::DeploymentRecovered { deployment, .. }
            | EventKind::RolloutHeld { deployment, notifies: true, .. }
            | EventKind::RevisionWarning { deployment, notifies: true, .. } => {
                return self.notify_deployment(project, deployment, NotifyOn::Alarm, event);
            }
            EventKind::RolloutWaiting { deployment, .. }
            | EventKind::ReleaseWaiting { deployment, .. } => {
                let occasion = NotifyOn::ApprovalWaiting;
                return self.notify_deployment(project, deployment, occasion, event);
            }
            _ => return,
        };

        let Some(run) = event.kind.run().and_then(|run| self.run(project, run)).cloned() else {
            return;
        };
        self.report_run(&run);
        if let Some(occasion) = occasion {
            self.queue_notifications(&run.pipeline.notify, occasion, event);
        }
    }

    /// Queues the commit status of a triggered run and, if it is for the head of a pull request,
    /// the comment.
    fn report_run(&mut self, run: &Run) {
        let Some(trigger) = &run.policy.trigger else { return };
        let key = (run.project.clone(), trigger.repository.clone());
        let current = self.current_commit_check(run).cloned();
        if let Some(pull) = run.policy.pull_request()
            && current.is_some()
        {
            self.queue_comment(&key, pull.number);
        }

        let check_of_run =
            || CommitCheck::for_run(run).filter(|check| !self.is_status_taken(&key, run, check));
        if let Some(check) = current.or_else(check_of_run) {
            self.queue_commit_status(&key, check);
        }
    }

    /// Returns whether a newer check of the run's pull request has the commit and status name of
    /// `check`, as after a change of the base branch. The run must not overwrite its status. A merge
    /// queue's run needs no approval, so it yields to the check of any pull request.
    fn is_status_taken(&self, key: &RepositoryRef, run: &Run, check: &CommitCheck) -> bool {
        let (Some(origin), Some(repository)) =
            (run.policy.pull_request(), self.ci.repositories.get(key))
        else {
            return false;
        };

        let pulls = repository.pull_requests.iter();
        let pulls = pulls.filter(|(number, _)| origin.is_merge_queue || **number == origin.number);
        pulls
            .filter_map(|(_, pull)| pull.checks.get(&check.file))
            .any(|newer| newer.commit == check.commit && newer.status_name == check.status_name)
    }

    /// Reserves the secrets of a run's webhooks, so that no stage can read them. A submitter's
    /// own run reserves nothing, or it could take any secret away from the project's stages.
    pub(super) fn reserve_notify_secrets(&mut self, run: &Run) {
        let user = self.users.get(&run.principal);
        let role = user.and_then(|user| user.grants.role_in(Some(&run.project)));
        if run.policy.trigger.is_none() && role < Some(Role::Operator) {
            return;
        }

        for secret in run.pipeline.notify.iter().flat_map(Notify::secrets) {
            self.ci.notify_secrets.insert_mut((run.project.clone(), secret.clone()));
        }
    }

    /// Keeps the deploying run's webhooks for all later events of the deployment: rollbacks, but
    /// also alarms and waits for approval.
    fn remember_rollback_webhooks(
        &mut self,
        project: &ProjectName,
        deployment: &DeploymentName,
        revision: u32,
    ) {
        let revision =
            self.deployment(project, deployment).and_then(|entity| entity.revision(revision));
        let run = revision.and_then(|revision| self.run(project, revision.task.as_ref()?.run()?));
        // A revision that follows a moved alias has no run, and keeps the webhooks.
        let Some(webhooks) = run.map(|run| run.pipeline.notify.clone()) else { return };

        let key = (project.clone(), deployment.clone());
        if webhooks.is_empty() {
            self.ci.rollback_webhooks.remove_mut(&key);
        } else {
            self.ci.rollback_webhooks.insert_mut(key, webhooks);
        }
    }

    /// Returns whether [`Self::adopt_webhooks`] would leave the deployment's webhooks as they are.
    pub(super) fn keeps_webhooks(
        &self,
        run: &crate::entity::Run,
        deployment: &DeploymentName,
    ) -> bool {
        let current = self.ci.rollback_webhooks.get(&(run.project.clone(), deployment.clone()));
        run.pipeline.notify.is_empty() || current == Some(&run.pipeline.notify)
    }

    /// Keeps the webhooks of a deploy stage that creates no revision, so that adding `notify:` to a
    /// pipeline is enough. A run without any silences nothing.
    pub(super) fn adopt_webhooks(&mut self, task: &TaskKey, deployment: &DeploymentName) {
        let run = task.run().and_then(|run| self.run(&task.project, run));
        let webhooks = run.map(|run| run.pipeline.notify.clone()).unwrap_or_default();
        if self.version_reports_outages() && !webhooks.is_empty() {
            let key = (task.project.clone(), deployment.clone());
            self.ci.rollback_webhooks.insert_mut(key, webhooks);
        }
    }

    /// Notifies the webhooks of the run that last updated the deployment.
    fn notify_deployment(
        &mut self,
        project: &ProjectName,
        deployment: &DeploymentName,
        occasion: NotifyOn,
        event: &Event,
    ) {
        let key = (project.clone(), deployment.clone());
        let webhooks = self.ci.rollback_webhooks.get(&key).cloned().unwrap_or_default();
        self.queue_notifications(&webhooks, occasion, event);
    }

    pub(super) fn queue_notifications(
        &mut self,
        webhooks: &[Notify],
        occasion: NotifyOn,
        event: &Event,
    ) {
        for (index, target) in
            (0..).zip(webhooks).filter(|(_, target)| target.on.contains(&occasion))
        {
            let key = OutboxKey::Notification {
                project: event.archive_project(),
                event: event.number,
                target: index,
            };
            let message = OutboxMessage::Notification {
                target: target.clone(),
                on: occasion,
                event: Box::new(event.clone()),
                run: event.kind.run().cloned(),
            };
            self.queue(key, message);
        }
    }

    pub(super) fn has_forge(&self, key: &RepositoryRef) -> bool {
        self.ci.repositories.get(key).is_some_and(|repository| repository.settings.forge.is_some())
    }

    pub(super) fn queue_commit_status(&mut self, repository: &RepositoryRef, check: CommitCheck) {
        if self.has_forge(repository) {
            let key = OutboxKey::Status {
                repository: repository.clone(),
                commit: check.commit.clone(),
                context: check.status_name.clone(),
            };
            self.queue(key, OutboxMessage::Status(check));
        }
    }

    pub(super) fn queue_comment(&mut self, repository: &RepositoryRef, pull_request: u64) {
        if !self.has_forge(repository) {
            return;
        }
        let entity = self.ci.repositories.get(repository);
        let Some(pull) = entity.and_then(|entity| entity.pull_requests.get(&pull_request)) else {
            return;
        };

        let message = OutboxMessage::Comment(pull.checks.values().cloned().collect());
        self.queue(OutboxKey::Comment { repository: repository.clone(), pull_request }, message);
    }

    /// Queues the comments of the project's pull requests, which say what a merge will wait for.
    fn queue_all_comments(&mut self, project: &ProjectName) {
        let repositories = self.ci.repositories.clone();
        for (key, repository) in repositories.iter().filter(|((owner, _), _)| owner == project) {
            for (number, pull) in &repository.pull_requests {
                if pull.checks.values().any(|check| check.run().is_some()) {
                    self.queue_comment(key, *number);
                }
            }
        }
    }

    pub(super) fn queue_reply(
        &mut self,
        repository: &RepositoryRef,
        pull_request: u64,
        comment: u64,
        text: String,
    ) {
        if self.has_forge(repository) {
            let key = OutboxKey::Reply { repository: repository.clone(), pull_request, comment };
            self.queue(key, OutboxMessage::Reply(text));
        }
    }

    fn queue(&mut self, key: OutboxKey, message: OutboxMessage) {
        self.ci.outbox_revision += 1;
        let item = OutboxItem { revision: self.ci.outbox_revision, at: self.clock.wall, message };
        self.ci.outbox.insert_mut(key, Arc::new(item));

        if self.ci.outbox.size() > ITEMS_MAX
            && let Some((oldest, _)) = self.ci.outbox.iter().min_by_key(|(_, item)| item.revision)
        {
            self.ci.outbox.remove_mut(&oldest.clone());
        }
    }

    pub(crate) fn clear_outbox(&mut self, command: &ClearOutbox) -> CommandReply {
        for (key, revision) in &command.items {
            if self.ci.outbox.get(key).is_some_and(|item| item.revision == *revision) {
                self.ci.outbox.remove_mut(key);
            }
        }
        CommandReply::Done
    }
}
