//! Tests of exclusive stages on their node: they start and keep running only while the cluster
//! renews their lease (F22).

use std::time::{Duration, Instant};

use crate::common::Group;
use runyard_proto::agent::{DesiredWorker, Phase, Tombstone};
use runyard_types::{DurationMs, lease_holds};

/// Shorter than a pipeline may request, because these tests wait it out in real time.
const LEASE_MS: u64 = 10_000;

fn exclusive(group: &Group) -> DesiredWorker {
    let mut worker = group.worker("migrate", "while :; do sleep 0.1; done");
    let spec = worker.spec.as_mut().expect("it has one");
    (spec.lease_ms, spec.fencing_token, spec.collect_outputs) = (LEASE_MS, 7, false);
    worker
}

/// Returns how long an exclusive worker may run after the last acknowledged heartbeat.
fn holds() -> Duration {
    let worker = DurationMs(LEASE_MS);
    Duration::from_millis(lease_holds(worker, DurationMs(500)).0)
}

fn phase(group: &Group, key: &str) -> i32 {
    group.heard.report(key).map_or(0, |report| report.phase)
}

#[tokio::test(flavor = "multi_thread")]
async fn f22_exclusive_stage_runs_only_while_heartbeats_are_acked() {
    let group = Group::start().await;
    group.heard.set_silent(true);
    let _agent = group.agent("a");
    let worker = exclusive(&group);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    // A worker that needed no lease would normally be running by now.
    let beats = group.heard.beats();
    group.wait("heartbeats", |heard| (heard.beats() > beats + 10).then_some(())).await;
    assert!(phase(&group, &worker.key) < Phase::Running as i32, "nobody has confirmed any");

    group.heard.set_silent(false);
    group.phase(&worker.key, Phase::Running).await;
    // Had the worker stopped at its first deadline, that would have been reported by then.
    let (begun, more) = (Instant::now(), holds() * 5 / 4);
    group.wait("its first deadline", |_| (begun.elapsed() > more).then_some(())).await;
    assert_eq!(phase(&group, &worker.key), Phase::Running as i32, "it was given others since");

    let tombstone =
        Tombstone { project: worker.project, key: worker.key.clone(), ..Tombstone::default() };
    group.heard.want(|set| set.tombstones = vec![tombstone]).await;
    group.released(&worker.key).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f22_exclusive_stage_stops_when_heartbeats_are_no_longer_acked() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let worker = exclusive(&group);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    let beats = group.heard.beats();
    group.wait("renewals", |heard| (heard.beats() > beats + 2).then_some(())).await;

    group.heard.set_silent(true);
    let done = group.released(&worker.key).await;
    let result = done.result.expect("a result");
    assert_eq!(result.cause, "error", "{result:?}");
    assert!(result.reason.contains("lease expired"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits out a lease"]
async fn f22_exclusive_stage_survives_agent_restart_but_stops_without_agent() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let worker = exclusive(&group);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    agent.kill();
    let (killed, more) = (Instant::now(), holds() * 5 / 4);
    let agent = group.agent("a");
    group.wait("the first agent's deadline", |_| (killed.elapsed() > more).then_some(())).await;
    assert_eq!(phase(&group, &worker.key), Phase::Running as i32, "it was adopted");

    agent.kill();
    let killed = Instant::now();
    let shims = group.state_dir("a").join("workers");
    let status = || {
        let folders = std::fs::read_dir(&shims).expect("there");
        let mut files = folders.map(|one| one.expect("one").path().join("status"));
        files.find_map(|status| std::fs::read_to_string(status).ok())
    };
    let said = group.wait("its end without an agent", |_| status()).await;
    assert!(said.contains("reason deadline"), "{said}");
    println!("it stopped {:?} after its agent; {:?} are allowed", killed.elapsed(), holds());
    let _agent = group.agent("a");
    let done = group.released(&worker.key).await;
    assert!(done.result.expect("a result").reason.contains("lease expired"));
}
