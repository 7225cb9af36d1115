//! Tests checkpoints: which workers may add one, how many are retained, and which one the next
//! attempt resumes from.

use runyard_state::entity::{Attempt, CheckpointProgress, TaskResult};
use runyard_state::{
    Command, CommandError, EvictAttempt, LoseCheckpoint, Resolution, SaveCheckpoint, WorkerStep,
};
use runyard_types::{Digest, DurationMs, TimestampMs};

use super::common::{TestEnv, attempt, error, failure, queue, worker};
use super::pipelines::LONG;

const GANG: &str = r"
version: 1
name: gang
stages:
  train: { run: 'true', nodes: 2, checkpoint: ckpt }
";

fn running() -> TestEnv {
    let mut env = TestEnv::with_nodes(3, 0);
    env.finalize();
    env.submit(LONG);
    env.resolve();
    env.place("long-1/train", &["n1"]);
    env.run_worker("long-1/train.1:0");
    env
}

/// Starts a gang of two workers.
fn gang(text: &str) -> TestEnv {
    let mut env = TestEnv::with_nodes(3, 0);
    env.finalize();
    env.submit(text);
    env.resolve();
    env.place("gang-1/train", &["n1", "n2"]);
    for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
        for rank in 0..2 {
            env.step(&format!("gang-1/train.1:{rank}"), step.clone()).expect("ok");
        }
    }
    env
}

/// Builds a command that saves a checkpoint at the current time.
fn save(env: &TestEnv, by: &str, step: &str) -> Command {
    Command::SaveCheckpoint(SaveCheckpoint {
        worker: worker(by),
        step: step.to_owned(),
        saved_at: TimestampMs(env.wall),
        root: Digest::of(format!("{by} {step} {}", env.wall).as_bytes()),
        bytes: 1,
        metrics: None,
    })
}

fn saves(env: &mut TestEnv, by: &str, step: &str) {
    let command = save(env, by, step);
    env.ok(command);
}

fn evict(key: &str) -> Command {
    let reason = "its node is drained".to_owned();
    Command::EvictAttempt(EvictAttempt { attempt: attempt(key), reason })
}

fn attempt_of<'a>(env: &'a TestEnv, key: &str) -> &'a Attempt {
    env.state.attempt(&attempt(key)).expect("an attempt").1
}

fn progress(env: &TestEnv, key: &str) -> CheckpointProgress {
    attempt_of(env, key).checkpoints.as_deref().cloned().unwrap_or_default()
}

/// Returns the names of an attempt's retained checkpoints.
fn kept(env: &TestEnv, key: &str) -> Vec<String> {
    progress(env, key).saved.into_iter().map(|one| one.step).collect()
}

/// Returns the checkpoint that an attempt resumes from, as `attempt.step`.
fn begins(env: &TestEnv, key: &str) -> Option<String> {
    progress(env, key).resumed_from.map(|from| format!("{}.{}", from.attempt, from.step))
}

#[test]
fn next_attempt_resumes_from_newest_checkpoint_and_lost_time_is_recorded() {
    let mut env = running();
    for step in ["a", "b", "c"] {
        saves(&mut env, "long-1/train.1:0", step);
    }
    assert_eq!(kept(&env, "long-1/train.1"), ["b", "c"], "two are kept");
    env.pass(5_000);
    env.finish("long-1/train.1", failure());
    assert_eq!(progress(&env, "long-1/train.1").lost_work, Some(DurationMs(5_020)));
    env.release("long-1/train.1");
    env.pass(10_000);
    env.place("long-1/train", &["n2"]);
    assert_eq!(begins(&env, "long-1/train.2").as_deref(), Some("1.c"));
    env.run_worker("long-1/train.2:0");
    saves(&mut env, "long-1/train.2:0", "d");
    assert_eq!(kept(&env, "long-1/train.1"), ["c"], "two of the task");
    env.work_goes_on("long-1/train.2");
    assert_eq!(progress(&env, "long-1/train.2").lost_work, None, "it succeeded");
    env.restart();
    env.check_replay();
}

