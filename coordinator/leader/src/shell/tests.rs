//! Tests the runs and workers that host a shell.

use runyard_state::Resolution;
use runyard_state::entity::{OutputRoot, ResolvedInput, ResolvedSource, TaskResult};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Cause, Digest, Outcome};

use super::*;
use crate::desired_set::desired_set;
use crate::resolve::{TaskReadiness, task_readiness};

const HOST: ShellHost = ShellHost { changes_bytes_max: 7 };
const FILE: &str = "version: 3
name: t
params: { lr: 0.1 }
concurrency: { group: one }
secrets: [TOKEN]
stages:
  lint: { run: x }
  data: { run: x, outputs: { rows: rows } }
  train:
    needs: lint
    if: params.lr > 1
    run: train $RUNYARD_PARAM_LR
    nodes: 2
    launch: torchrun
    timeout: 5s
    secrets: [TOKEN]
    matrix: { axes: { seed: [4, 5] } }
    inputs: { rows: data.rows }
    outputs: { model: out }
  report: { run: x, inputs: { model: train.model } }
";

fn submit(env: &mut StateFixture, pipeline: &Pipeline, policy: &RunPolicy) -> Run {
    env.submit_with(FILE, |run| {
        run.params = [("lr".into(), "0.1".into())].into();
        (run.pipeline, run.policy) = (pipeline.clone(), policy.clone());
    });
    Run::clone(env.state.runs.values().last().expect("a run"))
}

/// Resolves and places a shell's task, and returns its worker's specification.
fn start(env: &mut StateFixture, key: &str) -> wire::WorkerSpec {
    let run = &Run::clone(env.state.runs.values().last().expect("a run"));
    let stage = run.pipeline.stage("train").expect("the stage");
    match task_readiness(&env.state, run, stage, &env.state.tasks[&task(key)]).expect("ready") {
        TaskReadiness::Runs(inputs) => env.queue(key, inputs),
        TaskReadiness::Resolved(resolution @ Resolution::Queue { .. }) => {
            let items = vec![(task(key), resolution)];
            env.ok(runyard_state::Command::ResolveTasks(runyard_state::ResolveTasks { items }));
        }
        TaskReadiness::Resolved(other) => panic!("{other:?}"),
    }

    env.place(key, &["n1"]);
    let mut set = desired_set(&env.state, 1, 1, &"n1".parse().expect("a name"));
    set.workers.pop().and_then(|worker| worker.spec).expect("a worker")
}

#[test]
fn shell_does_not_check_streamed_objects() {
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", FILE).expect("valid").pipeline;
    host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    let mut env = StateFixture::new();
    let run = submit(&mut env, &pipeline, &shell_policy(ShellSetup::default()));
    let stage = run.pipeline.stage("train").expect("a stage");
    let any_task = env.state.tasks.values().last().expect("a task");

    let streamed = wire::Input { lists_bucket_objects: true, ..Default::default() };
    let mut spec = wire::WorkerSpec { inputs: vec![streamed], ..Default::default() };
    configure_worker(&run, stage, any_task, &mut spec);
    assert!(!spec.inputs[0].lists_bucket_objects);
}

#[test]
fn shell_for_a_stage_is_one_plain_worker_with_its_set_up() {
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", FILE).expect("valid").pipeline;
    let error = host_in_stage(&mut pipeline, "fit", HOST, "wait").expect_err("no such stage");
    assert!(error.contains("lint, data, train"), "{error}");
    host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    assert_eq!((pipeline.stages.len(), &pipeline.concurrency), (2, &None));

    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let policy = shell_policy(ShellSetup { script: "wait".into(), ..Default::default() });
    let run = submit(&mut env, &pipeline, &policy);
    let data = run.pipeline.stage("data").expect("a stage");
    assert!(stage_spec::visible_params(&run, data).is_empty(), "its cache key stays the same");
    env.work("t-1/data", "n1", "rows");

    let spec = start(&mut env, "t-1/train[0]");
    assert_eq!((spec.command.as_str(), spec.shell.as_str(), spec.argv.len()), ("wait", "sh", 0));
    assert_eq!((spec.inputs.len(), spec.outputs.len(), spec.timeout_ms), (1, 0, 0));
    assert_eq!(spec.env[COMMAND_VARIABLE], "train $RUNYARD_PARAM_LR");
    assert_eq!((&*spec.env["RUNYARD_PARAM_LR"], &*spec.env["RUNYARD_MATRIX_SEED"]), ("0.1", "4"));
    assert_eq!(spec.shell_host, Some(wire::ShellHost { changes_bytes_max: 7 }));
}

