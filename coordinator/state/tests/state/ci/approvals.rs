//! Tests the approval of a fork's commit and of changes to gates.

use runyard_state::entity::RunHold;
use runyard_state::{ApproveGateChanges, ApproveRun, Command};
use runyard_types::Outcome;

use super::{ONE, PULL_REQUEST, connected, fork, pull, repository, submit, work};
use crate::common::{project, queue, stage, task};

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
