//! Tests stages that wait for an approval.

use runyard_pipeline_model::NotifyOn;
use runyard_state::entity::OutboxMessage;
use runyard_state::{Command, DecideStage, Resolution};
use runyard_types::{Digest, Outcome};

use crate::common::{TestEnv, error, failure, project, queue, stage, task};

const FILE: &str = "version: 2
name: p
notify: { url: HOOK, events: approval-waiting }
stages:
  a: { run: x, approval: operator, matrix: { axes: { seed: [0, 1] } } }
";
const TASKS: [&str; 2] = ["p-1/a[0]", "p-1/a[1]"];

fn decide(approve: bool, reason: &str) -> Command {
    Command::DecideStage(DecideStage {
        project: project(),
        run: "p-1".parse().expect("a run"),
        stage: stage("a"),
        approve,
        principal: "ops".into(),
        reason: reason.into(),
    })
}

fn waiting() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    env.submit(FILE);
    assert!(env.refused(decide(true, "early")).contains("not waiting for approval"));
    for key in TASKS {
        env.resolve_one(&task(key), Resolution::RequestApproval);
    }
    env
}

#[test]
fn stage_neither_runs_nor_is_restored_until_one_approval_for_all_its_tasks() {
    let mut env = waiting();
    env.restart();
    let restore = Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: Vec::new(),
        result: Default::default(),
        reason: String::new(),
    };
    for resolution in [queue(), restore.clone()] {
        env.try_resolve(&task(TASKS[0]), resolution).expect_err("it is not approved");
    }
    for reason in [" ", &"x".repeat(1_001)] {
        assert!(env.refused(decide(true, reason)).contains("needs a reason"));
    }
    env.ok(decide(true, "checked"));
    assert!(env.refused(decide(false, "late")).contains("ops has already approved"));
    // A request that was proposed before the decision does not undo it.
    env.resolve_one(&task(TASKS[1]), Resolution::RequestApproval);
    for key in TASKS {
        env.resolve_one(&task(key), restore.clone());
    }
    assert_eq!(env.run_state("p-1"), "succeeded");
    env.check_replay();
}

#[test]
fn run_awaits_a_person_only_while_no_other_stage_can_go_on() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    env.submit(
        "version: 3\nname: p\nstages: { a: { run: x, approval: operator }, b: { run: x } }\n",
    );
    let awaits_person =
        |env: &TestEnv| env.state.runs.values().any(|run| env.state.awaits_person(run));

    env.resolve_one(&task("p-1/a"), Resolution::RequestApproval);
    assert!(!awaits_person(&env), "`b` is yet to be resolved");
    let restore = Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: Vec::new(),
        result: Default::default(),
        reason: String::new(),
    };
    env.resolve_one(&task("p-1/b"), restore);
    assert!(awaits_person(&env));
    env.ok(decide(true, "checked"));
    assert!(!awaits_person(&env));
}

#[test]
fn waiting_stage_notifies_once() {
    let env = waiting();
    let messages: Vec<_> = env.state.ci.outbox.values().map(|item| &item.message).collect();
    assert!(
        matches!(messages[..], [OutboxMessage::Notification { on: NotifyOn::ApprovalWaiting, .. }]),
        "{messages:?}"
    );
}

#[test]
fn rejection_fails_all_tasks_of_the_stage() {
    let mut env = waiting();
    env.ok(decide(false, "not today"));
    assert_eq!(env.task(TASKS[1]).reason, "rejected by ops: not today");
    assert_eq!(env.run_state("p-1"), "failed");
    assert!(env.refused(decide(true, "after all")).contains("`runyard retry p-1` asks again"));
    env.assert_settled();
}

#[test]
fn retry_of_the_run_asks_again_but_an_automatic_retry_does_not() {
    let mut env = waiting();
    env.ok(decide(true, "checked"));
    env.resolve();
    env.work(TASKS[0], &["n1"], Outcome::Succeeded);
    env.work(TASKS[1], &["n1"], error());
    env.pass(10_000);
    env.work(TASKS[1], &["n1"], failure());
    env.retry("p-1", None);
    env.try_resolve(&task(TASKS[1]), queue()).expect_err("the approval is used up");
    env.resolve_one(&task(TASKS[1]), Resolution::RequestApproval);
    env.ok(decide(false, "enough"));
    assert_eq!(TASKS.map(|key| env.state_of(key)), ["succeeded", "failed"]);
}

#[test]
fn cancelled_stage_cannot_be_approved() {
    let mut env = waiting();
    env.cancel("p-1");
    assert!(env.refused(decide(true, "late")).contains("not waiting for approval"));
    env.assert_settled();
}
