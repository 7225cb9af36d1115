//! The scripted agent and gateway.
//!
//! As in release 0.6.0, a request stays in a revision's queue for as long as that is the route's fallback.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_leader::{LeaderSoftState, record_revision_reports};
use runyard_proto::agent::{RecentAnswers, ReplicaHealth, RevisionReport};
use runyard_state::entity::{Deployment, Revision, Task, WorkerPhase};
use runyard_state::{Command, ReportWorkers, SaveCheckpoint, State, WorkerStep};
use runyard_test_state::StateFixture;
use runyard_types::{AttemptKey, DeploymentName, Digest, Outcome, TaskKey, WorkerKey};

use super::NODE;

/// A training with `checkpoint:` saves after every so many ticks of work.
const SAVE_TICKS: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct Host {
    /// The revision in whose queue each deployment's requests wait, if any do.
    pub(super) queues: BTreeMap<DeploymentName, u32>,
    /// The deployments for which the last reports had a request.
    pub(super) called: Vec<DeploymentName>,
    remaining_ticks: BTreeMap<TaskKey, u64>,
}

impl Host {
    pub(super) fn send_request(&mut self, state: &State, name: &str) {
        let deployment = state.deployments.values().find(|it| it.name.as_str() == name);
        if let Some(deployment) = deployment
            && let Some(serving) = deployment.serving
        {
            self.queues.entry(deployment.name.clone()).or_insert(serving);
        }
    }

    pub(super) fn add_training(&mut self, key: TaskKey, ticks: u64) {
        self.remaining_ticks.insert(key, ticks);
    }

    pub(super) fn tick(&mut self, env: &mut StateFixture, soft_state: &LeaderSoftState) {
        let active = env.state.active_tasks.iter().filter_map(|key| env.state.tasks.get(key));
        let tasks: Vec<Arc<Task>> = active.cloned().collect();
        for task in tasks {
            self.step_worker(env, &task);
        }

        self.called = self.queues.keys().cloned().collect();
        for deployment in env.state.deployments.values() {
            if let Some(number) = self.queues.get_mut(&deployment.name)
                && deployment.fallback() != Some(*number)
            {
                *number = deployment.serving.unwrap_or(*number);
            }
            let reports = deployment.live_revisions();
            let reports = reports.map(|it| self.serve(&env.state, deployment, it)).collect();
            record_revision_reports(soft_state, &NODE.parse().expect("a name"), reports);
        }
    }

    /// Moves the task's worker on by one phase, or ends it.
    fn step_worker(&mut self, env: &mut StateFixture, task: &Task) {
        let Some(attempt) = task.attempts.last().filter(|it| it.outcome.is_none()) else { return };
        let key = AttemptKey { task: task.key.clone(), number: attempt.number };
        if let Some(stop) = &attempt.stop {
            let outcome = Outcome::Ended { cause: stop.cause, reason: "stopped".into() };
            return env.finish(key, outcome, 0, Default::default());
        }

        let worker = WorkerKey { attempt: key, rank: 0 };
        let port = 4_000 + (attempt.fencing_token % 60_000) as u16;
        let step = match attempt.workers[0].phase {
            WorkerPhase::Running => return self.train(env, worker),
            WorkerPhase::Prepared => WorkerStep::Running { port },
            _ => WorkerStep::Prepared { port },
        };
        let (node, items) = (attempt.workers[0].node.clone(), vec![(worker, step)]);
        env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
    }

    fn train(&mut self, env: &mut StateFixture, worker: WorkerKey) {
        let Some(remaining) = self.remaining_ticks.get_mut(&worker.attempt.task) else { return };
        *remaining = remaining.saturating_sub(1);

        let saves = env.state.stage_checkpoint_config(&worker.attempt.task).is_some();
        if *remaining == 0 {
            env.finish(worker.attempt, Outcome::Succeeded, 0, Default::default());
        } else if saves && remaining.is_multiple_of(SAVE_TICKS) {
            let (step, saved_at) = (remaining.to_string(), env.state.clock.wall);
            let root = Digest::of(step.as_bytes());
            let save = SaveCheckpoint { worker, step, saved_at, root, bytes: 1, metrics: None };
            env.ok(Command::SaveCheckpoint(save));
        }
    }

    /// Answers the revision's requests if it has a replica, and returns its report.
    fn serve(
        &mut self,
        state: &State,
        deployment: &Deployment,
        revision: &Revision,
    ) -> RevisionReport {
        let Deployment { project, name, .. } = deployment;
        let running = state.replicas(project, name, revision.number).filter_map(|task| {
            let (attempt, task) = (task.running_attempt()?.number, task.key.to_string());
            Some(ReplicaHealth { task, attempt, ready: true, ..ReplicaHealth::default() })
        });
        let replicas: Vec<ReplicaHealth> = running.collect();

        let has_requests = self.queues.get(name) == Some(&revision.number);
        if has_requests && !replicas.is_empty() {
            self.queues.remove(name);
        }
        RevisionReport {
            project: project.to_string(),
            deployment: name.to_string(),
            revision: revision.number,
            ready: !replicas.is_empty(),
            ready_replicas: replicas.len() as u32,
            replicas,
            concurrency: has_requests.into(),
            recent: Some(RecentAnswers::default()),
            watch_epoch: revision.progress.watch_epoch,
            ..RevisionReport::default()
        }
    }
}
