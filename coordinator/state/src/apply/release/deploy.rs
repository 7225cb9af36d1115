//! Creates revisions of deployments, and removes deployments.

use std::sync::Arc;

use runyard_pipeline::StageKind;
use runyard_types::{DeploymentName, ProjectName, Protocol, TaskKey};

use crate::command::{Deploy, RemoveDeployment};
use crate::entity::{
    Deployment, Revision, RevisionSpec, RevisionState, Task, TaskState, WorkerPhase,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn deploy(
        &mut self,
        ctx: &mut ApplyContext,
        command: Deploy,
    ) -> Result<CommandReply, CommandError> {
        let Deploy { project, deployment: name, spec, task, changed_servers } = command;
        if spec.replicas == 0 {
            return Err(CommandError::Invalid {
                what: "a deployment needs at least one replica".to_owned(),
            });
        }
        if let Some(task) = &task {
            let entity =
                self.tasks.get(task).ok_or_else(|| CommandError::not_found("task", task))?;
            let deploys = matches!(self.kind_of(task), Some(StageKind::Deploy(_)));
            if !deploys || entity.state != TaskState::Active || entity.revision.is_some() {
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
        let key = (project.clone(), name.clone());
        if let Some(rolling) =
            self.deployments.get(&key).and_then(|deployment| deployment.rolling())
        {
            return Err(CommandError::precondition(format!(
                "{name} is already rolling out revision {}; only one rollout can run at a time",
                rolling.number
            )));
        }
        self.check_not_rolled_back((&project, &name), &spec, &changed_servers)
            .map_err(CommandError::precondition)?;
        self.check_routable((&project, &name), &spec).map_err(CommandError::precondition)?;
        if let (Some(task), Some(number)) = (&task, self.identical_serving_revision(&key, &spec)) {
            self.task_mut(task)?.revision = Some(number);
            let reason = format!("{name} revision {number} serves just this already");
            self.transition_task(ctx, task, TaskState::Succeeded, &reason);
            return Ok(CommandReply::Revision(number));
        }
        Ok(CommandReply::Revision(self.new_revision(ctx, key, spec, task)?))
    }

    /// Checks that gateways can route to a new revision beside the existing ones.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_routable(
        &self,
        (project, name): (&ProjectName, &DeploymentName),
        spec: &RevisionSpec,
    ) -> Result<(), String> {
        let is_worker = |spec: &RevisionSpec| spec.protocol == Protocol::None;
        let standing = self.deployment(project, name).and_then(|it| it.standing());
        if standing.is_some_and(|it| is_worker(&it.spec) != is_worker(spec)) {
            return Err(format!(
                "{name} cannot change to or from `protocol: none` while it runs; use another name, \
                 or run `runyard deploy rm {name}` first"
            ));
        }
        let others =
            self.deployments.values().filter(|it| (&it.project, &it.name) != (project, name));
        let mut taken = others.flat_map(|other| other.hosts());
        taken.find(|host| spec.options.traffic.hosts.contains(host)).map_or(Ok(()), |host| {
            Err(format!("another deployment has the host name {host}; remove it there, or change `gateway.hosts`"))
        })
    }

    /// Starts the deployment's next revision and returns its number. Creates the deployment if it
    /// does not exist.
    pub(super) fn new_revision(
        &mut self,
        ctx: &mut ApplyContext,
        key: (ProjectName, DeploymentName),
        spec: RevisionSpec,
        task: Option<TaskKey>,
    ) -> Result<u32, CommandError> {
        let (project, name) = key.clone();
        let mut deployment = self.deployments.get(&key).map_or_else(
            || Deployment::empty(project.clone(), name.clone()),
            |deployment| Deployment::clone(deployment),
        );
        let number = self.next_revision(&deployment);
        deployment.revisions.push(Revision {
            number,
            spec: spec.clone(),
            state: RevisionState::Starting,
            since: self.clock.elapsed,
            created_at: self.clock.wall,
            task: task.clone(),
            requests: 0,
            errors: 0,
            reason: String::new(),
            archived: Vec::new(),
            progress: Default::default(),
        });
        self.deployments.insert_mut(key, Arc::new(deployment));
        self.emit(
            ctx,
            Some(&project),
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
        self.start_replicas(ctx, (&project, &name, number), &spec, spec.replicas);
        Ok(number)
    }

    /// Returns the serving revision if its spec (model, code, environment, command, variables and
    /// so on) equals `spec`.
    ///
    /// The revision must have a running replica or be scaled to zero, because a recreated revision
    /// is marked as serving before anything runs. It must also not be being rolled back, because it
    /// would not serve for long.
    fn identical_serving_revision(
        &self,
        key: &(ProjectName, DeploymentName),
        spec: &RevisionSpec,
    ) -> Option<u32> {
        let deployment = self.deployments.get(key)?;
        let serving = deployment.revision(deployment.serving?)?;
        let stays = deployment.leaving.is_none() && serving.spec == *spec;
        let mut replicas = self.replicas(&key.0, &key.1, serving.number);
        let is_idle = serving.wanted_replicas() == 0;
        (stays && (is_idle || replicas.any(|task| is_up(task)))).then_some(serving.number)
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
        for revision in deployment.revisions.iter().filter(|r| r.state.wants_replicas()) {
            let (number, to) = (revision.number, RevisionState::Retired);
            self.abort_revision(ctx, project, name, number, to, reason)?;
        }
        let entity = self.deployment_mut(project, name)?;
        entity.removed = entity.newest();
        (entity.serving, entity.made_room, entity.leaving) = (None, None, None);
        self.emit(
            ctx,
            Some(project),
            EventKind::DeploymentRemoved { deployment: name.clone(), principal: principal.clone() },
        );
        Ok(CommandReply::Done)
    }
}

/// Returns whether a replica is running, according to its node's last report.
fn is_up(replica: &Task) -> bool {
    let live = replica.attempts.last().filter(|attempt| attempt.outcome.is_none());
    live.is_some_and(|attempt| attempt.workers.iter().all(|w| w.phase == WorkerPhase::Running))
}
