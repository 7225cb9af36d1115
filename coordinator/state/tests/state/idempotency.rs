//! Tests idempotency keys: an acknowledged submission never runs twice, and no other command is
//! applied twice.

use runyard_state::entity::TokenKind;
use runyard_state::{
    Command, CommandReply, IdempotencyKey, IdempotentCommand, RecordBackup, SubmitRun,
};
use runyard_types::{Digest, Uid};

use super::common::{START_MS, TestEnv, retry, ulid};
use super::peers::{enter, token};
use super::pipelines::TWO;

const DAY_MS: u64 = 86_400_000;

fn submit(env: &mut TestEnv, submission: &SubmitRun) -> CommandReply {
    env.ok(Command::SubmitRun(Box::new(submission.clone())))
}

#[test]
fn same_idempotency_key_returns_same_run() {
    let mut env = TestEnv::new();
    let submission = env.submission(TWO);
    let CommandReply::Run { name, uid, existed: false } = submit(&mut env, &submission) else {
        panic!()
    };
    env.restart();
    assert_eq!(submit(&mut env, &submission), CommandReply::Run { name, uid, existed: true });
    assert_eq!(env.state.runs.size(), 1);
    // Keys are scoped to their principal.
    let mut other = submission;
    other.idempotency.principal = "bob".into();
    let CommandReply::Run { existed: false, .. } = submit(&mut env, &other) else { panic!() };
}

#[test]
fn same_idempotency_key_with_different_request_conflicts() {
    let mut env = TestEnv::new();
    let mut submission = env.submission(TWO);
    submit(&mut env, &submission);
    submission.idempotency.request = Digest::of(b"another");
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("which created two-1; use a new key"), "{refused}");
}

#[test]
fn idempotency_key_is_retained_longer_than_it_is_accepted() {
    let mut env = TestEnv::new();
    let submission = env.submission(TWO);
    submit(&mut env, &submission);
    env.pass(DAY_MS + 1);
    let CommandReply::Run { existed: true, .. } = submit(&mut env, &submission) else { panic!() };
    env.pass(7 * DAY_MS);
    // A new submission purges the expired keys. The old key is then rejected as too old rather than
    // treated as new.
    env.submit(TWO);
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("over the") && refused.contains("use a new key"), "{refused}");
    assert_eq!(env.state.runs.size(), 2);
    env.check_replay();
}

#[test]
fn idempotency_key_dated_far_in_future_is_rejected() {
    let mut env = TestEnv::new();
    let mut submission = env.submission(TWO);
    submission.idempotency.key = Uid(ulid(START_MS + 30 * DAY_MS, 1));
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("correct this machine's or the coordinator's clock"), "{refused}");
}

#[test]
fn rejected_submission_purges_no_idempotency_keys() {
    let mut env = TestEnv::new();
    let first = env.submission(TWO);
    submit(&mut env, &first);
    env.pass(8 * DAY_MS);
    // The fixture checks that a rejected command leaves the state unchanged.
    let mut bad = env.submission(TWO);
    bad.pipeline.stages.clear();
    env.refused(Command::SubmitRun(Box::new(bad)));
}

#[test]
fn expired_idempotency_keys_are_purged_for_all_principals() {
    let mut env = TestEnv::new();
    env.state.limits.live_runs = 1_000;
    for number in 0..100 {
        let mut submission = env.submission(TWO);
        submission.idempotency.principal = format!("p{number:03}");
        submit(&mut env, &submission);
        env.pass(DAY_MS / 10);
    }
    let size = |env: &TestEnv| {
        let text = format!("{:?}", env.state);
        text.matches("SubmissionRecord").count()
    };
    // Keys are retained for seven days, at ten keys a day.
    assert_eq!(size(&env), 70);
}

#[test]
fn f21_corrected_forward_clock_jump_does_not_block_submissions() {
    let mut env = TestEnv::new();
    let before = env.submission(TWO);
    submit(&mut env, &before);
    env.wall += 400 * DAY_MS;
    env.pass(10);
    // While the clock is wrong, the error points to the clock, and a retry still gets the original
    // run.
    let late = SubmitRun { idempotency: at(&env, START_MS + 20, 1), ..before.clone() };
    let refused = env.refused(Command::SubmitRun(Box::new(late)));
    assert!(refused.contains("compare this machine's clock with the coordinator's"), "{refused}");
    let CommandReply::Run { existed: true, .. } = submit(&mut env, &before) else { panic!() };
    // A client whose clock is equally wrong is accepted.
    let dated_ahead = env.submission(TWO);
    let CommandReply::Run { existed: false, .. } = submit(&mut env, &dated_ahead) else { panic!() };

    env.wall -= 400 * DAY_MS;
    let after = env.submission(TWO);
    let CommandReply::Run { existed: false, .. } = submit(&mut env, &after) else { panic!() };
    assert!(env.state.clock.wall.0 > START_MS + 400 * DAY_MS, "stored time never goes back");
    // A key that would still be accepted as new is not forgotten, however long ago it arrived.
    env.pass(8 * DAY_MS);
    env.submit(TWO);
    env.wall += 400 * DAY_MS - 8 * DAY_MS;
    env.pass(10);
    let CommandReply::Run { existed: true, .. } = submit(&mut env, &dated_ahead) else { panic!() };
    env.check_replay();
}

