//! Tests attempts: only the current one can change its task, worker phases only move forward, and
//! lost nodes are fenced.

use runyard_state::{Command, CommandError, LoseAttempt, StopAttempt, WorkerStep};
use runyard_testkit::case_step;
use runyard_types::{Cause, Outcome};

use super::common::{TestEnv, attempt, error, failure, leaving};
use super::pipelines::{STUBBORN, TWO};

fn running() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    env
}

#[test]
fn a16_superseded_attempt_cannot_change_state() {
    let mut env = running();
    env.lose_node("n1");
    env.lose("two-1/train.1");
    env.pass(10_000);
    env.place("two-1/train", &["n2"]);
    let old = env.finishing("two-1/train.1", Outcome::Succeeded, leaving("two-1/train"));
    let refusal = env.refusal(old);
    let expected = ("two-1/train.1".to_owned(), "two-1/train.2".to_owned());
    let CommandError::Stale { attempt: found, current } = refusal else { panic!("{refusal}") };
    assert_eq!((found, current), expected);
    let stop = StopAttempt {
        attempt: attempt("two-1/train.1"),
        cause: Cause::Cancelled,
        reason: "no".into(),
        requeue: false,
    };
    assert!(matches!(env.refusal(Command::StopAttempt(stop)), CommandError::Stale { .. }));
    let again = LoseAttempt { attempt: attempt("two-1/train.1"), reason: "again".into() };
    assert!(matches!(env.refusal(Command::LoseAttempt(again)), CommandError::Stale { .. }));
    assert_eq!(env.state_of("two-1/train"), "running");
    assert!(env.task("two-1/train").result.outputs.is_empty());
}

#[test]
fn a16_nonexistent_attempt_cannot_change_state() {
    let mut env = running();
    for key in ["two-1/train.2", "two-1/train.4294967295", "two-1/report.1", "two-2/train.1"] {
        let forged = env.finishing(key, Outcome::Succeeded, leaving("x"));
        let refused = env.refused(forged);
        assert_eq!(refused, format!("attempt `{key}` not found"));
        for step in [WorkerStep::Running { port: 1 }, WorkerStep::Released] {
            let refused = env.step_from("n1", &format!("{key}:0"), step).unwrap_err().to_string();
            assert_eq!(refused, format!("worker `{key}:0` not found"));
        }
    }
    let refused = env.step_from("n1", "two-1/train.1:1", WorkerStep::Finished).unwrap_err();
    assert_eq!(refused.to_string(), "worker `two-1/train.1:1` not found");
}

#[test]
fn a16_a_result_replayed_is_refused() {
    let mut env = running();
    env.finish_with("two-1/train.1", Outcome::Succeeded, leaving("two-1/train"));
    let replayed = env.finishing("two-1/train.1", failure(), Default::default());
    assert_eq!(env.refused(replayed), "attempt two-1/train.1 has ended");
    assert_eq!(env.state_of("two-1/train"), "succeeded");
}

#[test]
fn a16_result_with_more_logs_than_workers_is_rejected() {
    let mut env = running();
    let mut finish = env.finishing("two-1/train.1", Outcome::Succeeded, leaving("x"));
    if let Command::FinishAttempt(finish) = &mut finish {
        finish.log_ends = vec![0, 0];
    }
    assert_eq!(env.refused(finish), "attempt two-1/train.1 has only 1 workers");
}

#[test]
fn a15_node_can_report_only_its_own_workers() {
    let mut env = running();
    let steps =
        [WorkerStep::Finished, WorkerStep::Released, WorkerStep::Wedged { reason: "x".into() }];
    for step in steps {
        let refusal = env.step_from("n2", "two-1/train.1:0", step).unwrap_err();
        assert!(matches!(refusal, CommandError::Denied { .. }), "{refusal}");
    }
}

#[test]
fn f28_duplicate_late_or_out_of_order_worker_steps_are_rejected() {
    use WorkerStep::{Finished, Prepared, Released, Running};
    let all = [Prepared { port: 1 }, Running { port: 2 }, Finished, Released];
    // Try every sequence of four steps. A step is accepted if and only if it moves forward.
    for order in (0..256_usize).step_by(case_step(3)) {
        let mut env = TestEnv::with_nodes(1, 1);
        env.submit(TWO);
        env.resolve();
        env.place("two-1/train", &["n1"]);
        let mut reached = 0;
        for place in 0..4 {
            let which = order >> (2 * place) & 3;
            let taken = env.step("two-1/train.1:0", all[which].clone());
            // The attempt ends with the release. Until then, only forward steps are accepted.
            assert_eq!(taken.is_ok(), which + 1 > reached, "{order:08b} at {place}: {taken:?}");
            reached = reached.max(which + 1);
        }
        env.check_replay();
    }
}