#[test]
fn a16_only_the_current_attempt_adds_a_checkpoint_and_none_twice() {
    let mut env = running();
    saves(&mut env, "long-1/train.1:0", "a");
    let once = save(&env, "long-1/train.1:0", "b");
    env.ok(once.clone());
    assert!(env.refused(once).contains("is already recorded"));
    // New content under the same name is a separate checkpoint.
    saves(&mut env, "long-1/train.1:0", "b");
    assert_eq!(kept(&env, "long-1/train.1"), ["b", "b"]);
    let late = save(&env, "long-1/train.1:0", "late");
    env.lose_node("n1");
    env.lose("long-1/train.1");
    env.pass(10_000);
    env.place("long-1/train", &["n2"]);
    assert!(matches!(env.refusal(late), CommandError::Stale { .. }));
    assert_eq!(begins(&env, "long-1/train.2").as_deref(), Some("1.b"));
    let lost = progress(&env, "long-1/train.1").lost_work.expect("it did not end well");
    assert!(lost.0 < 1_000, "its node was silent since: {lost}");
    for by in ["long-1/train.2:1", "long-1/train.3:0"] {
        let forged = save(&env, by, "x");
        env.refused(forged);
    }
}

#[test]
fn lost_checkpoint_falls_back_to_previous_without_using_a_retry() {
    let mut env = running();
    saves(&mut env, "long-1/train.1:0", "a");
    saves(&mut env, "long-1/train.1:0", "b");
    env.finish("long-1/train.1", error());
    env.release("long-1/train.1");
    env.pass(10_000);
    for (number, from) in [(2, Some("1.b")), (3, Some("1.a")), (4, None)] {
        let key = format!("long-1/train.{number}");
        env.place("long-1/train", &["n1"]);
        assert_eq!(begins(&env, &key).as_deref(), from);
        let lose = LoseCheckpoint { attempt: attempt(&key), reason: "it is rotten".into() };
        if from.is_none() {
            assert!(
                env.refused(Command::LoseCheckpoint(lose))
                    .contains("does not resume from a checkpoint")
            );
            return;
        }
        env.ok(Command::LoseCheckpoint(lose));
        env.finish(&key, error());
        env.release(&key);
        assert_eq!((env.state_of("long-1/train"), env.task("long-1/train").errors), ("queued", 1));
    }
}

#[test]
fn work_in_a_lost_checkpoint_counts_as_lost() {
    let mut env = running();
    saves(&mut env, "long-1/train.1:0", "a");
    env.pass(5_000);
    saves(&mut env, "long-1/train.1:0", "b");
    env.finish("long-1/train.1", error());
    env.release("long-1/train.1");
    env.pass(10_000);
    env.place("long-1/train", &["n1"]);
    let lost = |env: &TestEnv| progress(env, "long-1/train.1").lost_work.expect("it failed").0;
    assert!(lost(&env) < 1_000);
    let lose = LoseCheckpoint { attempt: attempt("long-1/train.2"), reason: "corrupt".into() };
    env.ok(Command::LoseCheckpoint(lose));
    assert!((5_000..6_000).contains(&lost(&env)), "{}", lost(&env));
}

#[test]
fn evicted_task_resumes_immediately_without_using_a_retry() {
    let mut env = running();
    for number in 1..=5 {
        let key = format!("long-1/train.{number}");
        env.ok(evict(&key));
        saves(&mut env, &format!("{key}:0"), &format!("step-{number}"));
        env.finish(&key, error());
        env.release(&key);
        assert_eq!(env.task("long-1/train").errors, 0);
        env.place("long-1/train", &["n2"]);
        let next = format!("long-1/train.{}", number + 1);
        assert_eq!(begins(&env, &next), Some(format!("{number}.step-{number}")));
        env.run_worker(&format!("{next}:0"));
    }
    // Cancellation overrides the eviction.
    env.ok(evict("long-1/train.6"));
    env.cancel("long-1");
    env.finish("long-1/train.6", error());
    assert_eq!(env.state_of("long-1/train"), "cancelled");
}

