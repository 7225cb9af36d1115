//! Tests of sweeps on the real state machine, and the cluster that they share.

mod control;
mod failures;
mod models;
mod reuse;
mod scores;
mod search;

use std::collections::BTreeMap;

use runyard_pipeline::Stage;
use runyard_proto::agent::{RungValues, WorkerReport};
use runyard_state::entity::{OutputRoot, Run, Task, TaskResult, TaskState};
use runyard_state::{
    Command, CommandReply, EntryTimestamp, ReportWorkers, Resolution, ResolveTasks, State,
    WorkerStep, check_invariants,
};
use runyard_test_state::{StateFixture, task};
use runyard_types::{
    AttemptKey, Cause, Digest, DurationMs, Outcome, RunName, TimestampMs, WorkerKey,
};

use super::{RememberedTrial, SweepStore, SweepSummary, advance_sweep, summarize_sweep};
use crate::{LeaderSoftState, TaskReadiness, task_readiness, task_variables};

const RANDOM: &str = "method: random, parameters: { x: { min: 0.0, max: 1.0 } }";

/// Returns the pipeline `p` with the sweep `s`, followed by the stages in `rest`.
fn file(tune: &str, rest: &str) -> String {
    format!(
        "version: 3\nname: p\nstages:\n  s:\n    run: train\n    args: flags\n    outputs: {{ model: {{ path: out, type: model }} }}\n    tune: {{ metric: {{ name: loss, goal: min }}, {tune} }}\n{rest}"
    )
}

#[derive(Default)]
struct TestStore {
    sweeps: BTreeMap<Digest, Vec<RememberedTrial>>,
}

impl SweepStore for TestStore {
    fn archived(&self, _: &RunName) -> Option<Result<&State, String>> {
        None
    }

    fn cache_key(
        &self,
        _: &Run,
        _: &Stage,
        _: &[String],
        key_with: super::KeyWithFiles<'_>,
    ) -> Option<Digest> {
        Some(key_with(&BTreeMap::new()))
    }

    fn remembered(&self, key: &Digest) -> Vec<RememberedTrial> {
        self.sweeps.get(key).cloned().unwrap_or_default()
    }
}

struct SweepCluster {
    env: StateFixture,
    live: LeaderSoftState,
    store: TestStore,
    /// The run whose sweep the helpers act on.
    run: &'static str,
    /// How far the leader's clock is ahead of the state's.
    later_ms: u64,
}

impl SweepCluster {
    /// Returns a cluster whose run `p-1` of `text` waits for its first trials to be placed.
    fn new(text: &str) -> Self {
        let mut cluster = Self::unsettled(text);
        cluster.settle();
        cluster
    }

    fn unsettled(text: &str) -> Self {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(text);
        Self {
            env,
            live: LeaderSoftState::new(),
            store: TestStore::default(),
            run: "p-1",
            later_ms: 0,
        }
    }

    fn task(&self, name: &str) -> &Task {
        &self.env.state.tasks[&task(&format!("{}/{name}", self.run))]
    }

    fn run(&self) -> &Run {
        self.env.state.run_and_tune_of(self.task("s")).expect("a sweep").0
    }

