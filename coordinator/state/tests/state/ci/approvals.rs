//! Tests the approval of a fork's commit and of changes to gates.

use runyard_state::entity::{GateVerdict, RunHold};
use runyard_state::{ApproveGateChanges, ApproveRun, Command, DecideGate};
use runyard_types::Outcome;

use super::{ONE, PULL_REQUEST, connected, fork, pull, repository, submit, work};
use crate::common::{project, queue, stage, task};
use crate::gates::decide;
use crate::pipelines::DIGITS;

fn approve(run: &str) -> Command {
    let run = run.parse().expect("a run");
    Command::ApproveRun(ApproveRun { project: project(), run, principal: "ops".into() })
}

pub(super) fn approve_gates(run: &str) -> Command {
    Command::ApproveGateChanges(ApproveGateChanges {
        repository: repository(),
        pull_request: PULL_REQUEST,
        run: run.parse().expect("a run"),
        principal: "ops".into(),
    })
}

#[test]
fn fork_run_starts_only_after_its_own_approval() {
    let mut env = connected();
    submit(&mut env, ONE, fork("c1"));
    env.try_resolve(&task("one-1/a"), queue()).expect_err("it is held");
    env.ok(approve("one-1"));
    assert!(env.refused(approve("one-1")).contains("not waiting for approval"));
    work(&mut env, "one-1/a", Outcome::Succeeded);
    submit(&mut env, ONE, fork("c2"));
    assert_eq!(env.state.start_hold(env.run("one-2")), Some(RunHold::Approval));
}

#[test]
fn cancelling_and_retrying_does_not_approve_a_fork() {
    let mut env = connected();
    submit(&mut env, ONE, fork("c1"));
    env.cancel("one-1");
    env.refused(approve("one-1"));
    env.retry("one-1", None);
    assert_eq!(env.state.start_hold(env.run("one-1")), Some(RunHold::Approval));
}

#[test]
fn approval_of_gate_changes_holds_for_one_commit() {
    let changing = |commit| pull(commit, |origin| origin.changed_gates = vec![stage("gate")]);
    let mut env = connected();
    submit(&mut env, ONE, changing("c1"));
    assert!(env.state.awaits_gate_approval(env.run("one-1")));
    env.ok(approve_gates("one-1"));
    assert!(!env.state.awaits_gate_approval(env.run("one-1")));
    submit(&mut env, ONE, changing("c2"));
    assert!(env.refused(approve_gates("one-1")).contains("not for the current head"));
    assert!(env.state.awaits_gate_approval(env.run("one-2")));
}

#[test]
fn changed_test_needs_an_approval_that_comes_after_the_verdict() {
    let mut env = connected();
    submit(&mut env, DIGITS, pull("c1", |origin| origin.changed_gates = vec![stage("gate")]));
    env.ok(approve_gates("digits-1"));
    work(&mut env, "digits-1/train", Outcome::Succeeded);
    work(&mut env, "digits-1/eval", Outcome::Succeeded);
    env.resolve();

    let changed_test = Some("5 of 10 examples dropped".to_owned());
    let verdict = decide(&env, "digits-1", GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(DecideGate { promote: None, changed_test, ..verdict })));
    assert!(env.state.awaits_gate_approval(env.run("digits-1")));
    env.ok(approve_gates("digits-1"));
    assert!(!env.state.awaits_gate_approval(env.run("digits-1")));
}
