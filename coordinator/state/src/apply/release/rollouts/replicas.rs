//! Starts and stops the tasks that are a revision's replicas.

use std::sync::Arc;

use runyard_pipeline_model::StageKind;
use runyard_types::{AttemptKey, Cause, DeploymentName, DurationMs, Parent, ProjectName, TaskKey};

use crate::apply::preempt::replica_priority;
use crate::entity::{Deployment, ResolvedInput, Revision, RevisionSpec, Task, TaskState};
use crate::state::{ApplyContext, State};

/// Identifies a revision by project, deployment and number.
pub(super) type RevisionKey<'a> = (&'a ProjectName, &'a DeploymentName, u32);

impl Deployment {
    pub(super) fn key_of(&self, revision: &Revision) -> RevisionKey<'_> {
        (&self.project, &self.name, revision.number)
    }
}

impl State {
    /// Queues the replicas that the revision wants, and stops the others for `stop_reason`.
    ///
    /// A replica that is still stopping cannot start yet. It is queued once it has stopped; before
    /// state version 5, the leader has to repeat its command for that.
    pub(super) fn sync_replicas(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, name, number): RevisionKey<'_>,
        stop_reason: &str,
    ) {
        let Ok(deployment) = self.deployment_mut(project, name) else { return };
        let priority = replica_priority(deployment.priority);
        let Some(revision) = deployment.revision_mut(number) else { return };
        let replaced = revision.progress.replacing.map(|index| revision.position_of(index));
        if replaced.is_some_and(|position| position >= revision.wanted_replicas()) {
            revision.progress.replacing = None;
        }

        let revision = revision.clone();
        for index in revision.wanted_indexes() {
            let parent = Parent::Revision { deployment: name.clone(), revision: number };
            let task = TaskKey { project: project.clone(), parent, index: Some(index) };
            self.start_replica(ctx, &task, &revision.spec, priority);
        }
        self.stop_replicas_where(ctx, key, |task| !revision.wants_replica(task), stop_reason);
    }

    /// Gives the deployment and its replicas the `priority` of the deploy stage `task`, and describes the
    /// change, if there is one.
    pub(super) fn set_replica_priority(&mut self, task: &TaskKey) -> Option<String> {
        let Some(StageKind::Deploy(deploy)) = self.stage_kind_of(task) else { return None };
        let (project, name, priority) = (&task.project, deploy.name.clone(), deploy.priority);
        let deployment = self.deployment(project, &name).filter(|it| it.priority != priority)?;

        let numbers = deployment.current_revisions().iter().map(|revision| revision.number);
        let replicas = numbers.flat_map(|number| self.replicas(project, &name, number));
        for key in Vec::from_iter(replicas.map(|replica| replica.key.clone())) {
            self.task_mut(&key).ok()?.priority = replica_priority(priority);
        }
        self.deployment_mut(project, &name).ok()?.priority = priority;
        Some("its replicas have the new `priority`".to_owned())
    }

    /// Queues a replica that does not exist or has ended.
    fn start_replica(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        spec: &RevisionSpec,
        priority: i32,
    ) {
        match self.tasks.get(key).map(|task| task.state) {
            None => {
                let mut task = new_replica(key.clone(), spec, priority);
                task.not_before = self.earliest_publish_time(key);
                self.tasks.insert_mut(key.clone(), Arc::new(task));
                let (opened, finished) = (1, 0);
                self.update_unfinished_task_counts(&key.project, opened, finished);
            }
            // The index is reused for another replica, which inherits no crashes.
            Some(TaskState::Cancelled) if self.version_keeps_deployments_up() => {
                self.forget_replica_crashes(key);
            }
            Some(state) if state.is_final() && spec.is_published() => {
                self.forget_replica_crashes(key);
            }
            Some(state) if state.is_final() => {}
            Some(_) => return,
        }

        let no_reason = "";
        self.transition_task(ctx, key, TaskState::Queued, no_reason);
    }

    pub(in crate::apply::release) fn stop_replicas(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        reason: &str,
    ) {
        self.stop_replicas_where(ctx, (project, name, number), |_| true, reason);
    }

    fn stop_replicas_where(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name, number): RevisionKey<'_>,
        should_stop: impl Fn(&Task) -> bool,
        reason: &str,
    ) {
        let replicas: Vec<_> = self
            .replicas(project, name, number)
            .filter(|task| !task.state.is_final() && should_stop(task))
            .map(|task| {
                let live = task.attempts.last().filter(|attempt| attempt.outcome.is_none());
                (task.key.clone(), live.map(|attempt| attempt.number))
            })
            .collect();

        for (key, attempt) in replicas {
            match attempt {
                Some(number) => {
                    let attempt = AttemptKey { task: key, number };
                    self.request_stop(ctx, &attempt, Cause::Cancelled, reason);
                }
                None => self.transition_task(ctx, &key, TaskState::Cancelled, reason),
            }
        }
    }
}

fn new_replica(key: TaskKey, spec: &RevisionSpec, priority: i32) -> Task {
    // The scheduler infers from the image input that the replica needs a node with Podman or Docker.
    let image = spec.image.as_ref().map(|image| ResolvedInput::image(image.clone(), image));
    Task {
        key,
        stage: None,
        label: String::new(),
        param_values: Default::default(),
        state: TaskState::Waiting,
        resources: spec.resources.clone(),
        nodes: 1,
        network: Default::default(),
        priority,
        attempts: Vec::new(),
        failures: 0,
        errors: 0,
        not_before: DurationMs::ZERO,
        queued_at: None,
        ended_at: None,
        content_key: None,
        inputs: spec.inputs.iter().map(|input| input.resolved.clone()).chain(image).collect(),
        env: spec.env.clone().into(),
        variant: None,
        cached: false,
        cache_reason: Default::default(),
        result: Default::default(),
        reason: String::new(),
        gate: None,
        revision: None,
        archived_attempts: None,
        shard: None,
        sweep_role: None,
    }
}
