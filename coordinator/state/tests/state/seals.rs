//! Tests sealing logs and metrics: segments are contiguous and belong to their attempt.

use runyard_state::{
    Command, CommandError, CommandReply, STATE_VERSION, SealChannel, SealSegment, SetVersion,
};
use runyard_types::{Digest, Outcome};

use super::common::{TestEnv, error, node, worker};
use super::pipelines::TWO;

fn seal(from: u64, to: u64, complete: bool) -> SealSegment {
    SealSegment {
        node: node("n1"),
        worker: worker("two-1/train.1:0"),
        channel: SealChannel::Log,
        from,
        to,
        manifest: (to > from).then(|| Digest::of(&to.to_le_bytes())),
        complete,
    }
}

fn running() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    env
}

#[test]
fn sealed_segments_must_be_contiguous() {
    let mut env = running();
    assert_eq!(env.ok(Command::Seal(seal(0, 10, false))), CommandReply::Sealed(10));
    for (from, to) in [(0, 10), (9, 20), (11, 20), (10, 9), (u64::MAX, 0)] {
        let refused = env.refused(Command::Seal(seal(from, to, false)));
        assert!(refused.contains("is sealed up to offset 10"), "{refused}");
    }
    let metrics = SealSegment { channel: SealChannel::Metrics, ..seal(0, 5, false) };
    assert_eq!(env.ok(Command::Seal(metrics)), CommandReply::Sealed(5), "each channel by itself");
    assert_eq!(env.ok(Command::Seal(seal(10, 20, true))), CommandReply::Sealed(20));
    assert_eq!(env.ok(Command::Seal(seal(20, 20, true))), CommandReply::Sealed(20), "told twice");
    let mut finish = env.finishing("two-1/train.1", Outcome::Succeeded, Default::default());
    if let Command::FinishAttempt(finish) = &mut finish {
        finish.log_ends = vec![20];
    }
    env.ok(finish);
    let refused = env.refused(Command::Seal(seal(20, 30, false)));
    assert!(refused.contains("ended at offset 20"), "{refused}");
    let log = &env.task("two-1/train").attempts[0].workers[0].log;
    assert_eq!(log.manifest, Some(Digest::of(&20_u64.to_le_bytes())));
}

#[test]
fn a15_only_owning_node_can_seal_log_even_of_superseded_attempt() {
    let mut env = running();
    let stranger = SealSegment { node: node("n2"), ..seal(0, 10, false) };
    assert!(matches!(env.refusal(Command::Seal(stranger)), CommandError::Denied { .. }));
    env.lose_node("n1");
    env.lose("two-1/train.1");
    env.pass(10_000);
    env.work("two-1/train", &["n2"], error());
    env.ok(Command::Seal(seal(0, 10, true)));
    assert!(env.task("two-1/train").attempts[0].workers[0].log.complete);
}

#[test]
fn attempt_settles_when_released_and_log_is_complete() {
    let mut env = running();
    env.ok(Command::Seal(seal(0, 10, false)));
    let mut finish = env.finishing("two-1/train.1", Outcome::Succeeded, Default::default());
    if let Command::FinishAttempt(finish) = &mut finish {
        finish.log_ends = vec![25];
    }
    env.ok(finish);
    env.release("two-1/train.1");
    assert_eq!(env.state.unsettled_attempts.size(), 1, "15 bytes are still to come");
    env.ok(Command::Seal(seal(10, 25, true)));
    assert!(env.state.unsettled_attempts.is_empty());
}

/// Found by the simulation: an agent abandons a worker before it starts and completes its empty
/// log. The agent crashes before reporting the worker, and starts it after restarting.
#[test]
fn worker_started_after_its_empty_log_was_completed_keeps_its_log() {
    for end_first in [false, true] {
        let mut env = TestEnv::with_nodes(1, 1);
        env.submit(TWO);
        env.resolve();
        env.place("two-1/train", &["n1"]);
        env.ok(Command::Seal(seal(0, 0, true)));
        env.run_worker("two-1/train.1:0");
        let mut finish = env.finishing("two-1/train.1", Outcome::Succeeded, Default::default());
        if let Command::FinishAttempt(finish) = &mut finish {
            finish.log_ends = vec![2_000];
        }
        let log = Command::Seal(seal(0, 2_000, true));
        for command in if end_first { [finish, log] } else { [log, finish] } {
            env.ok(command);
        }
        let log = &env.task("two-1/train").attempts[0].workers[0].log;
        assert_eq!((log.sealed_to, log.complete), (2_000, true), "end first: {end_first}");
    }
}

/// Found by the simulation: a worker starts after its empty log was completed, its node is lost
/// while it runs, and the attempt is replaced. Its output arrives when the node returns.
#[test]
fn prematurely_completed_log_reopens_until_worker_is_released() {
    let mut env = TestEnv::with_nodes(2, 1);
    let raise = SetVersion { version: STATE_VERSION, principal: "ada".into() };
    env.ok(Command::SetVersion(raise));
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.ok(Command::Seal(seal(0, 0, true)));
    env.lose_node("n1");
    env.lose("two-1/train.1");
    env.pass(10_000);
    env.work("two-1/train", &["n2"], error());
    env.hello("n1", 2, 1);
    let refused = env.refused(Command::Seal(seal(0, 2_000, true)));
    assert!(refused.contains("ended at offset 0"), "{refused}");
    // The leader reopens the log in the entry that releases the worker.
    env.ok(Command::Seal(seal(0, 0, false)));
    env.release("two-1/train.1");
    env.ok(Command::Seal(seal(0, 2_000, true)));
    let log = env.task("two-1/train").attempts[0].workers[0].log.clone();
    assert_eq!((log.sealed_to, log.complete), (2_000, true));
    // Once the attempt has settled, the log cannot be reopened.
    env.ok(Command::Seal(seal(2_000, 2_000, false)));
    assert!(env.task("two-1/train").attempts[0].workers[0].log.complete);
}

/// Found by killing shims: the agent reads all of a lost shim's output, completes the log and
/// forgets the worker. Only then is the attempt's end recorded, without a known log length.
#[test]
fn f25_log_completed_before_shim_loss_is_recorded_stays_complete() {
    for end_first in [false, true] {
        let mut env = running();
        let raise = SetVersion { version: STATE_VERSION, principal: "ada".into() };
        env.ok(Command::SetVersion(raise));
        let mut finish = env.finishing("two-1/train.1", error(), Default::default());
        if let Command::FinishAttempt(finish) = &mut finish {
            finish.log_ends = vec![u64::MAX];
        }
        let log = Command::Seal(seal(0, 3, true));
        for command in if end_first { [finish, log] } else { [log, finish] } {
            env.ok(command);
        }
        env.release("two-1/train.1");
        let log = &env.task("two-1/train").attempts[0].workers[0].log;
        assert_eq!((log.sealed_to, log.complete), (3, true), "end first: {end_first}");
        assert!(env.state.unsettled_attempts.is_empty());
    }
}
