//! Tests that an attempt on a lost node is kept until its replacement is placed (F27).

use runyard_state::entity::{Attempt, Liveness, WorkerPhase};
use runyard_state::{Command, LoseAttempt, StopAttempt, WorkerStep};
use runyard_types::{Cause, Outcome};

use super::common::{TestEnv, attempt, node, worker};
use super::pipelines::{GANG, STUBBORN, TWO};

fn running() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    env
}

fn events(env: &TestEnv, name: &str) -> usize {
    env.state.events.values().filter(|event| event.kind.name() == name).count()
}

fn first<'a>(env: &'a TestEnv, task: &str) -> &'a Attempt {
    &env.task(task).attempts[0]
}

#[test]
fn f27_an_attempt_may_be_replaced_only_when_its_node_is_lost() {
    let mut env = running();
    let lose = || {
        Command::LoseAttempt(LoseAttempt {
            attempt: attempt("two-1/train.1"),
            reason: "early".into(),
        })
    };
    assert_eq!(env.refused(lose()), "attempt two-1/train.1 is not on a lost node");
    env.liveness("n1", Liveness::Unreachable);
    assert_eq!(env.refused(lose()), "attempt two-1/train.1 is not on a lost node");
    // The node returns in time, so the same attempt continues.
    env.hello("n1", 2, 1);
    assert_eq!(env.state_of("two-1/train"), "running");
    env.work_goes_on("two-1/train.1");
}

#[test]
fn f27_lost_attempt_continues_if_node_returns_before_replacement() {
    for back_by_hello in [true, false] {
        let mut env = running();
        env.lose_node("n1");
        assert!(env.try_place("two-1/train", &["n2"]).is_err(), "it is still waited for");
        env.lose("two-1/train.1");
        env.lose("two-1/train.1");
        assert_eq!(events(&env, "attempt.lost"), 1, "said once");
        // No other node has capacity for a day.
        env.pass(86_400_000);
        env.restart();
        assert_eq!(env.state_of("two-1/train"), "running");
        assert!(first(&env, "two-1/train").outcome.is_none());
        match back_by_hello {
            true => env.hello("n1", 2, 1),
            false => env.liveness("n1", Liveness::Ready),
        }
        assert_eq!(events(&env, "attempt.kept"), 1);
        let refused = env.try_place("two-1/train", &["n2"]).unwrap_err().to_string();
        assert_eq!(refused, "task two-1/train is running, not queued");
        env.work_goes_on("two-1/train.1");
        let task = env.task("two-1/train");
        assert_eq!((task.attempts.len(), task.errors), (1, 0), "that was no error");
        assert!(task.attempts[0].stop.is_none());
        env.resolve();
        env.work("two-1/report", &["n2"], Outcome::Succeeded);
        env.close_logs("two-1/train.1");
        env.assert_settled();
    }
}

#[test]
fn f27_a_superseded_attempt_is_stopped_by_a_tombstone_when_its_node_returns() {
    let mut env = running();
    env.lose_node("n1");
    env.lose("two-1/train.1");
    assert!(first(&env, "two-1/train").stop.is_none(), "nobody has its place");
    env.place("two-1/train", &["n2"]);
    let task = env.task("two-1/train");
    assert_eq!((task.errors, task.state.as_str()), (1, "running"));
    let Some(Outcome::Ended { cause: Cause::Error, reason }) = &task.attempts[0].outcome else {
        panic!("{:?}", task.attempts[0]);
    };
    assert_eq!(reason, "its node is lost");
    assert_eq!(env.state.nodes[&node("n1")].used.devices.len(), 1, "fenced");
    env.hello("n1", 2, 1);
    let old = first(&env, "two-1/train");
    let stop = old.stop.clone().expect("a tombstone");
    assert!(stop.index > 0 && stop.cause == Cause::Error);
    assert_eq!(old.workers[0].phase, WorkerPhase::Running);
    let back = &env.state.nodes[&node("n1")];
    assert!(back.workers.contains(&worker("two-1/train.1:0")), "so that its agent is told");
    // The old attempt's devices are unavailable until it is released.
    env.submit(STUBBORN);
    env.resolve();
    let refused = env.try_place("stubborn-1/train", &["n1"]).unwrap_err().to_string();
    assert!(refused.contains("needs 1 devices"), "{refused}");
    env.step("two-1/train.1:0", WorkerStep::Released).expect("stopped");
    env.place("stubborn-1/train", &["n1"]);
    env.run_worker("two-1/train.2:0");
    env.finish("two-1/train.2", Outcome::Succeeded);
    assert_eq!(env.state_of("two-1/train"), "succeeded");
    env.check_replay();
}

