//! Tests which checkpoints a new run inherits, and what its workers get.

use std::sync::Arc;

use runyard_pipeline::resolve_params;
use runyard_state::entity::{Ancestor, ResumePoint, TaskResult};
use runyard_state::{Command, LoseCheckpoint, SaveCheckpoint};
use runyard_test_state::{StateFixture, task};
use runyard_types::{AttemptKey, Cause, Digest, Outcome, TimestampMs, WorkerKey};

use super::*;
use crate::desired_set::desired_set;
use crate::reproduction::reproducing_run;

const FILE: &str = "version: 3
name: t
params: { lr: 0.1 }
stages:
  train: { run: x, checkpoint: ckpt, retry: { max: 0 }, outputs: { model: out } }
";

fn run(env: &StateFixture, name: &str) -> Run {
    Run::clone(env.state.runs.values().find(|run| run.name.to_string() == name).expect("a run"))
}

/// Places a task with the newest checkpoint that it inherits.
fn start(env: &mut StateFixture, key: &str) -> AttemptKey {
    let run = run(env, key.split_once('/').expect("a task").0);
    let points = run.resume_points(&env.state.tasks[&task(key)]);
    env.queue(key, points.last().into_iter().flat_map(|point| point.inputs()).collect());
    env.place(key, &["n1"])
}

/// Saves a checkpoint whose tree has the digest of its name.
fn save(env: &mut StateFixture, attempt: &AttemptKey, step: &str) {
    env.ok(Command::SaveCheckpoint(SaveCheckpoint {
        worker: WorkerKey { attempt: attempt.clone(), rank: 0 },
        step: step.into(),
        saved_at: TimestampMs(env.state.clock.wall.0),
        root: Digest::of(step.as_bytes()),
        bytes: 1,
        metrics: None,
    }));
}

fn crash(env: &mut StateFixture, key: &str, steps: &[&str]) {
    let attempt = start(env, key);
    steps.iter().for_each(|step| save(env, &attempt, step));
    let failure = Outcome::Ended { cause: Cause::Failure, reason: "a bug".into() };
    env.finish(attempt, failure, 0, TaskResult::default());
}

/// Returns a cluster in which `t-1/train` has saved `a` and `b`, and crashed.
fn crashed() -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit_with(FILE, |run| run.params = [("lr".into(), "0.1".into())].into());
    crash(&mut env, "t-1/train", &["a", "b"]);
    env
}

/// Plans to resume `earlier` with `file`, although the checkpoints `lost` are not in the store.
fn plan(
    env: &StateFixture,
    earlier: &str,
    file: &str,
    lost: &[&str],
) -> Result<ResumePlan, String> {
    let earlier = run(env, earlier);
    let pipeline = runyard_test_state::pipeline(file);
    let params = resolve_params(&pipeline, []).expect("defaults").into_iter();
    let params = params.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let new = Run { pipeline: Arc::new(pipeline), params, ..earlier.clone() };

    let has_tree = |root| Ok(lost.iter().all(|step| Digest::of(step.as_bytes()) != root));
    plan_resume(&env.state, &earlier, &new, &has_tree).map_err(|error| error.message().to_owned())
}

fn labels(plan: &ResumePlan) -> Vec<String> {
    plan.resumption.points.values().flatten().map(ResumePoint::label).collect()
}

fn resume(env: &mut StateFixture, earlier: &str, file: &str) {
    let resumption = plan(env, earlier, file, &[]).expect("it has checkpoints").resumption;
    env.submit_with(file, |run| run.policy.resumes = Some(Arc::new(resumption)));
}

/// Returns the checkpoint that the newest worker gets.
fn step_of_newest_worker(env: &StateFixture) -> String {
    let mut set = desired_set(&env.state, 1, 1, &"n1".parse().expect("a name"));
    let spec = set.workers.pop().and_then(|worker| worker.spec).expect("a worker");
    assert_eq!(spec.inputs, [], "a checkpoint is no input for the agent");
    let checkpoints = spec.checkpoints.expect("the stage has them");
    assert_eq!(checkpoints.roots, [Digest::of(checkpoints.step.as_bytes()).to_string()]);
    checkpoints.step
}

