//! Tests that a blocked trigger notifies once per cause, and which run a branch is compared with.

use runyard_pipeline_model::Notify;
use runyard_state::entity::{
    BlockKind, BlockedTrigger, OutboxMessage, Repository, TriggerDecision, TriggerSource,
};
use runyard_state::{Command, PollUpdate, RecordPoll, RepositoryChange};
use runyard_types::TimestampMs;

use super::{ONE, change, connected, push, repository, settings, submit};
use crate::common::TestEnv;

const FILE: &str = "runyard.yaml";
const MAIN: &str = "refs/heads/main";

fn poll(updates: Vec<PollUpdate>) -> Command {
    Command::RecordPoll(RecordPoll { repository: repository(), updates })
}

fn stored(env: &TestEnv) -> &Repository {
    &env.state.ci.repositories[&repository()]
}

fn last_run(env: &TestEnv) -> Option<String> {
    stored(env).last_push_run(MAIN, FILE).map(|(run, commit)| format!("{run} {commit}"))
}

fn push_to(branch: &str) -> TriggerSource {
    TriggerSource::Push { file: FILE.into(), git_ref: format!("refs/heads/{branch}") }
}

fn blocked(source: TriggerSource, kind: BlockKind, reason: &str) -> PollUpdate {
    let affects_releases =
        !matches!(source, TriggerSource::Push { .. }) || source == push_to("main");
    let (commit, reason) = ("c1".to_owned(), reason.to_owned());
    let since = TimestampMs(0);
    PollUpdate::Blocked(source, BlockedTrigger { kind, commit, reason, affects_releases, since })
}

/// Returns a repository with two files that notify the same webhook.
fn with_webhooks() -> TestEnv {
    let text = format!("{ONE}notify: {{ url: HOOK }}\n");
    let webhooks: Vec<Notify> = runyard_test_state::pipeline(&text).notify;
    let files = [FILE, "b.runyard.yaml"].map(|file| (file.to_owned(), webhooks.clone()));

    let mut env = connected();
    env.ok(poll(vec![PollUpdate::Webhooks(files.into())]));
    env
}

/// Applies the update, and returns the number of notifications that it queued.
fn notifications(env: &mut TestEnv, update: PollUpdate) -> usize {
    let count = |env: &TestEnv| {
        let messages = env.state.ci.outbox.values().map(|item| &item.message);
        messages.filter(|message| matches!(message, OutboxMessage::Notification { .. })).count()
    };
    let before = count(env);
    env.ok(poll(vec![update]));
    count(env) - before
}

#[test]
fn blocked_trigger_notifies_once_per_cause() {
    let mut env = with_webhooks();
    let refused = |source, reason| blocked(source, BlockKind::Refused, reason);
    let schedule = || TriggerSource::Schedule { file: FILE.into() };

    assert_eq!(notifications(&mut env, refused(push_to("topic"), "no input")), 1);
    assert_eq!(notifications(&mut env, refused(push_to("other"), "no input")), 0);
    assert_eq!(notifications(&mut env, refused(push_to("main"), "no input")), 1);
    env.restart();
    assert_eq!(notifications(&mut env, refused(push_to("main"), "no input")), 0);
    assert_eq!(notifications(&mut env, refused(schedule(), "no input")), 0);
    assert_eq!(notifications(&mut env, refused(schedule(), "invalid")), 1);

    env.ok(poll(vec![PollUpdate::Unblocked(schedule())]));
    assert_eq!(notifications(&mut env, refused(schedule(), "invalid")), 1);
}

#[test]
fn failing_poll_notifies_each_webhook_once_and_speaks_for_the_triggers_that_wait() {
    let mut env = with_webhooks();
    let waiting = blocked(TriggerSource::Data { file: FILE.into() }, BlockKind::Broken, "waits");
    assert_eq!(notifications(&mut env, blocked(TriggerSource::Poll, BlockKind::Broken, "401")), 1);
    assert_eq!(notifications(&mut env, waiting), 0);
}

#[test]
fn broken_branches_do_not_displace_a_blocked_release() {
    let mut env = connected();
    let branches = std::iter::once("main".to_owned()).chain((0..150).map(|n| format!("topic-{n}")));
    let updates = branches.map(|branch| blocked(push_to(&branch), BlockKind::Refused, "invalid"));
    env.ok(poll(updates.collect()));

    assert_eq!(stored(&env).blocked.len(), 100);
    assert!(stored(&env).blocked.contains_key(&push_to("main")));
}

#[test]
fn last_push_run_is_found_after_an_upgrade_and_outlives_the_decisions() {
    let mut env = TestEnv::with_nodes(1, 4);
    env.raise_version(4);
    env.ok(change(RepositoryChange::Add(settings())));
    submit(&mut env, ONE, push("main", "c1"));
    env.refused(poll(vec![PollUpdate::Unblocked(TriggerSource::Poll)]));
    env.finalize();
    assert_eq!(last_run(&env).as_deref(), Some("one-1 c1"));

    submit(&mut env, ONE, push("main", "c2"));
    let run = Some("other-1".parse().expect("a run"));
    let decisions = (0..300).map(|number| {
        let commit = format!("{number}");
        PollUpdate::Decision(TriggerDecision { commit, run: run.clone(), ..Default::default() })
    });
    env.ok(poll(decisions.collect()));
    env.restart();
    assert_eq!(last_run(&env).as_deref(), Some("one-2 c2"));

    env.ok(poll(vec![PollUpdate::Head { git_ref: MAIN.into(), commit: None }]));
    assert_eq!(last_run(&env), None);
}