#[test]
fn shell_for_a_task_of_a_fork_has_its_inputs_files_and_limits() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(&FILE.replace("nodes: 2", "nodes: 1"));
    env.mark_as_fork("t-1");
    env.work("t-1/lint", "n1", "none");
    env.work("t-1/data", "n1", "rows");
    let source = ResolvedSource::Tree(Digest::of(b"rows"));
    let rows =
        ResolvedInput { name: "rows".into(), source, ..ResolvedInput::git("".into(), "".into()) };
    env.queue("t-1/train[1]", vec![rows]);
    let attempt = env.place("t-1/train[1]", &["n1"]);

    let failed_run = Run::clone(env.state.runs.values().next().expect("a run"));
    let shell_for = |state: &State, task: &Task| {
        run_for_task(state, &failed_run, task, (HOST, "wait"), &|_| Ok(true))
    };
    let error = shell_for(&env.state, &env.state.tasks[&attempt.task]).expect_err("it runs");
    assert!(error.message().contains("has not ended"), "{error}");

    let failure = Outcome::Ended { cause: Cause::Failure, reason: "a bug".into() };
    env.finish(attempt.clone(), failure, 0, TaskResult::default());
    let mut failed = Task::clone(&env.state.tasks[&attempt.task]);
    let tree = OutputRoot { root: Digest::of(b"part"), kind: "files".into(), bytes: 1, files: 1 };
    let (kind, name, note) = (KeptKind::Partial, "model".into(), String::new());
    let kept = KeptFiles { kind, name, tree: Some(tree), is_directory: true, note };
    failed.attempts[0].workers[0].kept.push(kept);
    let (shell, _) = shell_for(&env.state, &failed).expect("it has ended");

    let run = submit(&mut env, &shell.pipeline, &shell.policy);
    let spec = start(&mut env, "t-2/train");
    assert_eq!(spec.inputs[0].root, Digest::of(b"rows").to_string());
    assert_eq!(spec.env["RUNYARD_MATRIX_SEED"], "5");
    let overlay = wire::Overlay {
        root: Digest::of(b"part").to_string(),
        path: "out".into(),
        is_directory: true,
    };
    assert_eq!(spec.overlays, [overlay]);
    assert_eq!((spec.cache_scope.as_str(), spec.secrets.len()), ("default/t-1@c0ffee", 0));
    assert!(run.policy.is_fork());
}

#[test]
fn shell_warns_that_it_lacks_the_server() {
    let file = "version: 3\nname: t\nstages: { train: { run: x, server: { run: serve } } }\n";
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
    let of_stage = host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    assert!(pipeline.stages[0].server.is_none());

    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(file);
    env.work("t-1/train", "n1", "none");
    let run = env.state.runs.values().next().expect("a run");
    let ended = &env.state.tasks[&task("t-1/train")];
    let shell = run_for_task(&env.state, run, ended, (HOST, "wait"), &|_| Ok(true));
    let (_, of_task) = shell.expect("it has ended");

    for warnings in [of_stage, of_task] {
        assert!(warnings.concat().contains("`$RUNYARD_SERVER_URL` is not set"), "{warnings:?}");
    }
}

#[test]
fn shell_for_all_shards_lacks_the_variables_that_name_one() {
    let file = "version: 3\nname: t\nstages:\n  train: { run: x, inputs: { d: 'file:d' }, for-each: d, \
                env: { PART: '${{ matrix.shard }}', MODE: fast } }\n";
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
    host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    assert_eq!(Vec::from_iter(pipeline.stages[0].env.keys()), ["MODE"]);
}

