//! Tests which commit status each check gets.

use runyard_forge::StatusState::{self, Cancelled, Error, Failure, Pending, Running, Success};
use runyard_state::entity::{CheckOutcome, GateDecision, RunState, TaskState};
use runyard_test_state::StateFixture;
use runyard_types::{Cause, Outcome, ProjectName};

use crate::outbox::run_summary::{CheckReport, HoldReason, RunSummary};
use crate::outbox::status::render;
use crate::outbox::testing::{failure, follows_run, gate, name, with_run, without_run};

#[track_caller]
fn assert_status(report: &CheckReport, state: StatusState, description: &str) {
    let status = render(report);
    assert_eq!((status.state, status.description.as_str()), (state, description));
    assert_eq!(status.link.is_some(), report.run.is_some());
}

#[test]
fn check_without_a_run_shows_the_first_line_of_its_reason() {
    assert_status(&without_run(CheckOutcome::Skipped("no path".into())), Success, "no path");
    assert_status(&without_run(CheckOutcome::Waiting("a draft".into())), Pending, "a draft");
    assert_status(&without_run(CheckOutcome::Failed("invalid\nline 3".into())), Failure, "invalid");
    assert_status(&without_run(follows_run(None)), Error, "digits-3 was deleted");
}

#[test]
fn unfinished_run_is_pending_and_says_what_it_waits_for() {
    let held = |hold| with_run(RunState::Queued, |run| run.hold = Some(hold));
    let approval = "a fork's commit needs approval: `runyard approve digits-3`";
    assert_status(&held(HoldReason::Approval), Pending, approval);
    let behind = HoldReason::Behind("digits-2".parse().expect("a run"));
    assert_status(&held(behind), Pending, "digits-3 is queued behind digits-2");
    assert_status(&with_run(RunState::Running, |_| {}), Running, "digits-3 is running");
    assert_status(
        &with_run(RunState::Running, |run| run.gates.push(gate(GateDecision::Waiting, ""))),
        Pending,
        "inconclusive; waiting for `runyard approve digits-3/gate --reason TEXT`",
    );
    let mut passed = gate(GateDecision::Waiting, "");
    passed.outcome.verdict = runyard_state::entity::GateVerdict::Pass;
    assert_status(
        &with_run(RunState::Running, |run| run.gates.push(passed.clone())),
        Pending,
        "model was rolled back; waiting for `runyard approve digits-3/gate --reason TEXT`",
    );
}

#[test]
fn changed_gates_keep_a_succeeded_run_pending_until_they_are_approved() {
    assert_status(&with_run(RunState::Succeeded, |_| {}), Success, "digits-3 succeeded");
    let mut report = with_run(RunState::Succeeded, |run| {
        run.changed_gates = vec![name("gate")];
        run.project = "vision".parse().expect("a name");
    });
    let waiting =
        "succeeded with changed gates; waiting for `runyard approve digits-3 --project vision`";
    assert_status(&report, Pending, waiting);
    report.check.outcome = follows_run(Some("operator"));
    assert_status(&report, Success, "digits-3 succeeded");
}

#[test]
fn rejection_names_only_the_most_severe_check() {
    let mut gate = gate(GateDecision::Rejected, "");
    gate.outcome.summary = "f1 fails: 0.4\nlatency passes: 9".to_owned();
    let report = with_run(RunState::Failed, |run| run.gates.push(gate.clone()));
    assert_status(&report, Failure, "gate rejected the model: f1 fails: 0.4");
}

#[test]
fn unsuccessful_run_names_its_cause() {
    assert_status(
        &with_run(RunState::Failed, |run| run.gates.push(gate(GateDecision::Rejected, ""))),
        Failure,
        "gate rejected the model: accuracy is 3 pt lower",
    );
    assert_status(
        &with_run(RunState::Error, |run| run.failures.push(failure(TaskState::Error, "lost", ""))),
        Error,
        "train ended in an error: lost",
    );
    let cancelled = with_run(RunState::Cancelled, |run| run.cancel_reason = Some("by\nops".into()));
    assert_status(&cancelled, Cancelled, "by ops");
}

#[test]
fn summary_of_a_failed_run_names_the_failed_task() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit("version: 3\nname: digits\nstages: { train: { run: x } }\n");
    env.queue("digits-1/train", Vec::new());
    let attempt = env.place("digits-1/train", &["n1"]);
    let outcome = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
    env.finish(attempt, outcome, 0, Default::default());
    let run = env.state.run(&ProjectName::default_project(), &"digits-1".parse().expect("a run"));
    let run = RunSummary::new(&env.state, run.expect("it exists"), "https://ci.example".into());
    let report = CheckReport { run: Some(run), ..without_run(follows_run(None)) };
    assert_status(&report, Failure, "train failed: exit status 1");
}
