//! Starts and stops the replicas of a revision.

use std::sync::Arc;

use runyard_types::{AttemptKey, Cause, DeploymentName, DurationMs, Parent, ProjectName, TaskKey};

use crate::entity::{Deployment, ResolvedInput, Revision, RevisionSpec, Task, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// Identifies a revision by project, deployment and number.
type RevisionKey<'a> = (&'a ProjectName, &'a DeploymentName, u32);

impl State {
    /// Runs the first `replicas` replicas and stops the others. A replica that is still stopping
    /// cannot start yet, so the leader repeats the command once it has stopped.
    /// `concurrency`, the number of requests in flight, is only reported in the event.
    pub(super) fn scale(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        replicas: u32,
        concurrency: u32,
    ) -> Result<(), CommandError> {
        let rule = revision.spec.options.autoscale;
        if !rule.is_some_and(|rule| (rule.min..=rule.max).contains(&replicas)) {
            return Err(CommandError::precondition(format!("cannot scale to {replicas} replicas")));
        }

        self.revision_progress_mut(deployment, revision)?.replicas = Some(replicas);
        if replicas != revision.wanted_replicas() {
            let kind = EventKind::RevisionScaled {
                deployment: deployment.name.clone(),
                revision: revision.number,
                from: revision.wanted_replicas(),
                to: replicas,
                concurrency,
            };
            self.emit(ctx, Some(&deployment.project), kind);
        }

        let key = (&deployment.project, &deployment.name, revision.number);
        self.start_replicas(ctx, key, &revision.spec, replicas);
        self.stop_replicas_from(ctx, key, replicas, "scaled down");
        Ok(())
    }

    /// Queues those of the first `count` replicas that do not exist or were stopped.
    pub(super) fn start_replicas(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name, number): RevisionKey<'_>,
        spec: &RevisionSpec,
        count: u32,
    ) {
        let parent = Parent::Revision { deployment: name.clone(), revision: number };
        for index in (0..count).map(Some) {
            let key = TaskKey { project: project.clone(), parent: parent.clone(), index };
            match self.tasks.get(&key).map(|task| task.state) {
                None => {
                    self.tasks.insert_mut(key.clone(), Arc::new(new_replica(key.clone(), spec)));
                    let (opened, finished) = (1, 0);
                    self.update_unfinished_task_counts(project, opened, finished);
                }
                Some(state) if state.is_final() => {}
                Some(_) => continue,
            }
            let no_reason = "";
            self.transition_task(ctx, &key, TaskState::Queued, no_reason);
        }
    }

    pub(super) fn stop_replicas(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        name: &DeploymentName,
        number: u32,
        reason: &str,
    ) {
        self.stop_replicas_from(ctx, (project, name, number), 0, reason);
    }

    fn stop_replicas_from(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name, number): RevisionKey<'_>,
        first: u32,
        reason: &str,
    ) {
        let replicas: Vec<_> = self
            .replicas(project, name, number)
            .filter(|task| !task.state.is_final() && task.key.index.unwrap_or(0) >= first)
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

fn new_replica(key: TaskKey, spec: &RevisionSpec) -> Task {
    Task {
        key,
        stage: None,
        label: String::new(),
        param_values: Default::default(),
        state: TaskState::Waiting,
        resources: spec.resources.clone(),
        nodes: 1,
        network: None,
        // Serving replicas are scheduled ahead of training.
        priority: 2_000_000,
        attempts: Vec::new(),
        failures: 0,
        errors: 0,
        not_before: DurationMs::ZERO,
        queued_at: None,
        ended_at: None,
        content_key: None,
        // The scheduler infers from the image input that the replica needs a node with Podman or
        // Docker.
        inputs: spec.image.iter().map(|image| ResolvedInput::image(image.clone(), image)).collect(),
        env: spec.env.clone().into(),
        variant: None,
        cached: false,
        cache_reason: Default::default(),
        result: Default::default(),
        reason: String::new(),
        gate: None,
        revision: None,
        archived_attempts: None,
        sweep_role: None,
    }
}
