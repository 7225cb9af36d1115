//! Tests which statuses, comments and notifications enter and leave the outbox.

use runyard_pipeline_model::NotifyOn;
use runyard_state::entity::{CheckOutcome, GateVerdict, OutboxMessage, RunPolicy};
use runyard_state::{ClearOutbox, Command, RepositoryChange, RevisionStep};
use runyard_types::Outcome;

use super::approvals::approve_gates;
use super::{ONE, change, connected, pull, push, submit, work};
use crate::archive::archive;
use crate::common::{TestEnv, failure};
use crate::deployments::{advance, back, deploy, serve};
use crate::gates::decide;
use crate::pipelines::DIGITS;

fn clear_all(env: &TestEnv) -> Command {
    let items = env.state.ci.outbox.iter().map(|(key, item)| (key.clone(), item.revision));
    Command::ClearOutbox(ClearOutbox { items: items.collect() })
}

/// Empties the outbox, and returns its messages.
fn drain(env: &mut TestEnv) -> Vec<OutboxMessage> {
    let messages = env.state.ci.outbox.values().map(|item| item.message.clone()).collect();
    env.ok(clear_all(env));
    messages
}

fn drain_notifications(env: &mut TestEnv) -> Vec<NotifyOn> {
    let kind = |message| match message {
        OutboxMessage::Notification { on, .. } => Some(on),
        OutboxMessage::Status(_) | OutboxMessage::Comment(_) | OutboxMessage::Reply(_) => None,
    };
    drain(env).into_iter().filter_map(kind).collect()
}

/// Starts a run with a webhook for all events, and gives its gate this verdict.
fn judge(env: &mut TestEnv, verdict: GateVerdict) -> String {
    let (run, _) = submit(env, &format!("{DIGITS}notify: {{ url: HOOK }}\n"), RunPolicy::default());
    work(env, &format!("{run}/train"), Outcome::Succeeded);
    work(env, &format!("{run}/eval"), Outcome::Succeeded);
    env.resolve();
    env.ok(Command::DecideGate(Box::new(decide(env, &run, verdict))));
    env.resolve();
    run
}

#[test]
fn outbox_keeps_the_newest_value_until_that_revision_is_cleared() {
    let mut env = connected();
    submit(&mut env, ONE, pull("c1", |_| {}));
    let outdated = clear_all(&env);
    env.ok(approve_gates("one-1"));
    work(&mut env, "one-1/a", Outcome::Succeeded);
    env.ok(outdated);
    env.restart();
    let messages = drain(&mut env);
    let [OutboxMessage::Status(check), OutboxMessage::Comment(checks)] = messages.as_slice() else {
        panic!("{messages:?}")
    };
    assert!(matches!(check.outcome, CheckOutcome::Run { gate_approver: Some(_), .. }));
    assert_eq!(checks, std::slice::from_ref(check));
    assert!(env.state.ci.outbox.is_empty());
    env.check_replay();
}

#[test]
fn run_of_an_older_commit_updates_its_status_but_not_the_comment() {
    let mut env = connected();
    submit(&mut env, ONE, pull("c1", |_| {}));
    submit(&mut env, ONE, pull("c2", |_| {}));
    drain(&mut env);
    env.cancel("one-1");
    let messages = drain(&mut env);
    assert!(matches!(&messages[..], [OutboxMessage::Status(check)] if check.commit == "c1"));
}

#[test]
fn replaced_run_does_not_overwrite_the_status_of_its_successor() {
    let mut env = connected();
    submit(&mut env, ONE, pull("c1", |origin| origin.base = "release".into()));
    submit(&mut env, ONE, pull("c1", |_| {}));
    work(&mut env, "one-2/a", failure());
    drain(&mut env);
    work(&mut env, "one-1/a", Outcome::Succeeded);
    assert_eq!(drain(&mut env), []);
}

#[test]
fn removing_a_repository_drops_its_items() {
    let mut env = connected();
    submit(&mut env, ONE, push("main", "c1"));
    env.ok(change(RepositoryChange::Pause));
    assert_eq!(env.state.ci.outbox.size(), 1);
    env.ok(change(RepositoryChange::Remove));
    work(&mut env, "one-1/a", Outcome::Succeeded);
    assert!(env.state.ci.outbox.is_empty());
}

#[test]
fn failed_run_notifies_the_webhooks_that_want_it() {
    let text = format!("{ONE}notify: [{{ url: ALL }}, {{ url: GATES, events: gate-waiting }}]\n");
    let mut env = connected();
    for _ in 0..3 {
        env.submit(&text);
    }
    work(&mut env, "one-1/a", Outcome::Succeeded);
    env.cancel("one-2");
    assert_eq!(drain_notifications(&mut env), []);
    work(&mut env, "one-3/a", failure());
    env.restart();
    assert_eq!(drain_notifications(&mut env), [NotifyOn::RunFailed]);
}

#[test]
fn each_gate_verdict_has_its_notification() {
    for (verdict, on) in [
        (GateVerdict::Pass, NotifyOn::ModelPromoted),
        (GateVerdict::Inconclusive, NotifyOn::GateWaiting),
        (GateVerdict::Fail, NotifyOn::GateRejected),
    ] {
        let mut env = connected();
        judge(&mut env, verdict);
        assert_eq!(drain_notifications(&mut env), [on]);
    }
}

#[test]
fn rollback_notifies_after_the_deploying_run_was_archived() {
    let mut env = connected();
    serve(&mut env);
    let run = judge(&mut env, GateVerdict::Pass);
    env.ok(deploy(2, Some(&format!("{run}/serve"))));
    env.ok(advance(2, RevisionStep::Canary));
    env.ok(advance(2, RevisionStep::Serving));
    env.ok(Command::ArchiveRuns(archive(&env, &[&run])));
    drain(&mut env);
    env.restart();
    env.ok(back(None));
    assert_eq!(drain_notifications(&mut env), [NotifyOn::RolledBack]);
}