#[test]
fn worker_gets_the_inherited_checkpoint_until_its_task_has_a_newer_one() {
    let mut env = crashed();
    assert!(is_worth_resuming(&env.state, &run(&env, "t-1")));
    resume(&mut env, "t-1", &FILE.replace("max: 0", "max: 1"));
    let attempt = start(&mut env, "t-2/train");
    assert_eq!(step_of_newest_worker(&env), "b");

    save(&mut env, &attempt, "c");
    let error = Outcome::Ended { cause: Cause::Error, reason: "the node broke".into() };
    env.finish(attempt, error, 0, TaskResult::default());
    env.pass(600_000);
    env.place("t-2/train", &["n1"]);
    assert_eq!(step_of_newest_worker(&env), "c");
    assert_eq!(runyard_state::check_invariants(&env.state).len(), 0);
}

#[test]
fn run_that_saved_nothing_passes_its_checkpoint_on_and_keeps_it_stored() {
    let mut env = crashed();
    resume(&mut env, "t-1", FILE);
    let mut keepers = Vec::new();
    env.state.for_each_blob_ref(|blob| {
        keepers.extend((blob.digest == Digest::of(b"b")).then(|| blob.owner.to_string()))
    });
    assert!(keepers.contains(&"run t-2".to_owned()), "{keepers:?}");

    crash(&mut env, "t-2/train", &[]);
    let passed_on = plan(&env, "t-2", FILE, &[]).expect("it has inherited one");
    assert_eq!(labels(&passed_on), ["checkpoint b of t-1/train.1"]);
    assert!(plan(&env, "t-2", FILE, &["b"]).is_err_and(|text| text.contains("no longer stored")));
}

#[test]
fn lost_inherited_checkpoint_is_an_error_and_no_new_beginning() {
    let mut env = crashed();
    resume(&mut env, "t-1", FILE);
    let attempt = start(&mut env, "t-2/train");
    let reason = "it is corrupt".into();
    env.ok(Command::LoseCheckpoint(LoseCheckpoint { attempt: attempt.clone(), reason }));

    let stop = env.state.attempt(&attempt).and_then(|(_, it)| it.stop.clone()).expect("it stops");
    assert!(!stop.is_requeued && stop.reason.contains("without `--resume-from`"), "{stop:?}");
}

#[test]
fn resume_is_refused_with_the_reason() {
    let mut env = crashed();
    for (file, lost, reason) in [
        (FILE.to_owned(), &["a", "b"][..], "have been lost"),
        (FILE.replace("checkpoint: ckpt, ", ""), &[], "has no `checkpoint:` now"),
        (FILE.replace("train:", "fit:"), &[], "has no such task"),
        (FILE.replace("version: 3", "version: 1"), &[], "with `runyard retry t-1`"),
    ] {
        let error = plan(&env, "t-1", &file, lost).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }

    let project = run(&env, "t-1").project;
    let periods = [(RetainedData::Checkpoints, "1s".parse().ok())].into();
    let retention = runyard_state::SetRetention { project: None, periods, principal: "ada".into() };
    let mut expired = crashed();
    expired.ok(Command::SetRetention(retention));
    expired.wall_step_ms = 60_000;
    expired.ok(Command::ExpireData(runyard_state::ExpireData { project }));
    assert!(plan(&expired, "t-1", FILE, &[]).is_err_and(|text| text.contains("have expired")));
    assert!(!is_worth_resuming(&expired.state, &run(&expired, "t-1")));

    env.mark_as_fork("t-1");
    assert!(plan(&env, "t-1", FILE, &[]).is_err_and(|text| text.contains("from a fork")));
}