#[test]
fn f21_backward_clock_jump_does_not_make_purged_key_reusable() {
    let mut env = TestEnv::new();
    let submission = env.submission(TWO);
    submit(&mut env, &submission);
    env.pass(8 * DAY_MS);
    env.submit(TWO);
    env.wall -= 8 * DAY_MS;
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("as old as keys that have expired"), "{refused}");
    assert_eq!(env.state.runs.size(), 2);
}

fn once(key: &str, command: Command) -> Command {
    Command::Once(Box::new(IdempotentCommand { key: Digest::of(key.as_bytes()), command }))
}

#[test]
fn f17_retried_command_is_applied_once_and_returns_same_reply() {
    let mut env = TestEnv::new();
    env.submit(TWO);
    env.cancel("two-1");
    let again = |key: &str| once(key, Command::RetryRun(retry("two-1", None)));
    assert!(env.refused(again("one")).contains("runyard cluster finalize"));
    env.finalize();
    let first = env.ok(again("one"));
    env.cancel("two-1");
    env.restart();
    assert_eq!(env.ok(again("one")), first);
    assert_eq!(env.run_state("two-1"), "cancelled", "it is not done again");

    // A rejected command changed nothing and may be retried with the same key.
    env.ok(again("two"));
    assert!(env.refused(again("three")).contains("is queued"));
    env.cancel("two-1");
    env.ok(again("three"));
    assert_eq!(env.run_state("two-1"), "queued");
    env.check_replay();
}

/// Applies `changes` idempotent commands and returns their keys.
fn ask(env: &mut TestEnv, name: &str, changes: usize) -> Vec<Digest> {
    let keys: Vec<String> = (0..changes).map(|number| format!("{name} {number}")).collect();
    for key in &keys {
        let failed = RecordBackup::Failed { reason: key.clone() };
        env.ok(once(key, Command::NoteBackup(failed)));
    }
    keys.into_iter().map(|key| Digest::of(key.as_bytes())).collect()
}

#[test]
fn idempotent_replies_expire_within_minutes_when_over_limit() {
    let mut env = TestEnv::new();
    env.finalize();
    let joins: Vec<String> = (1..=100).map(|peer| format!("join-{peer}")).collect();
    for (id, peer) in joins.iter().zip(1..) {
        env.ok(token(id, TokenKind::PeerJoin));
        env.ok(once(id, enter(peer, id)));
    }
    let first = ask(&mut env, "first", 10_500);
    let kept = |env: &TestEnv| first.iter().filter(|key| env.state.has_cached_reply(key)).count();
    assert_eq!(kept(&env), first.len(), "their callers may still try again");
    env.pass(300_000);
    let second = ask(&mut env, "second", 500);
    assert!(second.iter().all(|key| env.state.has_cached_reply(key)));
    assert!(joins.iter().all(|id| env.state.has_cached_reply(&Digest::of(id.as_bytes()))));
    let all = kept(&env) + second.len() + joins.len();
    assert!((9_900..=10_000).contains(&all), "{all}");
}

#[test]
fn idempotent_replies_expire_after_a_day() {
    let mut env = TestEnv::new();
    env.finalize();
    let first = ask(&mut env, "first", 200);
    env.pass(DAY_MS / 2);
    assert!(first.iter().all(|key| env.state.has_cached_reply(key)));
    env.pass(DAY_MS / 2);
    let second = ask(&mut env, "second", 200);
    assert!(!first.iter().any(|key| env.state.has_cached_reply(key)));
    assert!(second.iter().all(|key| env.state.has_cached_reply(key)));
}

/// Builds an idempotency key with the timestamp `ms`.
fn at(env: &TestEnv, ms: u64, number: u128) -> IdempotencyKey {
    let request = Digest::of(b"request");
    let principal = format!("ann-{}", env.index);
    IdempotencyKey { principal, key: Uid(ulid(ms, number)), request }
}
