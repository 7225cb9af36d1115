//! Tests the usage record: decayed usage for fair share, daily totals, and project weights.

use runyard_state::entity::{DeviceUse, Quota, REPLICA_USER, RecentUsage, TaskResult, UsageTotals};
use runyard_state::{Command, DeleteRun, EntryTimestamp, RecordExit, SetQuota};
use runyard_types::{DurationMs, Outcome, TimestampMs, encode};

use super::archive::archive;
use super::common::{START_MS, TestEnv, attempt, project};
use super::deployments::serve;

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const ATTEMPT: &str = "one-1/train.1";

/// Starts `ann`'s only task on one node, with the given `gpu:`.
fn start(env: &mut TestEnv, gpu: &str) {
    let stages = format!("stages: {{ train: {{ run: x, resources: {{ gpu: {gpu} }} }} }}");
    env.submit(&format!("version: 1\nname: one\n{stages}\n"));
    env.resolve();
    env.place("one-1/train", &["n1"]);
    env.run_worker(&format!("{ATTEMPT}:0"));
}

fn running(gpu: &str) -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 2);
    env.finalize();
    start(&mut env, gpu);
    env
}

fn finish(env: &mut TestEnv, used: Vec<DeviceUse>) {
    let mut command = env.finishing(ATTEMPT, Outcome::Succeeded, TaskResult::default());
    if let Command::FinishAttempt(finish) = &mut command {
        finish.device_usage = used;
    }
    env.ok(command);
    env.release(ATTEMPT);
}

fn recent(env: &TestEnv, later_ms: u64) -> RecentUsage {
    let all = env.state.recent_usage(TimestampMs(env.wall + later_ms));
    all.get(&(project(), "ann".to_owned())).copied().unwrap_or_default()
}

fn totals(env: &TestEnv, from_day: u64) -> UsageTotals {
    let all = env.state.usage_totals(
        TimestampMs(START_MS + from_day * DAY),
        TimestampMs(u64::MAX),
        TimestampMs(env.wall),
    );
    all.get(&(project(), "ann".to_owned())).copied().unwrap_or_default()
}

/// Allows for the ten milliseconds that each command of the fixture takes.
#[track_caller]
fn assert_near(ms: u64, expected: u64) {
    assert!(ms.abs_diff(expected) < 1_000, "{ms} is not about {expected}");
}

#[test]
fn recent_usage_is_continuous_when_an_attempt_ends_and_halves_each_day() {
    let mut env = running("2");
    let foreseen = recent(&env, DAY);
    assert_eq!((foreseen.gpu_thousandths_held, foreseen.cpu_milli_held), (2_000, 1_000));
    // A day with two GPUs: 2 × (1 - 1/2) / ln 2 days.
    assert_near(foreseen.gpu_ms, 124_648_852);
    env.pass(DAY);
    finish(&mut env, Vec::new());
    assert_near(recent(&env, 0).gpu_ms, foreseen.gpu_ms);
    assert_near(recent(&env, 0).cpu_ms, foreseen.gpu_ms / 2);
    assert_eq!(recent(&env, 0).gpu_thousandths_held, 0);
    assert_near(recent(&env, 2 * DAY).gpu_ms, foreseen.gpu_ms / 4);
    assert!(env.state.recent_usage(TimestampMs(env.wall + 60 * DAY)).is_empty());
}

#[test]
fn wall_clock_jump_neither_erases_nor_freezes_recent_usage() {
    let mut env = running("1");
    env.pass(HOUR);
    finish(&mut env, Vec::new());
    let before = recent(&env, 0).gpu_ms;
    for (index, wall) in [(1_000, env.wall + 365 * DAY), (1_001, env.wall)] {
        let at = EntryTimestamp { wall: TimestampMs(wall), delta: DurationMs(1) };
        env.state.apply(index, at, Command::Place(Vec::new()));
    }
    assert_near(recent(&env, 0).gpu_ms, before);
    assert_near(recent(&env, DAY).gpu_ms, before / 2);
}

#[test]
fn long_attempt_is_spread_over_its_days_and_outlives_its_run() {
    let mut env = running("2");
    env.pass(2 * DAY + 6 * HOUR);
    let check = |env: &TestEnv| {
        for (from_day, hours) in [(0, 108), (1, 60), (2, 12), (3, 0)] {
            assert_near(totals(env, from_day).gpu_ms, hours * HOUR);
            let (until, now) = (TimestampMs(START_MS + from_day * DAY), TimestampMs(env.wall));
            let before = env.state.usage_totals(TimestampMs(0), until, now);
            assert_near(before.values().map(|it| it.gpu_ms).sum(), (108 - hours) * HOUR);
        }
    };
    check(&env);
    finish(&mut env, Vec::new());
    check(&env);
    let of_run: u64 = env.run("one-1").stages.values().map(|stage| stage.spent.device_ms).sum();
    assert_eq!(totals(&env, 0).gpu_ms, of_run, "`describe` shows the same GPU time");
    let command = archive(&env, &["one-1"]);
    env.ok(Command::ArchiveRuns(command));
    let (run, principal) = ("one-1".parse().expect("a run"), "ann".to_owned());
    let created_at = TimestampMs(START_MS);
    env.ok(Command::DeleteRun(DeleteRun { project: project(), run, created_at, principal }));
    env.restart();
    env.check_replay();
    env.state.rebootstrap(None);
    check(&env);
    assert!(recent(&env, 0).gpu_ms > 0);
}