#[test]
fn f28_duplicate_wedged_report_is_rejected() {
    let mut env = running();
    let wedged = WorkerStep::Wedged { reason: "in D state".into() };
    env.step("two-1/train.1:0", wedged.clone()).expect("news");
    env.step("two-1/train.1:0", wedged).expect_err("no news");
}

#[test]
fn idle_devices_are_recorded_once_and_cleared_with_the_worker() {
    let mut env = running();
    env.finalize();
    let idle = |reason: &str| WorkerStep::Idle { reason: reason.into() };
    let noted = |env: &TestEnv| env.task("two-1/train").attempts[0].workers[0].idle.clone();
    env.step("two-1/train.1:0", idle("")).expect_err("it never was idle");
    env.step("two-1/train.1:0", idle("GPU 0")).expect("news");
    env.step("two-1/train.1:0", idle("GPU 0, 1")).expect_err("no news");
    assert_eq!(noted(&env).as_deref(), Some("GPU 0"));
    env.step("two-1/train.1:0", idle("")).expect("it is over");
    assert_eq!(noted(&env), None);
    env.step("two-1/train.1:0", idle("GPU 0")).expect("news again");
    env.step("two-1/train.1:0", WorkerStep::Released).expect("gone");
    assert_eq!(noted(&env), None);
    env.check_replay();
}

#[test]
fn f27_new_attempt_waits_for_release_of_older_attempt_on_recovered_node() {
    let mut env = TestEnv::with_nodes(3, 1);
    env.submit(STUBBORN);
    env.resolve();
    env.place("stubborn-1/train", &["n1"]);
    env.run_worker("stubborn-1/train.1:0");
    env.lose_node("n1");
    env.lose("stubborn-1/train.1");
    env.pass(10_000);
    env.work("stubborn-1/train", &["n2"], error());
    env.hello("n1", 2, 1);
    env.pass(10_000);
    // The last attempt is released, but the previous one is not and its node is reachable again.
    let refused = env.try_place("stubborn-1/train", &["n3"]).unwrap_err().to_string();
    assert_eq!(refused, "attempt stubborn-1/train.1 has not been released");
    env.step("stubborn-1/train.1:0", WorkerStep::Released).expect("stopped");
    env.place("stubborn-1/train", &["n3"]);
}

#[test]
fn unkillable_worker_keeps_its_devices_but_does_not_block_retry() {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(STUBBORN);
    env.resolve();
    env.place("stubborn-1/train", &["n1"]);
    env.run_worker("stubborn-1/train.1:0");
    env.finish("stubborn-1/train.1", failure());
    env.pass(10_000);
    env.try_place("stubborn-1/train", &["n2"]).expect_err("not released");
    let reason = "in D state".to_owned();
    env.step("stubborn-1/train.1:0", WorkerStep::Wedged { reason }).expect("news");
    env.place("stubborn-1/train", &["n2"]);
    assert_eq!(env.state.nodes[&super::common::node("n1")].used.devices.len(), 1);
    env.step("stubborn-1/train.1:0", WorkerStep::Released).expect("gone after all");
    assert!(env.state.nodes[&super::common::node("n1")].used.devices.is_empty());
}

#[test]
fn f33_node_records_since_when_each_worker_is_unkillable() {
    let mut env = running();
    env.finalize();
    let worker = "two-1/train.1:0";
    let stuck = |env: &mut TestEnv, reason: &str| {
        env.step(worker, WorkerStep::Wedged { reason: reason.into() })
    };
    let known = |env: &TestEnv| env.state.nodes[&super::common::node("n1")].wedged.clone();
    stuck(&mut env, "its shim does not end").expect("news");
    let since = known(&env);
    assert_eq!(since.keys().map(ToString::to_string).collect::<Vec<_>>(), [worker]);
    env.pass(60_000);
    let events = env.state.events.size();
    stuck(&mut env, "python (pid 7, D)").expect("more is known of it");
    stuck(&mut env, "python (pid 7, D)").expect_err("no news");
    assert_eq!((known(&env), env.state.events.size()), (since, events), "it is told of once");
    let reason = env.task("two-1/train").attempts[0].workers[0].wedged.clone();
    assert_eq!(reason.as_deref(), Some("python (pid 7, D)"));
    env.step(worker, WorkerStep::Released).expect("gone after all");
    assert!(known(&env).is_empty());
    env.check_replay();
}

#[test]
fn releasing_unstarted_worker_ends_attempt_with_retryable_error() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.step("two-1/train.1:0", WorkerStep::Released).expect("released");
    let ended = env.task("two-1/train").attempts[0].outcome.clone();
    let reason = "its workers were released without a result".to_owned();
    assert_eq!(ended, Some(Outcome::Ended { cause: Cause::Error, reason }));
    assert_eq!(env.state_of("two-1/train"), "queued", "an error is tried again");
}