#[test]
fn older_checkpoint_and_other_settings_get_warnings() {
    let file = FILE.replace("lr: 0.1", "lr: 0.2").replace("run: x,", "run: x, nodes: 2,");
    let plan = plan(&crashed(), "t-1", &file, &["b"]).expect("`a` is stored");
    assert_eq!(labels(&plan), ["checkpoint a of t-1/train.1"]);
    let [(_, lost), (_, settings)] = plan.warnings.as_slice() else { panic!("{plan:?}") };
    assert!(lost.contains("an older one is used"), "{lost}");
    assert!(settings.ends_with("nodes (1 → 2), parameter lr (0.1 → 0.2)"), "{settings}");
}

#[test]
fn matrix_tasks_are_matched_by_their_values() {
    let matrix = |seeds| {
        FILE.replace("run: x,", &format!("run: x, matrix: {{ axes: {{ seed: {seeds} }} }},"))
    };
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(&matrix("[1, 2]"));
    crash(&mut env, "t-1/train[0]", &["one"]);
    crash(&mut env, "t-1/train[1]", &["two"]);

    resume(&mut env, "t-1", &matrix("[2, 3]"));
    let run = run(&env, "t-2");
    let steps = ["t-2/train[0]", "t-2/train[1]"].map(|key| {
        let points = run.resume_points(&env.state.tasks[&task(key)]);
        points.last().map(|point| point.checkpoint.step.as_str())
    });
    assert_eq!(steps, [Some("two"), None]);
}

#[test]
fn result_of_a_resumed_task_records_its_checkpoint_for_lineage_reproduction_and_later_runs() {
    let mut env = crashed();
    resume(&mut env, "t-1", FILE);
    let attempt = start(&mut env, "t-2/train");
    save(&mut env, &attempt, "c");
    env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());
    let (resumed, key) = (run(&env, "t-2"), task("t-2/train"));

    let ancestors = env.state.made_from(&resumed, &key);
    assert!(matches!(&ancestors[..], [Ancestor::Checkpoint { step, .. }] if step == "b"));

    let version = Ancestor::Model { name: "m".parse().expect("a name"), version: 1 };
    let again = reproducing_run(&env.state, &resumed, &env.state.tasks[&key], version);
    assert_eq!(again.expect("it is recorded").policy.resumes, resumed.policy.resumes);

    // The first point finds the cached result.
    let later = plan(&env, "t-2", FILE, &[]).expect("it has checkpoints");
    assert_eq!(labels(&later), ["checkpoint b of t-1/train.1", "checkpoint c of t-2/train.1"]);
}

#[test]
fn checkpoint_of_a_pull_request_gets_a_warning_and_no_withheld_secret() {
    let mut env = crashed();
    env.mark_as_fork("t-1");
    let mut earlier = run(&env, "t-1");
    let pull = runyard_state::entity::PullRequestOrigin::default();
    earlier.policy.trigger.as_mut().expect("it has one").event =
        runyard_state::entity::TriggerEvent::PullRequest(pull);
    env.state.runs.insert_mut((earlier.project.clone(), earlier.name.clone()), Arc::new(earlier));

    let warnings = plan(&env, "t-1", FILE, &[]).expect("it has no secrets").warnings;
    assert!(warnings.iter().any(|(_, text)| text.contains("unreleased code")), "{warnings:?}");

    let file = FILE.replace("stages:", "secrets: [TOKEN]\nstages:");
    let refused = plan(&env, "t-1", &file.replace("run: x,", "run: x, secrets: [TOKEN],"), &[]);
    assert!(refused.is_err_and(|text| text.contains("without secret TOKEN")));
}

#[test]
fn checkpoint_records_the_versions_that_its_own_task_read_through_mlflow() {
    let file = FILE.replace("run: x,", "run: x, matrix: { axes: { base: [1, 2] } },");
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(&file);
    let attempts = ["t-1/train[0]", "t-1/train[1]"].map(|key| start(&mut env, key));
    for (attempt, number) in attempts.iter().zip(1..) {
        env.read_version(attempt, "base", number);
        save(&mut env, attempt, "a");
    }
    for attempt in attempts {
        let failure = Outcome::Ended { cause: Cause::Failure, reason: "a bug".into() };
        env.finish(attempt, failure, 0, TaskResult::default());
    }

    let plan = plan(&env, "t-1", &file, &[]).expect("it has checkpoints");
    let points = plan.resumption.points.values().flatten();
    let trained_on = points.flat_map(|point| &point.trained_on).map(ToString::to_string);
    assert_eq!(Vec::from_iter(trained_on), ["model://base@1", "model://base@2"]);
}