#[test]
fn f27_cancelling_lost_attempt_ends_it_immediately() {
    for lose_first in [true, false] {
        let mut env = running();
        env.lose_node("n1");
        if lose_first {
            env.lose("two-1/train.1");
            env.cancel("two-1");
        } else {
            env.cancel("two-1");
            assert_eq!(env.state_of("two-1/train"), "running", "it is still waited for");
            env.lose("two-1/train.1");
        }
        assert_eq!(env.run_state("two-1"), "cancelled");
        env.hello("n1", 2, 1);
        assert!(first(&env, "two-1/train").stop.is_some(), "its agent is told");
        env.release("two-1/train.1");
        env.close_logs("two-1/train.1");
        env.assert_settled();
    }
}

#[test]
fn f27_lost_attempt_ends_task_when_retries_are_exhausted() {
    let mut env = running();
    // An infrastructure error is retried three times.
    for number in 1..=4_u32 {
        let (here, there) = if number % 2 == 1 { ("n1", "n2") } else { ("n2", "n1") };
        env.lose_node(here);
        env.lose(&format!("two-1/train.{number}"));
        if number < 4 {
            env.place("two-1/train", &[there]);
            env.run_worker(&format!("two-1/train.{}:0", number + 1));
            env.hello(here, u64::from(number) + 1, 1);
            env.release(&format!("two-1/train.{number}"));
        }
    }
    assert_eq!(env.state_of("two-1/train"), "error");
    assert!(env.state.replaceable_tasks.is_empty());
    assert_eq!(env.task("two-1/train").errors, 4);
}

/// With two workers on lost nodes, the gang is kept only once both nodes are back.
#[test]
fn f27_a_gang_is_kept_when_all_its_nodes_are_back() {
    let mut env = gang();
    env.lose_node("n1");
    env.lose_node("n2");
    env.lose("gang-1/train.1");
    env.hello("n1", 2, 2);
    assert_eq!(events(&env, "attempt.kept"), 0, "the other is still away");
    // Every worker on a reachable node must be released before the next attempt starts.
    let refused = env.try_place("gang-1/train", &["n3", "n4"]).unwrap_err().to_string();
    assert_eq!(refused, "attempt gang-1/train.1 has not been released");
    env.hello("n2", 2, 2);
    assert_eq!(events(&env, "attempt.kept"), 1);
    env.finish("gang-1/train.1", Outcome::Succeeded);
    assert_eq!((env.state_of("gang-1/train"), env.task("gang-1/train").errors), ("succeeded", 0));
}

#[test]
fn f27_lost_gang_survivors_are_released_before_next_attempt() {
    let mut env = gang();
    env.lose_node("n1");
    env.lose("gang-1/train.1");
    assert!(first(&env, "gang-1/train").outcome.is_none(), "the rest may run on");
    env.ok(Command::StopAttempt(StopAttempt {
        attempt: attempt("gang-1/train.1"),
        cause: Cause::Error,
        reason: "there is room for another".into(),
        requeue: false,
    }));
    assert_eq!((env.state_of("gang-1/train"), env.task("gang-1/train").errors), ("queued", 1));
    env.pass(10_000);
    let refused = env.try_place("gang-1/train", &["n3", "n4"]).unwrap_err().to_string();
    assert_eq!(refused, "attempt gang-1/train.1 has not been released");
    env.step("gang-1/train.1:1", WorkerStep::Released).expect("stopped");
    env.place("gang-1/train", &["n3", "n4"]);
    env.step("gang-1/train.1:0", WorkerStep::Running { port: 0 }).expect_err("it has ended");
}

/// The leader may already know a lost attempt's result, for example if one node was lost before the
/// rest of the gang finished.
#[test]
fn f27_lost_attempts_result_is_accepted_until_it_is_replaced() {
    let mut env = gang();
    env.lose_node("n1");
    env.lose("gang-1/train.1");
    env.finish("gang-1/train.1", Outcome::Succeeded);
    assert_eq!(env.state_of("gang-1/train"), "succeeded");
    assert!(env.state.replaceable_tasks.is_empty());
}

fn gang() -> TestEnv {
    let mut env = TestEnv::with_nodes(4, 2);
    env.submit(GANG);
    env.resolve();
    env.place("gang-1/train", &["n1", "n2"]);
    for rank in [0, 1] {
        let key = format!("gang-1/train.1:{rank}");
        env.step(&key, WorkerStep::Prepared { port: 0 }).expect("prepared");
    }
    env
}
