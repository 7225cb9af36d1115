//! Creates revisions of deployments, and removes deployments.

use std::sync::Arc;

use runyard_pipeline_model::StageKind;
use runyard_planted::{Bug, planted};
use runyard_types::{DeploymentName, Protocol, TaskKey};

use crate::apply::release::DeploymentKey;
use crate::command::{Deploy, RemoveDeployment};
use crate::entity::{
    Deployment, Fingerprint, PinTarget, Revision, RevisionRelease, RevisionSize, RevisionSpec,
    RevisionState, Task, TaskState, WorkerPhase,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Why a revision is created.
pub(in crate::apply::release) enum RevisionCause {
    DeployStage(TaskKey),
    FollowedAlias,
    /// An earlier revision is started again.
    Restart,
}

impl State {
    pub(crate) fn deploy(
        &mut self,
        ctx: &mut ApplyContext,
        command: Deploy,
    ) -> Result<CommandReply, CommandError> {
        let Deploy { project, deployment: name, spec, task, sources, changed_servers, questions } =
            command;
        if spec.replicas == 0 {
            return Err(CommandError::Invalid {
                what: "a deployment needs at least one replica".to_owned(),
            });
        }
        if let Some(task) = &task {
            let entity =
                self.tasks.get(task).ok_or_else(|| CommandError::not_found("task", task))?;
            let is_deploy = matches!(self.stage_kind_of(task), Some(StageKind::Deploy(_)));
            if !is_deploy || entity.state != TaskState::Active || entity.revision.is_some() {
                return Err(CommandError::precondition(format!(
                    "{task} is not a deploy stage waiting for a revision"
                )));
            }
        }

        let version =
            self.model(&project, &spec.model).and_then(|model| model.version(spec.model_version));
        if version.is_none_or(|version| version.root != spec.model_root) {
            return Err(CommandError::precondition(format!(
                "{}@{} does not have digest {}",
                spec.model,
                spec.model_version,
                spec.model_root.short()
            )));
        }

        let run = task.as_ref().and_then(|task| self.run_of(task).ok()).map(|run| &**run);
        let deployment = self.deployment(&project, &name);
        if let Some(rolling) =
            deployment.and_then(|deployment| self.blocking_rollout(deployment, run))
        {
            return Err(CommandError::precondition(format!(
                "{name} is already rolling out revision {}; only one rollout can run at a time",
                rolling.number
            )));
        }

        let deployment_key = (&project, &name);
        if self.version_has_release_policy() {
            self.check_routable(deployment_key, &spec).map_err(CommandError::precondition)?;
            return match &task {
                Some(task) => self.release_by_stage(ctx, task, spec, sources, questions),
                None => self.follow_alias(ctx, deployment_key, spec),
            };
        }

        // Before state version 5 there are no releases, and no fingerprints of the server code.
        let (release, server_code) = (None, None);
        // `changed_servers` are the rolled-back revisions whose server this run changes.
        self.check_not_rolled_back(deployment_key, &spec, &changed_servers)
            .map_err(CommandError::precondition)?;
        self.check_routable(deployment_key, &spec).map_err(CommandError::precondition)?;

        if let (Some(task), Some(number)) =
            (&task, self.identical_serving_revision(deployment_key, &spec, server_code))
        {
            return self.finish_unchanged_deploy(ctx, task, &name, number);
        }
        let cause = task.map_or(RevisionCause::FollowedAlias, RevisionCause::DeployStage);
        Ok(CommandReply::Revision(self.start_revision(
            ctx,
            deployment_key,
            spec,
            cause,
            release,
        )?))
    }

    /// Ends a deploy stage whose deployment already serves what it asks for.
    pub(super) fn finish_unchanged_deploy(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        name: &DeploymentName,
        number: u32,
    ) -> Result<CommandReply, CommandError> {
        let mut reason = self.wording().deploy_unchanged(name, number);
        let run = self.run_of(task)?;
        if run.stage_of(task).is_some_and(|stage| run.is_approval_waived(&stage.name)) {
            reason += "; there was nothing to approve";
        }
        // A revert has nothing to approve, so its author would not notice the pin.
        let target = PinTarget::Deployment(name.clone());
        if self.pins_in(&task.project).any(|pin| pin.target == target) {
            reason += &format!("; {name} is still pinned, which `{}` ends", target.unpin_command());
        }
        self.finish_deploy_without_rollout(ctx, task, number, &reason)
    }

    /// Ends a deploy stage that asks for the serving revision `number`, and gives that its `size` and
    /// the deployment its `capture:`, `priority` and `public`.
    pub(super) fn finish_deploy_by_scaling(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        name: &DeploymentName,
        number: u32,
        size: RevisionSize,
    ) -> Result<CommandReply, CommandError> {
        let run = task.run().map(ToString::to_string).unwrap_or_default();
        self.adopt_webhooks(task, name);
        let scaling = self.resize_serving_revision(ctx, (&task.project, name), size, &run);
        let settings = [
            self.set_capture(ctx, task),
            self.set_replica_priority(task),
            self.set_access(ctx, task),
        ];
        let changes = settings.into_iter().flatten().map(|change| format!("and {change}"));
        let actions: Vec<String> = scaling.into_iter().chain(changes).collect();
        if actions.is_empty() {
            return self.finish_unchanged_deploy(ctx, task, name, number);
        }

        let reason = format!("{name} revision {number} keeps serving, {}", actions.join(", "));
        self.finish_deploy_without_rollout(ctx, task, number, &reason)
    }

    fn finish_deploy_without_rollout(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        number: u32,
        reason: &str,
    ) -> Result<CommandReply, CommandError> {
        self.task_mut(task)?.revision = Some(number);
        self.transition_task(ctx, task, TaskState::Succeeded, reason);
        Ok(CommandReply::Revision(number))
    }

    /// Checks that gateways can route to a new revision beside the existing ones.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_routable(
        &self,
        (project, name): DeploymentKey<'_>,
        spec: &RevisionSpec,
    ) -> Result<(), String> {
        let takes_no_requests = |spec: &RevisionSpec| spec.protocol == Protocol::None;
        // A revision that was stopped for capacity serves again if the rollout fails.
        let serving = self
            .deployment(project, name)
            .and_then(|deployment| deployment.serving_or_stopped_for_capacity());
        if serving.is_some_and(|serving| serving.spec.is_published() != spec.is_published()) {
            return Err(format!(
                "{name} cannot change to or from `publish` while it is live; use another name, or \
                 run `runyard deploy rm {name}` first"
            ));
        }
        if serving
            .is_some_and(|serving| takes_no_requests(&serving.spec) != takes_no_requests(spec))
        {
            return Err(format!(
                "{name} cannot change to or from `protocol: none` while it runs; use another name, \
                 or run `runyard deploy rm {name}` first"
            ));
        }

        let other_deployments = self
            .deployments
            .values()
            .filter(|deployment| (&deployment.project, &deployment.name) != (project, name));
        let mut taken_hosts = other_deployments.flat_map(|deployment| {
            // A revision that was stopped for capacity may need its host names again.
            let stopped = if self.version_keeps_deployments_up() {
                deployment.serving_or_stopped_for_capacity()
            } else {
                None
            };
            let stopped_hosts =
                stopped.into_iter().flat_map(|stopped| &stopped.spec.options.traffic.hosts);
            deployment.hosts().into_iter().chain(stopped_hosts)
        });
        taken_hosts.find(|host| spec.options.traffic.hosts.contains(host)).map_or(Ok(()), |host| {
            Err(format!("another deployment has the host name {host}; remove it there, or change `gateway.hosts`"))
        })
    }

    /// Starts the deployment's next revision and returns its number. Creates the deployment if it
    /// does not exist.
    pub(in crate::apply::release) fn start_revision(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        spec: RevisionSpec,
        cause: RevisionCause,
        release: Option<RevisionRelease>,
    ) -> Result<u32, CommandError> {
        let (task, follows_alias) = match cause {
            RevisionCause::DeployStage(task) => (Some(task), false),
            RevisionCause::FollowedAlias => (None, self.version_records_followed_aliases()),
            RevisionCause::Restart => (None, false),
        };
        let key = (project.clone(), name.clone());
        let mut deployment = self.deployments.get(&key).map_or_else(
            || Deployment::empty(project.clone(), name.clone()),
            |deployment| Deployment::clone(deployment),
        );

        if deployment.is_removed() && self.version_keeps_deployments_up() {
            deployment.needs_project_in_url = self.needs_project_in_url(project, name);
        }

        let number = self.next_revision_number(&deployment);
        let mut revision = Revision {
            number,
            spec: spec.clone(),
            state: RevisionState::Starting,
            state_since: self.clock.elapsed,
            created_at: self.clock.wall,
            task: task.clone(),
            requests: 0,
            errors: 0,
            reason: String::new(),
            archived_replicas: Vec::new(),
            progress: deployment.inherited_size(&spec, task.is_some()),
            release,
        };
        revision.progress.follows_alias = follows_alias;
        // A worker has no requests to be judged by, and a restarted revision has served before.
        revision.progress.is_unproven = self.version_requires_evidence()
            && spec.protocol != Protocol::None
            && !deployment.is_restart(&revision);
        deployment.revisions.push(revision);
        let published = deployment.serving.filter(|_| spec.is_published());
        self.deployments.insert_mut(key, Arc::new(deployment));

        self.emit(
            ctx,
            Some(project),
            EventKind::RevisionCreated {
                deployment: name.clone(),
                revision: number,
                model: spec.model.clone(),
                version: spec.model_version,
            },
        );

        if let Some(task) = &task {
            self.task_mut(task)?.revision = Some(number);
        }
        if let Some(published) = published {
            let reason = format!("revision {number} is published instead");
            self.stop_replicas(ctx, project, name, published, &reason);
        }
        let no_stop_reason = "";
        self.sync_replicas(ctx, (project, name, number), no_stop_reason);
        Ok(number)
    }

    /// Returns the serving revision if its spec (model, code, environment, command, variables and
    /// so on) equals `spec`. With the same server `code`, the rest of the snapshot may differ. So may
    /// the size, from state version 5 on.
    ///
    /// The revision must have a running replica, be scaled to zero or be waking, because a recreated revision
    /// is marked as serving before anything runs. It must also not be being rolled back, because it
    /// would not serve for long.
    pub(super) fn identical_serving_revision(
        &self,
        (project, name): DeploymentKey<'_>,
        spec: &RevisionSpec,
        code: Option<Fingerprint>,
    ) -> Option<u32> {
        let deployment = self.deployment(project, name)?;
        let serving = deployment.revision(deployment.serving?)?;

        let mut requested = spec.clone();
        if self.version_keeps_deployments_up() {
            requested.replicas = serving.spec.replicas;
            requested.options.autoscale = serving.spec.options.autoscale;
        }
        if let Some(release) = &serving.release {
            // A cached run may register the same files as another version.
            requested.model_version = serving.spec.model_version;
            if code.is_some()
                && code == release.server_code
                && !planted(Bug::UnchangedReleaseDeploys)
            {
                requested.code_root = serving.spec.code_root;
            }
            if deployment.is_restart(serving)
                && deployment.current_revisions().iter().any(|revision| revision.spec == requested)
            {
                requested = requested.for_restart();
            }
        }

        let is_unchanged = deployment.rolling_back_from.is_none() && serving.spec == requested;
        let mut replicas = self.replicas(project, name, serving.number);
        let is_up = if serving.spec.is_published() {
            self.has_published(deployment, serving)
        } else {
            let may_wait = self.version_keeps_waiting_revisions()
                && serving.autoscale().is_some()
                && !deployment.is_restart(serving);
            let is_waking = |task: &Task| task.state == TaskState::Queued && task.failures == 0;
            serving.wanted_replicas() == 0
                || replicas.any(|task| is_running(task) || may_wait && is_waking(task))
        };
        (is_unchanged && is_up).then_some(serving.number)
    }

    pub(crate) fn remove_deployment(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RemoveDeployment,
    ) -> Result<CommandReply, CommandError> {
        let RemoveDeployment { project, deployment: name, principal } = command;
        let deployment = self
            .deployment(project, name)
            .filter(|deployment| !deployment.is_removed())
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();

        let reason = "the deployment was removed";
        for revision in
            deployment.revisions.iter().filter(|revision| revision.state.wants_replicas())
        {
            self.abort_revision(
                ctx,
                project,
                name,
                revision.number,
                RevisionState::Retired,
                reason,
            )?;
        }

        let entity = self.deployment_mut(project, name)?;
        entity.removed_up_to = entity.newest_revision_number();
        entity.set_serving(None);
        entity.rolling_back_from = None;
        entity.approval = None;
        entity.follow_request = None;
        entity.outage = None;
        self.stop_capture(project, name);

        self.emit(
            ctx,
            Some(project),
            EventKind::DeploymentRemoved { deployment: name.clone(), principal: principal.clone() },
        );
        Ok(CommandReply::Done)
    }
}

/// Returns whether a replica is running, according to its node's last report.
fn is_running(replica: &Task) -> bool {
    let live = replica.attempts.last().filter(|attempt| attempt.outcome.is_none());
    live.is_some_and(|attempt| {
        attempt.workers.iter().all(|worker| worker.phase == WorkerPhase::Running)
    })
}