#[test]
fn f43_gang_resumes_from_checkpoint_saved_by_all_workers() {
    let mut env = gang(GANG);
    saves(&mut env, "gang-1/train.1:0", "a");
    saves(&mut env, "gang-1/train.1:0", "b");
    saves(&mut env, "gang-1/train.1:1", "a");
    saves(&mut env, "gang-1/train.1:0", "c");
    // In a gang, a name identifies one step. A second part from the same worker would belong to a
    // different point in training.
    let again = save(&env, "gang-1/train.1:0", "b");
    assert!(env.refused(again).contains("is already recorded"));
    assert_eq!(progress(&env, "gang-1/train.1").newest_complete.expect("one is whole").step, "a");
    env.finish("gang-1/train.1", error());
    env.release("gang-1/train.1");
    env.pass(10_000);
    env.place("gang-1/train", &["n2", "n3"]);
    assert_eq!(begins(&env, "gang-1/train.2").as_deref(), Some("1.a"));
    assert_eq!(kept(&env, "gang-1/train.1"), ["a"], "nobody completes the others");
}

#[test]
fn only_newest_incomplete_gang_checkpoints_are_kept() {
    let mut env = gang(GANG);
    let late = save(&env, "gang-1/train.1:1", "late");
    for step in 0..21 {
        saves(&mut env, "gang-1/train.1:0", &format!("step-{step}"));
    }
    let names = kept(&env, "gang-1/train.1");
    assert_eq!((names.len(), names[0].as_str()), (20, "step-1"));
    assert!(env.refused(late).contains("older than all"));
    saves(&mut env, "gang-1/train.1:1", "step-20");
    assert_eq!(
        progress(&env, "gang-1/train.1").newest_complete.expect("one is whole").step,
        "step-20"
    );
}

#[test]
fn f43_gang_checkpointing_from_first_worker_may_reuse_checkpoint_name() {
    let mut env = gang(&GANG.replace("ckpt", "{ keep: 1, from: first }"));
    saves(&mut env, "gang-1/train.1:0", "last.pt");
    let first = progress(&env, "gang-1/train.1");
    saves(&mut env, "gang-1/train.1:0", "last.pt");
    let second = progress(&env, "gang-1/train.1");
    assert_eq!(second.saved.len(), 1);
    assert_ne!(second.saved, first.saved);
    assert_ne!(second.newest_complete, first.newest_complete);
    let other = save(&env, "gang-1/train.1:1", "last.pt");
    assert!(env.refused(other).contains("from: first"));
}

#[test]
fn retry_with_changed_inputs_does_not_resume_from_checkpoint() {
    for (changed, from) in [(false, Some("1.a")), (true, None)] {
        let mut env = running();
        saves(&mut env, "long-1/train.1:0", "a");
        env.cancel("long-1");
        env.finish("long-1/train.1", error());
        env.release("long-1/train.1");
        env.retry("long-1", None);
        let key = env.task("long-1/train").key.clone();
        let Resolution::Queue { content_key, inputs, env: mut variables, reason } = queue() else {
            unreachable!("it is one")
        };
        if changed {
            variables.insert("SEED".into(), "2".into());
        }
        env.resolve_one(&key, Resolution::Queue { content_key, inputs, env: variables, reason });
        env.place("long-1/train", &["n1"]);
        assert_eq!(begins(&env, "long-1/train.2").as_deref(), from);
    }
}

#[test]
fn attempt_that_misread_an_input_is_not_resumed_from_its_checkpoints() {
    for (version, settings, is_evicted, expected) in [
        (9, ", checkpoint: ckpt", false, "failed"),
        (9, ", checkpoint: ckpt", true, "error"),
        (9, ", checkpoint: ckpt, allow: misread-inputs", true, "queued"),
        (9, "", false, "queued"),
        (8, ", checkpoint: ckpt", false, "queued"),
    ] {
        let mut env = TestEnv::with_nodes(1, 0);
        env.raise_version(version);
        env.submit(&format!(
            "version: 3\nname: t\nstages:\n  \
             train: {{ run: x, retry: {{ max: 1, on: [error, failure] }}{settings} }}\n"
        ));
        env.resolve();
        env.place("t-1/train", &["n1"]);
        env.run_worker("t-1/train.1:0");
        if is_evicted {
            env.ok(evict("t-1/train.1"));
        }

        let result = TaskResult { has_misread_inputs: true, ..TaskResult::default() };
        let outcome = if is_evicted { error() } else { failure() };
        let finish = env.finishing("t-1/train.1", outcome, result);
        env.ok(finish);

        assert_eq!(env.state_of("t-1/train"), expected, "{version}{settings}");
        assert_eq!(env.task("t-1/train").reason.contains("does not resume"), expected != "queued");
    }
}
