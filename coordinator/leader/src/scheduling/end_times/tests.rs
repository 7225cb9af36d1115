use runyard_scheduler::{PassOptions, schedule};
use runyard_state::entity::{Liveness, TaskResult, TaskState};
use runyard_state::{ReportWorkers, SaveCheckpoint, SetLiveness, WorkerStep};
use runyard_test_state::{StateFixture, task};
use runyard_types::{AttemptKey, Cause, Digest, Outcome};

use super::*;
use crate::scheduling::demands::whole_queue;
use crate::scheduling::placement::cluster_snapshot;

const MINUTE_MS: u64 = 60_000;
const JOB_MS: u64 = 480 * MINUTE_MS;
const TRAIN: &str = "p-1/train";

/// Returns a cluster with a queued stage that has these `keys`, and a node without an end time.
fn cluster(keys: &str) -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(&format!("version: 3\nname: p\nstages:\n  train: {{ run: x, retry: 0, {keys} }}\n"));
    env.queue(TRAIN, Vec::new());
    env
}

fn start_job(env: &mut StateFixture, length_ms: u64) {
    let [.., Command::NodeHello(mut hello)] = runyard_test_state::node("n1", &[]) else {
        panic!("the last command is the hello")
    };
    hello.ends_at = Some(TimestampMs(env.state.clock.wall.0 + length_ms));
    env.ok(Command::NodeHello(hello));
}

/// Advances the wall clock and the elapsed clock.
fn pass(env: &mut StateFixture, ms: u64) {
    env.wall_offset_ms += ms;
    env.pass(ms);
}

/// Returns why the stage waits, or `None` if it would be placed.
fn wait_reason(env: &StateFixture) -> Option<String> {
    let queue = whole_queue(&env.state, env.state.clock.elapsed);
    let result = schedule(&cluster_snapshot(&env.state), &queue, &PassOptions::default());
    assert_eq!(result.placements.len() + result.waiting.len(), 1);
    Some(result.waiting.first()?.reasons[0].reason.to_string())
}

fn start_attempt(env: &mut StateFixture) -> WorkerKey {
    assert_eq!(wait_reason(env), None);
    let worker = WorkerKey { attempt: env.place(TRAIN, &["n1"]), rank: 0 };
    let steps = [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }];
    let items = steps.map(|step| (worker.clone(), step)).into();
    env.ok(Command::ReportWorkers(ReportWorkers { node: "n1".parse().expect("a name"), items }));
    worker
}

fn evictions(env: &StateFixture) -> Vec<Command> {
    due_evictions(&env.state, env.state.clock.elapsed)
}

fn end_evicted(env: &mut StateFixture, attempt: AttemptKey) {
    let [eviction] = evictions(env).try_into().expect("one eviction");
    env.ok(eviction);
    assert_eq!(evictions(env), []);
    let outcome = Outcome::Ended { cause: Cause::Error, reason: "evicted".into() };
    env.finish(attempt, outcome, 0, TaskResult::default());
}

/// Runs the stage for the whole of a new job.
fn use_job(env: &mut StateFixture, length_ms: u64, saves: bool) {
    start_job(env, length_ms);
    let worker = start_attempt(env);
    pass(env, length_ms - 6 * MINUTE_MS);
    assert_eq!(evictions(env), []);
    if saves {
        env.ok(Command::SaveCheckpoint(SaveCheckpoint {
            worker: worker.clone(),
            step: "step".into(),
            saved_at: env.state.clock.wall,
            root: Digest::of(b"step"),
            bytes: 1,
            metrics: None,
        }));
    }
    pass(env, MINUTE_MS);
    end_evicted(env, worker.attempt);
}

#[test]
fn training_moves_from_job_to_job_without_a_retry() {
    for keys in ["checkpoint: c", "checkpoint: c, timeout: 48h"] {
        let mut env = cluster(keys);
        for saves in [true, false, true, false, true] {
            use_job(&mut env, JOB_MS, saves);
            let reason = wait_reason(&env).expect("it does not return to the ending job");
            assert!(reason.contains("needs to start and save a checkpoint"), "{reason}");
        }
        let training = &env.state.tasks[&task(TRAIN)];
        assert_eq!((training.state, training.errors), (TaskState::Queued, 0));
    }
}

#[test]
fn training_that_saved_nothing_in_two_jobs_waits_for_a_longer_one() {
    let mut env = cluster("checkpoint: c");
    // The short remainders of jobs prove nothing about whole ones.
    for length_ms in [10 * MINUTE_MS, 10 * MINUTE_MS, JOB_MS, JOB_MS] {
        use_job(&mut env, length_ms, false);
    }
    start_job(&mut env, JOB_MS);
    let reason = wait_reason(&env).expect("it waits");
    assert!(reason.contains("twice run for 475 min without saving"), "{reason}");

    use_job(&mut env, 2 * JOB_MS, true);
    use_job(&mut env, JOB_MS, true);
}

#[test]
fn jobs_that_end_during_the_preparation_count_as_unsaved() {
    let mut env = cluster("checkpoint: c");
    for _ in 0..2 {
        start_job(&mut env, JOB_MS);
        let attempt = env.place(TRAIN, &["n1"]);
        pass(&mut env, JOB_MS - 5 * MINUTE_MS);
        end_evicted(&mut env, attempt);
    }
    start_job(&mut env, JOB_MS);
    assert!(wait_reason(&env).is_some_and(|reason| reason.contains("without saving")));
}

#[test]
fn stage_whose_timeout_fits_is_not_evicted() {
    let mut env = cluster("checkpoint: c, timeout: 2m");
    start_job(&mut env, 4 * MINUTE_MS);
    start_attempt(&mut env);
    assert_eq!(evictions(&env), []);
}

#[test]
fn ended_job_is_gone_and_its_attempt_is_replaced_without_the_wait_for_old_attempts() {
    let mut env = cluster("checkpoint: c");
    start_job(&mut env, JOB_MS);
    let worker = start_attempt(&mut env);
    pass(&mut env, JOB_MS);
    let node = || "n1".parse().expect("a name");
    let (soft_state, timeouts) = (crate::soft_state::LeaderSoftState::new(), Default::default());
    env.ok(evictions(&env).remove(0));
    for liveness in [Liveness::Unreachable, Liveness::Lost] {
        env.ok(Command::SetLiveness(SetLiveness { node: node(), liveness }));
        pass(&mut env, crate::node_timeouts::NodeTimeouts::lost_ms(timeouts));
    }

    let commands =
        crate::liveness::liveness_commands(&soft_state, &env.state, env.state.clock.elapsed);
    let [Command::LoseAttempt(lose)] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(
        (&lose.attempt, &*lose.reason),
        (&worker.attempt, "node n1 is gone: its job has ended")
    );
    env.ok(commands[0].clone());
    assert_eq!(wait_reason(&env).as_deref(), Some("gone (its job has ended)"));
}