#[test]
fn time_before_the_start_and_after_the_exit_is_held_time_until_the_gpus_are_freed() {
    let exit = |frees_allocation| {
        Command::RecordExit(RecordExit { attempt: attempt(ATTEMPT), frees_allocation })
    };
    let mut env = TestEnv::with_nodes(1, 2);
    env.finalize();
    env.submit("version: 1\nname: one\nstages: { train: { run: x, resources: { gpu: 2 } } }\n");
    env.resolve();
    env.place("one-1/train", &["n1"]);
    env.pass(HOUR);
    assert_near(totals(&env, 0).held_ms, 2 * HOUR);
    assert!(env.refused(exit(true)).contains("is not running on GPUs"));

    env.run_worker(&format!("{ATTEMPT}:0"));
    env.pass(4 * HOUR);
    env.ok(exit(false));
    env.pass(2 * HOUR);
    env.ok(exit(true));
    assert!(env.refused(exit(true)).contains("is not running on GPUs"));
    let when_freed = recent(&env, 0);
    assert_eq!((when_freed.gpu_thousandths_held, when_freed.cpu_milli_held), (0, 0));

    env.restart();
    env.pass(DAY);
    let check = |env: &TestEnv| {
        assert_near(totals(env, 0).gpu_ms, 8 * HOUR);
        assert_near(totals(env, 0).held_ms, 6 * HOUR);
        assert_near(recent(env, 0).gpu_ms, when_freed.gpu_ms / 2);
    };
    check(&env);
    finish(&mut env, Vec::new());
    check(&env);
    assert_near(env.run("one-1").stages.values().map(|it| it.spent.device_ms).sum(), 8 * HOUR);
}

fn sampled(busy_permille: Option<u16>) -> DeviceUse {
    let (time, unread) = (DurationMs(4 * HOUR), DurationMs(HOUR));
    DeviceUse { time, unsampled: unread, busy_permille, ..DeviceUse::default() }
}

#[test]
fn utilization_covers_only_the_time_that_a_driver_measured() {
    let mut env = running("2");
    env.pass(4 * HOUR);
    finish(&mut env, vec![sampled(Some(500)), sampled(None)]);
    let used = totals(&env, 0);
    assert_near(used.gpu_ms, 8 * HOUR);
    assert_eq!((used.measured_ms, used.busy_ms), (3 * HOUR, 3 * HOUR / 2));
}

#[test]
fn share_counts_in_proportion_and_is_not_credited_with_its_neighbours_work() {
    let mut env = running("0.25");
    env.pass(4 * HOUR);
    assert_eq!(recent(&env, 0).gpu_thousandths_held, 250);
    finish(&mut env, vec![sampled(Some(900))]);
    assert_near(totals(&env, 0).gpu_ms, HOUR);
    assert_eq!(totals(&env, 0).measured_ms, 0);
}

#[test]
fn nothing_is_recorded_before_the_state_is_finalized() {
    let mut env = TestEnv::with_nodes(1, 2);
    start(&mut env, "1");
    env.pass(HOUR);
    assert!(recent(&env, 0).gpu_ms > 0, "a running attempt counts");
    finish(&mut env, Vec::new());
    assert_eq!(recent(&env, 0), RecentUsage::default());
    assert!(!encode(&env.state).windows(5).any(|part| part == b"usage"));
}

#[test]
fn attempt_that_spans_the_finalization_is_reported_from_then_on() {
    let mut env = TestEnv::with_nodes(1, 2);
    start(&mut env, "1");
    env.pass(5 * HOUR);
    env.finalize();
    assert_eq!(env.state.usage.since, Some(TimestampMs(env.wall)));
    env.pass(HOUR);
    assert_near(totals(&env, 0).gpu_ms, HOUR);
    finish(&mut env, Vec::new());
    assert_near(totals(&env, 0).gpu_ms, HOUR);
}

#[test]
fn replicas_count_for_their_project_and_lost_nodes_hold_nothing() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    serve(&mut env);
    env.pass(HOUR);
    let (account, now) = ((project(), REPLICA_USER.to_owned()), TimestampMs(env.wall));
    assert!(
        env.state.usage_totals(TimestampMs(0), TimestampMs(u64::MAX), now)[&account].cpu_ms > 0
    );
    assert!(env.state.recent_usage(now)[&account].cpu_milli_held > 0);
    env.lose_node("n1");
    assert_eq!(env.state.recent_usage(now)[&account].cpu_milli_held, 0);
}

#[test]
fn weight_needs_version_4_and_is_never_zero() {
    let set = |weight| {
        let quota = Quota { weight: Some(weight), ..Quota::default() };
        Command::SetQuota(SetQuota { project: project(), quota, principal: "ada".into() })
    };
    let mut env = TestEnv::new();
    assert!(env.refused(set(3)).contains("weight needs state version 4"));
    env.finalize();
    assert!(env.refused(set(0)).contains("from 1 to 10000"));
    assert_eq!(env.state.project_weight(&project()), 1);
    env.ok(set(3));
    assert_eq!(env.state.project_weight(&project()), 3);
}