/// Returns the pipeline of a shell for its only stage, which has an `idle` rule.
fn idle_stage_as_host() -> Pipeline {
    let file = "version: 3\nname: t\nstages:\n  train: { run: x, resources: { gpu: 1 }, \
                idle: { then: stop } }\n";
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
    host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    pipeline
}

#[test]
fn shell_has_its_own_timeout_and_not_the_idle_rule_of_its_stage() {
    let mut pipeline = idle_stage_as_host();
    limit_time(&mut pipeline, 5);
    limit_time(&mut pipeline, 0);
    assert!(pipeline.stages[0].idle.is_none());
    assert_eq!(pipeline.stages[0].timeout, Some(DurationMs(5)));
}

#[test]
fn evicted_shell_waits_for_its_changes_which_replace_those_that_it_started_with() {
    use runyard_state::{Command, EvictAttempt, KeepFiles, KeepStep};

    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let mut pipeline = idle_stage_as_host();
    pipeline.stages[0].resources = Default::default();
    let earlier =
        ShellOverlay { root: Digest::of(b"env"), path: String::new(), is_directory: false };
    let setup = ShellSetup { script: "wait".into(), overlays: vec![earlier], ..Default::default() };
    let run = submit(&mut env, &pipeline, &shell_policy(setup));
    env.queue("t-1/train", Vec::new());
    let attempt = env.place("t-1/train", &["n1"]);

    let keep = |step| {
        let worker = runyard_types::WorkerKey { attempt: attempt.clone(), rank: 0 };
        Command::KeepFiles(KeepFiles { node: "n1".parse().expect("a name"), worker, step })
    };
    let ready_count = |state: &State| {
        crate::scheduling::demands::ready_demands(state, state.clock.elapsed, 1).demands.len()
    };
    let reason = "drained".to_owned();
    env.ok(Command::EvictAttempt(EvictAttempt {
        attempt: attempt.clone(),
        reason: reason.clone(),
    }));
    env.ok(keep(KeepStep::Announced));
    env.finish(
        attempt.clone(),
        Outcome::Ended { cause: Cause::Error, reason },
        0,
        Default::default(),
    );
    assert_eq!(ready_count(&env.state), 0);

    // The shell has deleted the files that it started with.
    let tree = Some(OutputRoot { root: Digest::of(b""), kind: String::new(), bytes: 0, files: 0 });
    let (kind, name, note) = (KeptKind::Changes, "changes".into(), String::new());
    env.ok(keep(KeepStep::Stored(vec![KeptFiles { kind, name, tree, is_directory: false, note }])));
    assert_eq!(ready_count(&env.state), 1);
    assert!(shell_files(&run, &env.state.tasks[&attempt.task]).is_empty());
}

#[test]
fn expired_files_of_a_shell_are_left_out_although_they_are_stored() {
    use runyard_state::{Command, ExpireData, SetRetention};

    let mut pipeline = runyard_pipeline::parse("runyard.yaml", FILE).expect("valid").pipeline;
    host_in_stage(&mut pipeline, "train", HOST, "wait").expect("it runs a command");
    let changes = ShellOverlay { root: Digest::of(b"x"), path: String::new(), is_directory: false };
    let setup = ShellSetup { script: "wait".into(), overlays: vec![changes], ..Default::default() };
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let project = submit(&mut env, &pipeline, &shell_policy(setup)).project;
    env.work("t-1/data", "n1", "rows");
    start(&mut env, "t-1/train[0]");
    let key = task("t-1/train[0]");
    let attempt = runyard_types::AttemptKey { task: key.clone(), number: 1 };
    env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());

    let periods = [(RetainedData::Outputs, "1s".parse().ok())].into();
    env.ok(Command::SetRetention(SetRetention { project: None, periods, principal: "ada".into() }));
    env.wall_step_ms = 60_000;
    env.ok(Command::ExpireData(ExpireData { project }));

    let (run, ended) = (env.state.runs.values().next().expect("a run"), &env.state.tasks[&key]);
    let (shell, warnings) =
        run_for_task(&env.state, run, ended, (HOST, "wait"), &|_| Ok(true)).expect("it has ended");
    assert!(shell.policy.shell.expect("a shell").overlays.is_empty());
    assert!(warnings.concat().contains("has expired"), "{warnings:?}");
}
