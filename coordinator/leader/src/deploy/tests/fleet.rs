//! A cluster in which the leader's real decisions and the scheduler run against scripted agents and
//! one gateway, a second at a time.

use std::sync::Arc;

use runyard_proto::agent::{ReplicaHealth, RevisionReport};
use runyard_scheduler::{PassOptions, schedule};
use runyard_state::entity::{
    Deployment, Revision, RevisionState, Role, Task, TaskState, WorkerPhase,
};
use runyard_state::{
    Command, ControlDeployment, ControlRollout, DecideStage, DeploymentAction, DrainNode,
    ReportWorkers, Resolution, ResolveTasks, RolloutAction, WorkerStep, check_invariants,
};
use runyard_test_state::StateFixture;
use runyard_types::{AttemptKey, Cause, NodeName, Outcome, ProjectName, TaskKey, WorkerKey};

use super::routes;
use crate::deploy::{CAPACITY_CHECK, deployment_commands};
use crate::drain::due_evictions;
use crate::release::NoSnapshots;
use crate::scheduling::demands::ready_demands;
use crate::scheduling::placement::cluster_snapshot;
use crate::soft_state::LeaderSoftState;

/// Changes the gateway's report on a revision.
type Tamper = Box<dyn Fn(&mut RevisionReport)>;

pub(super) struct Fleet {
    pub(super) env: StateFixture,
    pub(super) soft_state: LeaderSoftState,
    pub(super) tamper: Tamper,
    /// The fewest ready replicas with traffic since [`Self::deploy`] last returned.
    pub(super) fewest_ready: usize,
    /// The `gpu` of the next deploy stage.
    pub(super) replica_gpu: &'static str,
    /// Each weight that a rolling revision has had, with its ready replicas at that time.
    pub(super) weights: Vec<(u32, usize)>,
    runs: u32,
}

impl Fleet {
    /// Creates nodes `n1`, `n2` and so on with these numbers of GPUs, and a node with the gateway.
    pub(super) fn with_gpus(gpus: &[u32]) -> Self {
        let mut env = StateFixture::new();
        env.wall_step_ms = 10;
        env.model();
        for (count, number) in gpus.iter().zip(1..) {
            env.node(&format!("n{number}"), &[]);
            env.devices(&format!("n{number}"), *count);
        }
        env.node("gateway", &[]);
        let node = env.state.nodes.get_mut(&super::gateway()).map(Arc::make_mut).unwrap();
        node.gateway = "127.0.0.1:8080".into();

        let (soft_state, tamper) = (super::session(), Box::new(|_: &mut RevisionReport| {}));
        Self {
            env,
            soft_state,
            tamper,
            fewest_ready: usize::MAX,
            replica_gpu: "1",
            weights: Vec::new(),
            runs: 0,
        }
    }

    /// Starts a run that deploys `server` on one GPU per replica, with further `keys` of `deploy:`.
    pub(super) fn submit(&mut self, server: &str, keys: &str) -> TaskKey {
        self.submit_as("digits", "", server, keys)
    }

    /// Like [`Self::submit`], for any deployment, and with a further key of the stage.
    pub(super) fn submit_as(
        &mut self,
        name: &str,
        stage_key: &str,
        server: &str,
        keys: &str,
    ) -> TaskKey {
        let gpu = self.replica_gpu;
        self.env.submit(&format!(
            "version: 3\nname: s\nstages:\n  serve:\n    resources: {{ gpu: {gpu} }}\n    {stage_key}\n    \
             deploy: {{ name: {name}, model: digits@1, run: {server}, {keys} }}\n"
        ));
        self.runs += 1;

        let task = runyard_test_state::task(&format!("s-{}/serve", self.runs));
        self.begin(&task);
        task
    }

    /// Approves a waiting stage, and starts it again.
    pub(super) fn approve(&mut self, task: &TaskKey) {
        self.env.ok(Command::DecideStage(DecideStage {
            project: task.project.clone(),
            run: task.run().unwrap().clone(),
            stage: "serve".parse().unwrap(),
            approve: true,
            principal: "ann".into(),
            reason: "checked".into(),
        }));
        self.begin(task);
    }

    fn begin(&mut self, task: &TaskKey) {
        let items = vec![(task.clone(), Resolution::Begin { inputs: Vec::new() })];
        self.env.ok(Command::ResolveTasks(ResolveTasks { items }));
    }

    /// Deploys, and waits until the stage has succeeded and the replicas have settled.
    pub(super) fn deploy(&mut self, server: &str, keys: &str) {
        let task = self.submit(server, keys);
        self.finish(&task);
        self.run_for(10);
        self.fewest_ready = usize::MAX;
        self.weights.clear();
    }

