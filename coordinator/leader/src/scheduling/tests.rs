//! Tests the scheduling decisions for a given state.

mod gpu_shares;
mod locality;
mod sharing;

use std::collections::BTreeMap;

use runyard_scheduler::{PassOptions, SchedulingPlan, schedule};
use runyard_state::entity::{
    Liveness, NodeSelector, Quota, ResolvedInput, ResolvedSource, Role, TaskResult,
};
use runyard_state::{
    CancelRun, Command, LoseAttempt, PlanMaintenance, RetryRun, SetLiveness, SetQuota,
};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Cause, DurationMs, Outcome, ProjectName, TimestampMs};

use super::demands::{self, ready_demands};
use super::placement::cluster_snapshot;
use super::prefetch;

/// Schedules the whole queue.
fn plan(env: &StateFixture) -> SchedulingPlan {
    let queue = ready_demands(&env.state, env.state.clock.elapsed, usize::MAX).demands;
    schedule(&cluster_snapshot(&env.state), &queue, &PassOptions::default())
}

/// Returns the node or devices that each task would get.
fn places(env: &StateFixture) -> BTreeMap<String, String> {
    let placements = plan(env).placements.into_iter();
    let place = |worker: &runyard_scheduler::WorkerPlacement| match worker.devices.as_slice() {
        [] => worker.node.to_string(),
        devices => devices.join(" "),
    };
    placements.map(|placed| (placed.task.to_string(), place(&placed.workers[0]))).collect()
}

#[test]
fn task_with_mount_input_is_placed_only_on_nodes_offering_the_mount() {
    let mut env = StateFixture::new();
    env.node("n1", &["/database", "/other"]);
    env.node("n2", &[]);
    env.submit(
        "version: 3\nname: read\nstages:\n  a: { run: 'true', inputs: { rows: 'mount:/data/rows' } }\n  b: { run: 'true' }\n",
    );
    let source = ResolvedSource::Mount {
        listing: None,
        path: "/data/rows".into(),
        digest: false,
        fingerprint: None,
    };
    let input = ResolvedInput {
        name: "rows".into(),
        declared_source: "mount:/data/rows".into(),
        source,
        workspace_path: None,
        matrix_dir: None,
        warning: None,
        arch: None,
    };
    env.queue("read-1/a", vec![input]);
    env.queue("read-1/b", Vec::new());
    let waiting = plan(&env).waiting;
    assert_eq!(waiting.len(), 1, "only the one that reads it: {waiting:?}");
    let reasons: Vec<String> = waiting[0].reasons.iter().map(|r| r.reason.to_string()).collect();
    assert_eq!(reasons, ["no mount of /data/rows"], "/database is not in /data");
    env.node("n3", &["/data"]);
    assert_eq!(places(&env)["read-1/a"], "n3");
}

#[test]
fn a39_unschedulable_backlog_does_not_block_other_tasks() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.crowd();
    env.submit("version: 3\nname: late\nstages: { a: { run: x } }\n");
    env.queue("late-1/a", Vec::new());
    assert_eq!(places(&env), BTreeMap::from([("late-1/a".to_owned(), "n1".to_owned())]));
}

#[test]
fn a24_run_is_not_scheduled_while_its_user_lacks_submit_permission() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit("version: 3\nname: t\nstages: { a: { run: x } }\n");
    env.queue("t-1/a", Vec::new());
    let is_placed = |env: &StateFixture| !places(env).is_empty();
    assert!(is_placed(&env), "there were no users when this state began");
    for (role, disabled, expected) in [
        (Role::Submitter, false, true),
        (Role::Submitter, true, false),
        (Role::Viewer, false, false),
        (Role::Admin, false, true),
        (Role::Admin, true, false),
    ] {
        env.submitter(role, disabled);
        assert_eq!(is_placed(&env), expected, "{role:?}, disabled: {disabled}");
    }
    // Another user takes over the run.
    let (project, principal) = (ProjectName::default_project(), "ada".to_owned());
    let retry = RetryRun { project, run: "t-1".parse().expect("a name"), stage: None, principal };
    let RetryRun { project, run, principal, .. } = retry.clone();
    env.ok(Command::CancelRun(CancelRun { project, run, reason: String::new(), principal }));
    env.ok(Command::RetryRun(retry));
    env.queue("t-1/a", Vec::new());
    assert!(is_placed(&env), "it is hers now");
}

