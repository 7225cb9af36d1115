//! Tests the override of a gate in a repository's runs.

use runyard_state::entity::{GateVerdict, OutboxKey, RetainedData, RunPolicy};
use runyard_state::{ClearOutbox, Command, DecideGate, ExpireData, OverrideGate, SetRetention};
use runyard_types::Outcome;

use super::{connected, pull, push, submit, work};
use crate::archive::{archive, close};
use crate::common::{TestEnv, project, task};
use crate::gates::decide;
use crate::pipelines::DIGITS;

/// Returns a state in which the gate of `digits-1` could not test its model, and the override.
fn untestable(pipeline: &str, policy: RunPolicy) -> (TestEnv, OverrideGate) {
    let mut env = connected();
    let may_promote = policy.no_promote.is_none();
    submit(&mut env, pipeline, policy);
    work(&mut env, "digits-1/train", Outcome::Succeeded);
    work(&mut env, "digits-1/eval", Outcome::Succeeded);
    env.resolve();

    let decision = decide(&env, "digits-1", GateVerdict::CannotTest);
    let promote = decision.promote.clone().filter(|_| may_promote);
    env.ok(Command::DecideGate(Box::new(DecideGate { promote: promote.clone(), ..decision })));

    let (principal, reason) = ("ada".into(), "a wider network".into());
    (env, OverrideGate { task: task("digits-1/gate"), principal, reason, promote, sources: None })
}

fn without_deployment() -> &'static str {
    DIGITS.split_once("  serve:").expect("a deploy stage").0
}

fn command(request: &OverrideGate) -> Command {
    Command::OverrideGate(Box::new(request.clone()))
}

#[test]
fn override_in_a_pull_request_changes_only_its_status() {
    let (mut env, request) = untestable(without_deployment(), pull("c1", |_| {}));
    let items = env.state.ci.outbox.iter().map(|(key, item)| (key.clone(), item.revision));
    let clear = Command::ClearOutbox(ClearOutbox { items: items.collect() });
    env.ok(clear);

    env.ok(command(&request));
    assert_eq!((env.run_state("digits-1"), env.champion()), ("succeeded", None));
    let keys: Vec<_> = env.state.ci.outbox.keys().collect();
    assert!(matches!(keys[..], [OutboxKey::Status { .. }, OutboxKey::Comment { .. }]), "{keys:?}");
    env.check_replay();
}

#[test]
fn override_is_refused_once_a_newer_commit_has_started() {
    let (mut env, request) = untestable(without_deployment(), push("main", "c1"));
    submit(&mut env, DIGITS, push("main", "c2"));
    assert!(env.refused(command(&request)).contains("a newer commit has started"));
}

#[test]
fn override_is_refused_before_the_stages_are_skipped_and_after_a_cancellation() {
    let (mut env, request) = untestable(DIGITS, push("main", "c1"));
    assert!(env.refused(command(&request)).contains("digits-1/serve is about to"));
    env.cancel("digits-1");
    assert!(env.refused(command(&request)).contains("was cancelled; `runyard retry digits-1`"));
}

#[test]
fn override_needs_a_short_reason_and_state_version_6() {
    let (mut env, request) = untestable(without_deployment(), push("main", "c1"));
    for reason in [" ".to_owned(), "x".repeat(1_001)] {
        let refusal = env.refused(command(&OverrideGate { reason, ..request.clone() }));
        assert!(refusal.contains("needs a reason"), "{refusal}");
    }
    assert!(TestEnv::with_nodes(1, 1).refused(command(&request)).contains("finalize"));

    env.ok(command(&request));
    assert_eq!(env.champion(), Some(1));
}

#[test]
fn override_is_refused_for_an_expired_or_archived_run() {
    let (mut env, request) = untestable(without_deployment(), RunPolicy::default());
    close(&mut env, "digits-1");
    let periods = [(RetainedData::Outputs, Some("1d".parse().expect("a period")))].into();
    env.ok(Command::SetRetention(SetRetention { project: None, periods, principal: "ada".into() }));
    env.pass(2 * 86_400_000);
    env.ok(Command::ExpireData(ExpireData { project: project() }));
    assert!(env.refused(command(&request)).contains("start a new run"));

    env.ok(Command::ArchiveRuns(archive(&env, &["digits-1"])));
    assert!(env.refused(command(&request)).contains("is archived"));
}