fn expire_checkpoints(env: &mut StateFixture) {
    let project = run(env, "t-1").project;
    let periods = [(RetainedData::Checkpoints, "1s".parse().ok())].into();
    let retention = runyard_state::SetRetention { project: None, periods, principal: "ada".into() };
    env.ok(Command::SetRetention(retention));
    env.wall_step_ms = 60_000;
    env.ok(Command::ExpireData(runyard_state::ExpireData { project }));
}

/// Returns a cluster in which `t-2/train` has resumed from `b` with another `lr`, and saved `c`.
fn resumed(has_succeeded: bool) -> StateFixture {
    let mut env = crashed();
    let resumption = plan(&env, "t-1", FILE, &[]).expect("it has checkpoints").resumption;
    env.submit_with(FILE, |run| {
        run.params = [("lr".into(), "0.2".into())].into();
        run.policy.resumes = Some(Arc::new(resumption));
    });

    if has_succeeded {
        let attempt = start(&mut env, "t-2/train");
        save(&mut env, &attempt, "c");
        env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());
    } else {
        crash(&mut env, "t-2/train", &["c"]);
    }
    env
}

#[test]
fn expired_checkpoints_fall_back_to_the_inherited_one_with_a_warning() {
    let fallback = "goes back to the older checkpoint b of t-1/train.1";
    for has_succeeded in [true, false] {
        let mut env = resumed(has_succeeded);
        expire_checkpoints(&mut env);
        let plan = plan(&env, "t-2", FILE, &[]).expect("it has inherited one");
        assert_eq!(labels(&plan), ["checkpoint b of t-1/train.1"]);
        assert!(plan.warnings.iter().any(|(_, text)| text.ends_with(fallback)), "{plan:?}");

        let at_retry = |name| retry_warnings(&env.state, &run(&env, name)).concat();
        assert!(at_retry("t-1").ends_with("starts from the beginning"));
        assert_eq!(at_retry("t-2").ends_with(fallback), !has_succeeded);
    }
}

#[test]
fn settings_are_compared_only_with_the_checkpoint_that_is_used() {
    let plan = plan(&resumed(true), "t-2", &FILE.replace("lr: 0.1", "lr: 0.2"), &[]);
    let warnings = plan.expect("it has checkpoints").warnings;
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn checkpoint_records_those_that_it_continues() {
    let plan = plan(&resumed(false), "t-2", FILE, &[]).expect("it has checkpoints");
    let point = plan.resumption.points.values().flatten().next().expect("a point");
    let attempts = Vec::from_iter(point.saving_attempts().map(ToString::to_string));
    assert_eq!(attempts, ["t-1/train.1", "t-2/train.1"]);
}

#[test]
fn saves_of_a_shell_get_a_warning() {
    let mut env = crashed();
    let mut shell = run(&env, "t-1");
    Arc::make_mut(&mut shell.pipeline).stages[0].shell_host =
        Some(runyard_pipeline::ShellHost { changes_bytes_max: 1 });
    env.state.runs.insert_mut((shell.project.clone(), shell.name.clone()), Arc::new(shell));

    let remedy = "`runyard shell t-1`";
    let warnings = plan(&env, "t-1", FILE, &[]).expect("it has checkpoints").warnings;
    assert!(warnings.iter().any(|(_, text)| text.contains(remedy)), "{warnings:?}");
    let refused = plan(&env, "t-1", &FILE.replace("train:", "fit:"), &[]);
    assert!(refused.is_err_and(|text| text.contains(remedy)));
}
