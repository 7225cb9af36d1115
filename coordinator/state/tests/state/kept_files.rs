//! Tests the files that workers leave for their users: their upload, limits and retention.

use std::collections::BTreeMap;

use runyard_state::entity::{KeptFiles, KeptKind, OutputRoot, RetainedData};
use runyard_state::{
    Command, CommandError, ExpireData, KeepFiles, KeepStep, SaveCheckpoint, SetRetention,
};
use runyard_types::{Digest, TimestampMs};

use super::common::{TestEnv, failure, node, project, worker};
use super::pipelines::LONG;

const ONE: &str = "version: 1\nname: one\nstages: { a: { run: x, outputs: { model: out } } }\n";
const DAY: u64 = 86_400_000;

fn step(worker_key: &str, step: KeepStep) -> Command {
    Command::KeepFiles(KeepFiles { node: node("n1"), worker: worker(worker_key), step })
}

fn stored(worker_key: &str) -> Command {
    let kept = |kind: KeptKind, name: &str| {
        let root = Digest::of(format!("{worker_key} {name}").as_bytes());
        let tree = Some(OutputRoot { root, kind: String::new(), bytes: 1, files: 1 });
        KeptFiles { kind, name: name.into(), tree, is_directory: false, note: String::new() }
    };
    let files = vec![kept(KeptKind::Partial, "model"), kept(KeptKind::Wandb, "wandb")];
    step(worker_key, KeepStep::Stored(files))
}

fn cluster(pipeline: &str) -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 0);
    env.finalize();
    env.submit(pipeline);
    env
}

/// Runs the next attempt of `task` to a failure that announces kept files, and returns its worker.
fn fail(env: &mut TestEnv, task: &str) -> String {
    env.resolve();
    let attempt = env.place(task, &["n1"]).to_string();
    let worker_key = format!("{attempt}:0");
    env.run_worker(&worker_key);
    env.ok(step(&worker_key, KeepStep::Announced));
    env.finish(&attempt, failure());
    env.release(&attempt);
    env.close_logs(&attempt);
    env.resolve();
    worker_key
}

fn references(env: &TestEnv) -> Vec<String> {
    let mut names = Vec::new();
    env.state.for_each_blob_ref(|blob| names.push(blob.to_string()));
    names.retain(|name| name.starts_with("partial") || name.starts_with("W&B"));
    names
}

#[test]
fn run_is_not_archived_until_its_files_are_stored_or_cannot_come() {
    let endings: [fn(&mut TestEnv); 3] = [
        |env| drop(env.ok(stored("one-1/a.1:0"))),
        |env| env.lose_node("n1"),
        // The agent no longer has the worker.
        |env| env.hello("n1", 9, 0),
    ];
    for end in endings {
        let mut env = cluster(ONE);
        fail(&mut env, "one-1/a");
        assert!(!env.state.is_run_archivable(env.run("one-1")));

        end(&mut env);
        assert!(env.state.is_run_archivable(env.run("one-1")));
    }
}

#[test]
fn files_are_stored_once_by_their_own_node_and_are_no_outputs() {
    let mut env = cluster(ONE);
    let key = fail(&mut env, "one-1/a");
    let stranger = |step| KeepFiles { node: node("n2"), worker: worker(&key), step };
    let refusal = env.refusal(Command::KeepFiles(stranger(KeepStep::Announced)));
    assert!(matches!(refusal, CommandError::Denied { .. }));
    env.refused(Command::KeepFiles(stranger(KeepStep::Stored(Vec::new()))));

    env.ok(stored(&key));
    env.refused(step(&key, KeepStep::Announced));
    env.refused(step(&key, KeepStep::Stored(Vec::new())));
    assert_eq!(env.task("one-1/a").attempts[0].workers[0].kept.len(), 2);
    assert!(env.task("one-1/a").result.outputs.is_empty());
}

#[test]
fn only_the_newest_attempts_keep_partial_outputs() {
    let mut env = cluster(ONE);
    for _ in 0..4 {
        let key = fail(&mut env, "one-1/a");
        env.ok(stored(&key));
        env.retry("one-1", None);
    }

    let attempts = env.task("one-1/a").attempts.iter();
    let trees: Vec<usize> = attempts.map(|attempt| attempt.workers[0].kept.len()).collect();
    assert_eq!(trees, [1, 2, 2, 2]);
}

#[test]
fn partial_outputs_expire_in_an_upgraded_cluster_and_a_retry_does_not_revive_them() {
    let mut env = cluster(ONE);
    let key = fail(&mut env, "one-1/a");
    env.ok(stored(&key));
    let wandb = "W&B runs of task one-1/a.1:0";
    assert_eq!(references(&env), ["partial output model of task one-1/a.1:0", wandb]);

    env.pass(15 * DAY);
    env.ok(Command::ExpireData(ExpireData { project: project() }));
    assert_eq!(references(&env), [wandb]);
    env.retry("one-1", None);
    assert_eq!(references(&env), [wandb]);
}

#[test]
fn state_version_4_knows_no_partial_outputs() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.raise_version(4);
    assert_eq!(env.state.retention.default_period(RetainedData::Partial).duration(), None);

    let periods = BTreeMap::from([(RetainedData::Partial, "1d".parse().ok())]);
    let set = SetRetention { project: None, periods, principal: "ada".into() };
    assert!(env.refused(Command::SetRetention(set)).contains("cluster finalize"));
}

#[test]
fn cancelled_attempt_records_its_last_checkpoint_only_during_its_upload() {
    let mut env = cluster(LONG);
    env.resolve();
    env.place("long-1/train", &["n1"]);
    let key = "long-1/train.1:0";
    env.run_worker(key);
    let saved_at = TimestampMs(env.wall);
    let save = |name: &str| {
        let (step, root) = (name.to_owned(), Digest::of(name.as_bytes()));
        let worker = worker(key);
        Command::SaveCheckpoint(SaveCheckpoint {
            worker,
            step,
            saved_at,
            root,
            bytes: 1,
            metrics: None,
        })
    };
    env.cancel("long-1");
    env.ok(step(key, KeepStep::Announced));
    env.finish("long-1/train.1", failure());

    env.ok(save("7"));
    env.ok(step(key, KeepStep::Stored(Vec::new())));
    env.refused(save("8"));
}