/// The scheduler's side of quotas is covered by its own scenario tests.
#[test]
fn a39_gpus_count_against_project_quota_until_released_or_lost() {
    let mut env = StateFixture::new();
    for name in ["n1", "n2"] {
        env.node(name, &[]);
        env.devices(name, 2);
    }
    let quota = Quota { gpus: Some(2), ..Quota::default() };
    let (project, principal) = (ProjectName::default_project(), "ada".into());
    env.ok(Command::SetQuota(SetQuota { project, quota, principal }));
    env.submit(
        "version: 3\nname: t\nstages:\n  gang: { run: x, nodes: 2, resources: { gpu: 1 } }\n  next: { run: x, resources: { gpu: 1 } }\n",
    );
    env.queue("t-1/gang", Vec::new());
    let gang = env.place_on("t-1/gang", "n1:0 n2:0");
    env.queue("t-1/next", Vec::new());
    let next = |env: &StateFixture| places(env).get("t-1/next").cloned();
    assert_eq!(next(&env), None, "its gang has both");
    for (liveness, place) in [(Liveness::Lost, Some("n1:1")), (Liveness::Ready, None)] {
        let node = "n2".parse().expect("a name");
        env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
        assert_eq!(next(&env).as_deref(), place, "{liveness:?}");
    }
    let failed = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
    env.finish(gang, failed, 0, TaskResult::default());
    assert!(next(&env).is_some());
}

/// Replicas never release their GPUs by themselves, so a task that needs those GPUs must not block
/// other tasks.
#[test]
fn a39_replica_gpus_are_counted_separately_in_project_quota_usage() {
    let mut env = StateFixture::new();
    env.model();
    env.node("n1", &[]);
    env.devices("n1", 2);
    let quota = Quota { gpus: Some(4), ..Quota::default() };
    let (project, principal) = (ProjectName::default_project(), "ada".into());
    env.ok(Command::SetQuota(SetQuota { project: project.clone(), quota, principal }));
    let number = env.deploy(1, None);
    env.place_on(&format!("digits@{number}/replica[0]"), "n1:0");
    env.submit("version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } } }\n");
    env.queue("t-1/a", Vec::new());
    env.place_on("t-1/a", "n1:1");
    let known = cluster_snapshot(&env.state).gpu_quotas[&project];
    assert_eq!((known.held, known.held_by_replicas, known.limit), (2_000, 1_000, 4_000));
}

#[test]
fn node_accepts_only_tasks_likely_to_finish_before_maintenance() {
    const HOUR_MS: u64 = 3_600_000;
    let text = "version: 3\nname: m\nstages:\n  timed: { run: x, timeout: 3h }\n  new: { run: x }\n  saves: { run: x, timeout: 3h, checkpoint: c }\n";
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.ok(Command::PlanMaintenance(PlanMaintenance {
        selector: NodeSelector::Node("n1".parse().expect("a name")),
        from: TimestampMs(env.state.clock.wall.0 + 2 * HOUR_MS),
        duration: DurationMs(HOUR_MS),
        drain_lead_time: DurationMs::ZERO,
        reason: String::new(),
        principal: "ops".into(),
        every: None,
    }));
    env.submit(text);
    for key in ["m-1/timed", "m-1/new", "m-1/saves"] {
        env.queue(key, Vec::new());
    }
    let taken = |env: &StateFixture| places(env).into_keys().collect::<Vec<_>>();
    assert_eq!(taken(&env), ["m-1/new", "m-1/saves"]);
    let attempt = env.place("m-1/new", &["n1"]);
    env.pass(3 * HOUR_MS);
    env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());
    env.submit(text);
    env.queue("m-2/new", Vec::new());
    assert_eq!(taken(&env), ["m-1/saves"], "it took three hours the last time");
}

