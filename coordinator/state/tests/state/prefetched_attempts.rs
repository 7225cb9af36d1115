//! Tests prefetched attempts, which wait on a node to inherit another attempt's allocation.

use runyard_state::entity::Eligibility;
use runyard_state::{
    Command, NodeHello, PREFETCH_CHAIN_MAX, Placement, SetEligibility, StopAttempt,
    WorkerPlacement, WorkerStep,
};
use runyard_types::{Cause, Outcome};

use super::common::{TestEnv, attempt, error, failure, hello, node, task};

/// A matrix of many identical short tasks, plus two other stages.
const MANY: &str = r"
version: 1
name: many
stages:
  short:
    run: 'true'
    resources: { cpu: 2 }
    matrix: { axes: { n: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17] } }
  other: { run: 'true', resources: { cpu: 2 } }
  devices: { run: 'true', resources: { cpu: 2, gpu: 1 }, matrix: { axes: { n: [0, 1] } } }
";

fn begin() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 2);
    env.submit(MANY);
    env.resolve();
    env
}

fn used(env: &TestEnv, name: &str) -> u64 {
    env.state.nodes[&node(name)].used.cpu.0
}

fn short(number: usize) -> String {
    format!("many-1/short[{number}]")
}

fn behind(env: &TestEnv) -> usize {
    env.state.nodes.values().map(|node| node.prefetch_successors.len()).sum()
}

#[test]
fn prefetched_attempt_uses_no_capacity_until_it_inherits_predecessors() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    let second = env.place_behind(&short(1), "many-1/short[0].1");
    let third = env.place_behind(&short(2), "many-1/short[1].1");
    assert_eq!((used(&env, "n1"), behind(&env)), (2_000, 2));
    assert_eq!(env.state_of(&short(1)), "running", "an attempt of it lives");
    assert!(!env.state.attempt(&second).expect("placed").1.may_start);

    let early = env.step("many-1/short[1].1:0", WorkerStep::Running { port: 0 });
    assert!(early.is_err_and(|refusal| refusal.to_string().contains("has not been released")));
    let early = env.finishing("many-1/short[1].1", Outcome::Succeeded, Default::default());
    assert!(env.refused(early).contains("has not been released"));

    env.run_worker("many-1/short[0].1:0");
    env.restart();
    env.work_goes_on("many-1/short[0].1");
    assert_eq!((used(&env, "n1"), behind(&env)), (2_000, 1), "the room goes on to the next");
    let (_, now) = env.state.attempt(&second).expect("placed");
    assert!(now.may_start && now.predecessor.is_none());
    assert_eq!(now.placed_at.0, env.wall, "it has its room from now on");
    assert!(!env.state.attempt(&third).expect("placed").1.may_start);

    for key in ["many-1/short[1].1", "many-1/short[2].1"] {
        env.step(&format!("{key}:0"), WorkerStep::Running { port: 0 }).expect("its turn");
        env.work_goes_on(key);
    }
    assert_eq!((used(&env, "n1"), behind(&env)), (0, 0));
    assert!(env.run("many-1").stages.values().any(|progress| progress.is_shorter_than(1_000)));
}

#[test]
fn releasing_prefetched_attempt_relinks_its_successor() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.place_behind(&short(2), "many-1/short[1].1");
    env.cancel("many-1");
    // Release the middle attempt, then the last, then the first.
    env.finish("many-1/short[1].1", failure());
    env.release("many-1/short[1].1");
    let last = env.state.attempt(&attempt("many-1/short[2].1")).expect("placed").1;
    assert_eq!(last.predecessor, Some(attempt("many-1/short[0].1")));
    assert_eq!((used(&env, "n1"), behind(&env)), (2_000, 1));
    env.release("many-1/short[2].1");
    assert_eq!(env.state_of(&short(2)), "cancelled");
    assert_eq!((used(&env, "n1"), behind(&env)), (2_000, 0));
    env.release("many-1/short[0].1");
    assert_eq!(used(&env, "n1"), 0);
    assert!(env.state.nodes[&node("n1")].prefetch_successors.is_empty());
}

#[test]
fn ended_but_unreleased_prefetched_attempt_still_inherits_capacity() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.finish("many-1/short[1].1", failure());
    assert_eq!(behind(&env), 1, "it is not gone");
    env.work_goes_on_from("many-1/short[0].1");
    assert_eq!(used(&env, "n1"), 2_000, "its folder and its preparation may be there yet");
    env.release("many-1/short[1].1");
    assert_eq!(used(&env, "n1"), 0);
}

#[test]
fn prefetched_attempts_behind_unkillable_worker_are_requeued() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.place_behind(&short(2), "many-1/short[1].1");
    env.run_worker("many-1/short[0].1:0");
    env.step("many-1/short[0].1:0", WorkerStep::Wedged { reason: "stuck".into() }).expect("said");
    for key in ["many-1/short[1].1", "many-1/short[2].1"] {
        let stop = env.state.attempt(&attempt(key)).expect("placed").1.stop.clone();
        assert!(stop.is_some_and(|stop| stop.reason.contains("given back")), "{key}");
        env.finish(key, error());
        env.release(key);
    }
    for number in [1, 2] {
        assert_eq!(env.state_of(&short(number)), "queued");
        let (errors, not_before) =
            (env.task(&short(number)).errors, env.task(&short(number)).not_before);
        assert_eq!(errors, 0, "it was no try");
        assert!(not_before <= env.state.clock.elapsed, "it need not wait");
    }
    assert!(env.try_place_behind(&short(1), "many-1/short[0].1").is_err());
    env.place(&short(1), &["n2"]);
}