    fn summary(&self) -> SweepSummary<'_> {
        let (state, stage) = (&self.env.state, "s".parse().expect("a name"));
        summarize_sweep(state, self.run(), &stage, state.clock.wall).expect("a sweep")
    }

    fn next_step(&self) -> Option<Command> {
        let state = &self.env.state;
        let now = TimestampMs(state.clock.wall.0 + self.later_ms);
        state.running_sweeps().find_map(|it| advance_sweep(&self.live, state, it, now, &self.store))
    }

    fn resolve(&mut self) -> bool {
        let state = &self.env.state;
        let tasks = state
            .resolvable_stages
            .iter()
            .flat_map(|(project, run, stage)| state.stage_tasks(project, run, stage));
        let items = tasks.filter(|task| task.state == TaskState::Waiting).map(|task| {
            let run =
                state.run(&task.key.project, task.key.run().expect("a run's")).expect("a run");
            let stage = run.pipeline.stage(task.stage.as_ref().expect("a stage's").as_str());
            let stage = stage.expect("a stage");
            let resolution = match task_readiness(state, run, stage, task) {
                Ok(TaskReadiness::Resolved(resolution)) => resolution,
                Ok(TaskReadiness::Runs(inputs)) => {
                    let env = task_variables(state, run, stage, task).expect("variables");
                    Resolution::Queue { content_key: None, inputs, env, reason: String::new() }
                }
                Err((cause, reason)) => Resolution::Fail { cause, reason },
            };
            (task.key.clone(), resolution)
        });
        let items: Vec<_> = items.collect();
        if items.is_empty() {
            return false;
        }
        let reply = self.env.ok(Command::ResolveTasks(ResolveTasks { items }));
        assert!(
            matches!(&reply, CommandReply::Items(all) if all.iter().all(Result::is_ok)),
            "{reply:?}"
        );
        true
    }

    /// Runs the controllers until they have nothing to do. No step may apply twice.
    fn settle(&mut self) {
        loop {
            assert_eq!(check_invariants(&self.env.state), []);
            if self.resolve() {
                continue;
            }
            let Some(step) = self.next_step() else { return };
            self.env.ok(step.clone());
            self.refusal(step);
        }
    }

    fn apply(&mut self, command: Command) {
        self.env.ok(command);
        self.settle();
    }

    /// Returns why the command is refused, which must leave the tasks as they are.
    fn refusal(&self, command: Command) -> String {
        let mut state = self.env.state.clone();
        let at = EntryTimestamp { wall: state.clock.wall, delta: DurationMs::ZERO };
        let refusal = state.apply(u64::MAX, at, command).outcome.expect_err("it is refused");
        assert_eq!(encode_tasks(&state), encode_tasks(&self.env.state));
        refusal.to_string()
    }

    fn start(&mut self, number: u32) -> AttemptKey {
        let key = format!("{}/s[{number}]", self.run);
        let attempt = match self.task("s").resources.gpu.count {
            0 => self.env.place(&key, &["n1"]),
            _ => self.env.place_on(&key, &format!("n1:{number}")),
        };
        let worker = WorkerKey { attempt: attempt.clone(), rank: 0 };
        let items = vec![(worker, WorkerStep::Running { port: 0 })];
        self.env.ok(Command::ReportWorkers(ReportWorkers {
            node: "n1".parse().expect("a name"),
            items,
        }));
        attempt
    }

    fn report_rungs(&mut self, attempt: &AttemptKey, values: &[(u64, f64)]) {
        let rungs = RungValues { metric: "loss".into(), values: values.iter().copied().collect() };
        let report = WorkerReport { rungs: Some(rungs), ..WorkerReport::default() };
        self.live.set_worker_report(WorkerKey { attempt: attempt.clone(), rank: 0 }, report);
        self.settle();
    }

    fn succeed(&mut self, attempt: AttemptKey, metric: &str, value: f64) {
        let result = trial_result(&attempt.task.to_string(), metric, value);
        self.env.finish(attempt, Outcome::Succeeded, 0, result);
        self.settle();
    }

    fn end(&mut self, attempt: AttemptKey, cause: Cause) {
        let outcome = Outcome::Ended { cause, reason: "exit status 1".into() };
        self.env.finish(attempt, outcome, 0, TaskResult::default());
        self.settle();
    }

    fn complete(&mut self, number: u32, loss: f64) {
        let attempt = self.start(number);
        self.succeed(attempt, "loss", loss);
    }

    fn crash(&mut self, number: u32) {
        let attempt = self.start(number);
        self.end(attempt, Cause::Failure);
    }

    fn statuses(&self) -> String {
        let all: Vec<_> = self.summary().trials.iter().map(|it| it.status.as_str()).collect();
        all.join(" ")
    }
}

/// Encodes the tasks, because a NaN in them is not equal to itself.
fn encode_tasks(state: &State) -> Vec<u8> {
    runyard_types::encode(&state.tasks.values().collect::<Vec<_>>())
}

/// Returns a result whose model's digest is that of the task's name.
fn trial_result(task: &str, metric: &str, value: f64) -> TaskResult {
    let model =
        OutputRoot { root: Digest::of(task.as_bytes()), kind: "model".into(), bytes: 1, files: 1 };
    let (outputs, metrics) = ([("model".into(), model)].into(), [(metric.into(), value)].into());
    TaskResult { outputs, metrics, ..TaskResult::default() }
}