/// DESIGN: while there is an alternative, a task is never retried on the device where it just hit
/// an error, nor on a node where it hit errors twice in a row.
#[test]
fn retry_after_infrastructure_error_avoids_faulty_device_or_node() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.devices("n1", 3);
    env.submit(
        "version: 3\nname: one\nstages:\n  a: { run: 'true', resources: { gpu: 1 }, retry: { max: 9, on: [error, failure], backoff: 1s } }\n",
    );
    env.queue("one-1/a", Vec::new());
    let fail = |env: &mut StateFixture, cause| {
        let place = places(env)["one-1/a"].clone();
        let attempt = env.place_on("one-1/a", &place);
        let outcome = Outcome::Ended { cause, reason: "it broke".into() };
        env.finish(attempt, outcome, 0, TaskResult::default());
        env.pass(600_000);
        place
    };
    let first = fail(&mut env, Cause::Error);
    let second = fail(&mut env, Cause::Error);
    assert_ne!(first, second);
    // After two consecutive errors on n1, its remaining device ranks below any other node.
    env.node("n2", &[]);
    env.devices("n2", 1);
    assert_eq!(fail(&mut env, Cause::Error), "n2:0");
    // Only n1 is left, and its last device is the only one that has not failed.
    let third = places(&env)["one-1/a"].clone();
    assert!(third.starts_with("n1:") && third != first && third != second, "{third}");
    // A failure is caused by the task's own code, so no placement is avoided.
    fail(&mut env, Cause::Failure);
    assert_eq!(demands::demand(&env.state, &env.state.tasks[&task("one-1/a")]).avoid.len(), 0);
}

/// A gang avoids only the placement of the worker that failed, because it may need the others.
#[test]
fn gang_retry_avoids_only_failed_workers_placement() {
    let mut env = StateFixture::new();
    for name in ["n1", "n2", "n3"] {
        env.node(name, &[]);
        env.devices(name, 1);
    }
    env.submit(
        "version: 3\nname: gang\nstages:\n  a: { run: 'true', nodes: 2, resources: { gpu: 1 } }\n",
    );
    env.queue("gang-1/a", Vec::new());
    let placed = &plan(&env).placements[0];
    let devices: Vec<String> = placed.workers.iter().flat_map(|w| w.devices.clone()).collect();
    let attempt = env.place_on("gang-1/a", &devices.join(" "));
    let outcome = Outcome::Ended { cause: Cause::Error, reason: "it broke".into() };
    env.finish(attempt, outcome, 1, TaskResult::default());
    env.pass(600_000);
    let again = &plan(&env).placements[0];
    let again: Vec<String> = again.workers.iter().flat_map(|w| w.devices.clone()).collect();
    assert!(again.contains(&devices[0]) && !again.contains(&devices[1]), "{devices:?}, {again:?}");
}

/// Short tasks are prefetched, but not to replace an attempt that may still be running.
#[test]
fn f27_replacement_for_attempt_on_lost_node_is_not_prefetched() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.node("n2", &[]);
    env.submit(
        "version: 3\nname: many\nstages:\n  a: { run: 'true', resources: { cpu: 8 }, matrix: { axes: { n: [0, 1, 2, 3] } } }\n",
    );
    env.work("many-1/a[0]", "n1", "made");
    for key in ["many-1/a[1]", "many-1/a[2]", "many-1/a[3]"] {
        env.queue(key, Vec::new());
    }
    env.place("many-1/a[1]", &["n1"]);
    let attempt = env.place("many-1/a[2]", &["n2"]);
    for liveness in [Liveness::Unreachable, Liveness::Lost] {
        let node = "n2".parse().expect("a name");
        env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
    }
    env.ok(Command::LoseAttempt(LoseAttempt { attempt, reason: "its node is lost".into() }));
    let behind = |key: &str| {
        let now = env.state.clock.elapsed;
        prefetch::prefetch_placements(&env.state, now, &[], [&task(key)].into_iter(), &[]).len()
    };
    assert_eq!((behind("many-1/a[3]"), behind("many-1/a[2]")), (1, 0));
}