#[test]
fn draining_node_requeues_prefetched_attempts() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.ok(Command::SetEligibility(SetEligibility {
        node: node("n1"),
        eligibility: Eligibility::Draining,
        reason: "new kernel".into(),
        principal: "ops".into(),
    }));
    assert!(env.state.attempt(&attempt("many-1/short[0].1")).expect("placed").1.stop.is_none());
    // The agent reports the worker as released without a result.
    env.release("many-1/short[1].1");
    assert_eq!((env.state_of(&short(1)), env.task(&short(1)).errors), ("queued", 0));
    assert!(
        env.task(&short(1)).reason.contains("node n1 is draining"),
        "{}",
        env.task(&short(1)).reason
    );
    assert_eq!((used(&env, "n1"), behind(&env)), (2_000, 0));
    env.place(&short(1), &["n2"]);
}

#[test]
fn node_loss_uses_a_retry_for_running_but_not_prefetched_attempt() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.lose_node("n1");
    env.lose("many-1/short[1].1");
    env.lose("many-1/short[0].1");
    env.place(&short(1), &["n2"]);
    env.place(&short(0), &["n2"]);
    assert_eq!((env.task(&short(0)).errors, env.task(&short(1)).errors), (1, 0));
    env.hello("n1", 2, 2);
    env.release("many-1/short[0].1");
    env.release("many-1/short[1].1");
    assert_eq!((used(&env, "n1"), used(&env, "n2")), (0, 4_000));
}

#[test]
fn only_prefetched_attempts_can_be_requeued_and_use_no_retry() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    let give_back = |key: &str| {
        Command::StopAttempt(StopAttempt {
            attempt: attempt(key),
            cause: Cause::Error,
            reason: "the one before takes long".into(),
            requeue: true,
        })
    };
    assert!(
        env.refused(give_back("many-1/short[0].1"))
            .contains("is not waiting for another attempt's allocation")
    );
    env.ok(give_back("many-1/short[1].1"));
    // The agent had already started the attempt when the stop request arrived, and stops it.
    env.work_goes_on_from("many-1/short[0].1");
    env.run_worker("many-1/short[1].1:0");
    env.finish("many-1/short[1].1", error());
    assert_eq!((env.state_of(&short(1)), env.task(&short(1)).errors), ("queued", 0));
    env.release("many-1/short[1].1");
    assert_eq!(used(&env, "n1"), 0);
}

#[test]
fn prefetched_attempts_preparation_failure_counts_as_error() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place_behind(&short(1), "many-1/short[0].1");
    env.finish("many-1/short[1].1", error());
    assert_eq!(env.task(&short(1)).errors, 1, "else it would be tried for ever");
}

#[test]
fn invalid_prefetch_placements_are_rejected() {
    let mut env = begin();
    let refused = |env: &mut TestEnv, key: &str, before: &str| {
        env.try_place_behind(key, before).expect_err("refused").to_string()
    };
    env.place(&short(0), &["n1"]);
    let first = "many-1/short[0].1";
    assert!(refused(&mut env, "many-1/other", first).contains("another stage"));
    env.place("many-1/devices[0]", &["n1"]);
    assert!(env.try_place_behind("many-1/devices[1]", "many-1/devices[0].1").is_err());
    let elsewhere = Placement {
        task: task(&short(1)),
        workers: vec![WorkerPlacement { node: node("n2"), devices: Vec::new() }],
        predecessor: Some(attempt(first)),
    };
    assert!(env.try_placement(elsewhere).expect_err("refused").to_string().contains("on n1"));
    for number in 1..=PREFETCH_CHAIN_MAX {
        env.place_behind(&short(number), &format!("many-1/short[{}].1", number - 1));
    }
    assert!(
        refused(&mut env, &short(PREFETCH_CHAIN_MAX + 1), first)
            .contains("is already waiting for it")
    );
    let last = format!("many-1/short[{PREFETCH_CHAIN_MAX}].1");
    assert!(
        refused(&mut env, &short(PREFETCH_CHAIN_MAX + 1), &last)
            .contains("attempts are already waiting for it")
    );
    env.work_goes_on_from(first);
    assert!(refused(&mut env, &short(PREFETCH_CHAIN_MAX + 1), first).contains("has ended"));
}

#[test]
fn f27_lost_attempt_is_not_replaced_by_prefetched_attempt() {
    let mut env = begin();
    env.place(&short(0), &["n1"]);
    env.place(&short(1), &["n2"]);
    env.run_worker("many-1/short[1].1:0");
    env.lose_node("n2");
    env.lose("many-1/short[1].1");
    let refused = env.try_place_behind(&short(1), "many-1/short[0].1").expect_err("refused");
    assert!(refused.to_string().contains("needs its own allocation"), "{refused}");
    assert!(env.task(&short(1)).attempts[0].outcome.is_none(), "it may run on");
    env.place(&short(1), &["n1"]);
}

#[test]
fn prefetch_is_rejected_for_older_agent() {
    let mut env = begin();
    let old = NodeHello { supports_prefetch: false, ..hello("n1", 2, 2) };
    env.ok(Command::NodeHello(Box::new(old)));
    env.place(&short(0), &["n1"]);
    let refused = env.try_place_behind(&short(1), "many-1/short[0].1").expect_err("refused");
    assert!(refused.to_string().contains("does not support prefetching"), "{refused}");
}