    pub(super) fn finish(&mut self, task: &TaskKey) {
        self.run_until(|fleet| fleet.env.state.tasks[task].state.is_final());
        let task = &self.env.state.tasks[task];
        assert_eq!(task.state, TaskState::Succeeded, "{}", task.reason);
    }

    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..300 {
            if is_done(self) {
                return;
            }
            self.run_for(1);
        }
        panic!("timed out: {:#?}\n{}", self.deployment(), self.events().join("\n"));
    }

    pub(super) fn run_for(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.env.pass(1_000);
            self.step_workers();
            self.report();
            self.lead();
            assert_eq!(check_invariants(&self.env.state), []);
        }
    }

    pub(super) fn deployment(&self) -> &Deployment {
        self.env.state.deployments.first().unwrap().1
    }

    pub(super) fn revision(&self, number: u32) -> &Revision {
        self.deployment().revision(number).unwrap()
    }

    pub(super) fn has_state(&self, number: u32, state: RevisionState) -> bool {
        let deployment = self.env.state.deployments.first();
        deployment
            .and_then(|(_, found)| found.revision(number))
            .is_some_and(|found| found.state == state)
    }

    /// Returns the running attempts of a revision, each with its node.
    pub(super) fn running(&self, number: u32) -> Vec<(AttemptKey, String)> {
        let Deployment { project, name, .. } = self.deployment();
        let running = self.env.state.replicas(project, name, number).filter_map(|task| {
            let attempt = task.running_attempt()?;
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            Some((key, attempt.workers[0].node.to_string()))
        });
        running.collect()
    }

    /// Returns each event as `NAME: MESSAGE`.
    pub(super) fn events(&self) -> Vec<String> {
        let kinds = self.env.state.events.values().map(|event| &event.kind);
        kinds.map(|kind| format!("{}: {}", kind.name(), kind.message())).collect()
    }

    pub(super) fn count_events(&self, text: &str) -> usize {
        self.events().iter().filter(|event| event.contains(text)).count()
    }

    pub(super) fn control(&mut self, action: DeploymentAction) -> Result<(), String> {
        let Deployment { project, name, .. } = self.deployment().clone();
        let command =
            ControlDeployment { project, deployment: name, action, principal: "ann".into() };
        let outcome = self.env.apply(Command::ControlDeployment(command)).outcome;
        outcome.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn promote(&mut self, action: RolloutAction) {
        let Deployment { project, name, .. } = self.deployment().clone();
        self.env.ok(Command::ControlRollout(ControlRollout {
            project,
            deployment: name,
            action,
            expected_revision_and_step: None,
            expected_version: None,
            principal: "ann".into(),
            role: Role::Admin,
            reason: "checked".into(),
        }));
    }

    pub(super) fn drain(&mut self, node: &str, timeout_ms: Option<u64>) {
        self.env.ok(Command::DrainNode(DrainNode {
            node: node.parse().unwrap(),
            timeout: timeout_ms.map(runyard_types::DurationMs),
            reason: String::new(),
            principal: "ops".into(),
        }));
    }

    pub(super) fn end(&mut self, attempt: AttemptKey, cause: Cause) {
        let outcome = Outcome::Ended { cause, reason: "killed".into() };
        self.env.finish(attempt, outcome, 0, Default::default());
    }

    /// Moves each worker on by one phase, and ends those that are asked to stop.
    fn step_workers(&mut self) {
        let tasks: Vec<Arc<Task>> = self.env.state.tasks.values().cloned().collect();
        for task in tasks {
            let Some(attempt) = task.attempts.last().filter(|last| last.outcome.is_none()) else {
                continue;
            };
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            if let Some(stop) = &attempt.stop {
                self.end(key, stop.cause);
                continue;
            }

            let port = 4_000 + attempt.fencing_token as u16;
            let step = match attempt.workers[0].phase {
                WorkerPhase::Running => continue,
                WorkerPhase::Prepared => WorkerStep::Running { port },
                _ => WorkerStep::Prepared { port },
            };
            let node: NodeName = attempt.workers[0].node.clone();
            let items = vec![(WorkerKey { attempt: key, rank: 0 }, step)];
            self.env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
        }
    }

    fn report(&mut self) {
        let routes = routes(&self.env.state);
        let revisions =
            routes.iter().flat_map(|route| route.revisions.iter().map(move |it| (route, it)));
        for (route, revision) in revisions.clone() {
            let replicas = revision.replicas.iter().map(|replica| ReplicaHealth {
                task: replica.task.clone(),
                attempt: replica.attempt,
                ready: true,
                ..Default::default()
            });
            let mut report = RevisionReport {
                deployment: route.deployment.clone(),
                revision: revision.number,
                ready: !revision.replicas.is_empty(),
                ready_replicas: revision.replicas.len() as u32,
                watch_epoch: revision.watch_epoch,
                replicas: replicas.collect(),
                ..Default::default()
            };
            (self.tamper)(&mut report);

            let key = (
                ProjectName::default_project(),
                route.deployment.parse().unwrap(),
                revision.number,
            );
            self.soft_state.set_revision_report(&super::gateway(), key, report);
            let weight = revision.weight_permille;
            if revision.on_trial && weight > self.weights.last().map_or(0, |(last, _)| *last) {
                self.weights.push((weight, revision.replicas.len()));
            }
        }

        let with_traffic = revisions.filter(|(_, revision)| revision.weight_permille > 0);
        let ready = with_traffic.map(|(_, revision)| revision.replicas.len()).sum();
        self.fewest_ready = self.fewest_ready.min(ready);
    }

    pub(super) fn lead(&mut self) {
        let state = self.env.state.clone();
        let now = state.clock.elapsed;
        let no_file = |_: &_, _, _: &str| Err(String::new());
        // The pass would free capacity only once per second of real time.
        self.soft_state.make_due(CAPACITY_CHECK);
        let (mut commands, _) =
            deployment_commands(&self.soft_state, &state, now, &no_file, &NoSnapshots);
        commands.extend(due_evictions(&self.soft_state, &state, now));
        // An outdated command is refused, as in a real cluster.
        commands.into_iter().for_each(|command| drop(self.env.apply(command)));

        let mut demands = ready_demands(&self.env.state, now, usize::MAX).demands;
        self.soft_state.with_serving_memory(|it| it.turn_queue.put_granted_first(&mut demands));
        let plan = schedule(&cluster_snapshot(&self.env.state), &demands, &PassOptions::default());
        for placement in plan.placements {
            self.env.place_on(&placement.task.to_string(), &placement.workers[0].devices[0]);
        }
    }
}
