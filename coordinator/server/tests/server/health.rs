//! Tests that an agent's health report controls whether its node gets new work, independently of
//! the eligibility that operators set.

use runyard_proto::agent::{
    HeartbeatRequest, Hello, NodeHealth, Phase, Result as WorkerResult, WorkerReport,
};
use runyard_proto::v1::{FinalizeRequest, SetEligibilityRequest, SubmitRequest, WhyRequest};
use runyard_testkit::wait_for_async;

use crate::common::{DEADLINE, Group, Session, hello, report};

const FULL: &str = "its disk is full: 3 MB free, 256 MB needed in /var/lib/runyard";

fn health(trouble: &str) -> NodeHealth {
    NodeHealth { trouble: trouble.into(), ..NodeHealth::default() }
}

async fn submit(group: &Group) {
    let submission = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a: { run: 'true', cache: false }\n".into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(submission).await.expect("submitted");
}

async fn set(group: &Group, eligibility: &str) {
    let request = SetEligibilityRequest {
        name: "node-1".into(),
        eligibility: eligibility.into(),
        reason: "new fan".into(),
        patience_ms: None,
    };
    group.fleet(&group.admin).set_eligibility(request).await.expect("set");
}

async fn why(group: &Group) -> String {
    why_not(group, "one-1").await
}

async fn why_not(group: &Group, target: &str) -> String {
    let request = WhyRequest { project: String::new(), target: target.into() };
    group.runs(&group.admin).why(request).await.expect("an answer").into_inner().sentence
}

#[tokio::test(flavor = "multi_thread")]
async fn f34_a_node_whose_disk_is_full_takes_no_new_work_until_there_is_room() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let greeting = Hello { health: Some(health(FULL)), ..hello("node-1", 1, 1) };
    let mut session = Session::open(group.agent(&identity), greeting).await.expect("open");
    submit(&group).await;
    wait_for_async("the reason in words", DEADLINE, async || match why(&group).await {
        told if told.contains(&format!("not accepting work ({FULL})")) => Ok(()),
        told => Err(told),
    })
    .await;
    let told = group.node("node-1").await;
    let fields = (told.liveness.as_str(), told.eligibility.as_str(), told.health.as_str());
    assert_eq!(fields, ("ready", "open", FULL));

    // An operator's cordon stays in force when the disk recovers.
    set(&group, "cordoned").await;
    session.health(health("")).await;
    wait_for_async("the disk to have room", DEADLINE, async || match group.node("node-1").await {
        told if told.health == "ok" => Ok(()),
        told => Err(told.health),
    })
    .await;
    assert_eq!(group.node("node-1").await.eligibility, "cordoned");
    assert!(why(&group).await.contains("cordoned (new fan)"));
    set(&group, "open").await;
    let set = session.desired(|set| !set.workers.is_empty()).await;
    // Running work continues when the disk fills up again.
    session.report(report(&set.workers[0].key, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;
    session.health(health(FULL)).await;
    wait_for_async("the disk to be full again", DEADLINE, async || {
        match group.node("node-1").await {
            told if told.health == FULL => Ok(()),
            told => Err(told.health),
        }
    })
    .await;
    assert_eq!(group.node("node-1").await.workers, [set.workers[0].key.clone()]);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_on_terminating_node_is_evicted_and_retried_elsewhere() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let greeting = hello("node-1", 1, 1);
    let mut session = Session::open(group.agent(&identity), greeting).await.expect("open");
    submit(&group).await;
    let set = session.desired(|set| !set.workers.is_empty()).await;
    let key = set.workers[0].key.clone();
    session.report(report(&key, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;

    // Agents repeat this report.
    let goes = NodeHealth { leaving: true, ..health("its pod was told to end") };
    session.health(goes.clone()).await;
    session.health(goes).await;
    let set = session.desired(|set| !set.tombstones.is_empty()).await;
    assert_eq!(set.tombstones[0].reason, "node node-1: its pod was told to end");
    let left = WorkerResult { cause: "cancelled".into(), ..WorkerResult::default() };
    let left = WorkerReport { result: Some(left), ..report(&key, Phase::Released) };
    session.report(left).await;
    session.desired(|set| set.workers.is_empty()).await;
    wait_for_async("the reason in words", DEADLINE, async || match why(&group).await {
        told if told.contains("not accepting work (its pod was told to end)") => Ok(()),
        told => Err(told),
    })
    .await;

    // The host is replaced or restarted.
    session.health(health("")).await;
    let set = session.desired(|set| !set.workers.is_empty()).await;
    assert_eq!(set.workers[0].key, key.replace(".1:0", ".2:0"));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_before_the_previous_release_gets_work_only_after_its_upgrade() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let open = async |session, version: &str| {
        let hello = Hello { version: version.into(), ..hello("node-1", 1, session) };
        Session::open(group.agent(&identity), hello).await.expect("open")
    };

    let _outdated = open(1, "0.5.0").await;
    submit(&group).await;
    let reason = "version 0.5.0, and the minimum is 0.6.0; run `runyard nodes upgrade`";
    assert!(group.node("node-1").await.health.contains(reason));
    wait_for_async("the reason in words", DEADLINE, async || {
        match why_not(&group, "one-1").await {
            told if told.contains(reason) => Ok(()),
            told => Err(told),
        }
    })
    .await;

    open(2, "0.6.0").await.desired(|set| !set.workers.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a40_outdated_agent_finishes_running_work_but_gets_no_new_work() {
    const OWN: &str = env!("CARGO_PKG_VERSION");
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let greeting =
        |session, version: &str| Hello { version: version.into(), ..hello("node-1", 1, session) };
    let old = greeting(1, "0.6.0");
    let mut session = Session::open(group.agent(&identity), old).await.expect("open");
    submit(&group).await;
    let set = session.desired(|set| !set.workers.is_empty()).await;
    let key = set.workers[0].key.clone();
    session.report(report(&key, Phase::Running)).await;

    let require = async |oldest: &str| {
        let request = FinalizeRequest { oldest_agent: Some(oldest.into()) };
        group.fleet(&group.admin).finalize(request).await
    };
    for (wrong, why) in
        [("new", "invalid runyard version"), ("99.0.0", "cannot require agent version")]
    {
        let refused = require(wrong).await.expect_err("refused");
        assert!(refused.message().contains(why), "{refused}");
    }
    let status = require(OWN).await.expect("required").into_inner();
    assert_eq!(status.oldest_agent, OWN);
    let told = group.node("node-1").await;
    for part in ["version 0.6.0", OWN, "runyard agent upgrade"] {
        assert!(told.health.contains(part), "`{part}` is missing in {}", told.health);
    }
    submit(&group).await;
    wait_for_async("the reason in words", DEADLINE, async || {
        match why_not(&group, "one-2").await {
            told if told.contains("runyard agent upgrade") => Ok(()),
            told => Err(told),
        }
    })
    .await;
    // Reconnecting with the same version changes nothing, and running work continues.
    let running = || vec![report(&key, Phase::Running)];
    let again = Hello { workers: running(), ..greeting(2, "0.6.0") };
    let mut session = Session::open(group.agent(&identity), again).await.expect("served");
    let set = session.desired(|set| !set.workers.is_empty()).await;
    assert!(set.tombstones.is_empty() && set.workers.len() == 1, "{set:?}");
    assert_eq!(group.node("node-1").await.workers, std::slice::from_ref(&key));

    let upgraded = Hello { workers: running(), ..greeting(3, OWN) };
    let mut session = Session::open(group.agent(&identity), upgraded).await.expect("open");
    session.desired(|set| set.workers.len() == 2).await;
    assert_eq!(group.node("node-1").await.health, "ok");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_clock_skew_is_reported() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let agent = group.agent(&identity);
    let session = Session::open(agent.clone(), hello("node-1", 1, 1)).await.expect("open");
    for (clock_ahead_ms, told) in
        [(-12_400, "its clock is 12s behind the coordinator's"), (1_900, "")]
    {
        let beat = HeartbeatRequest {
            node: "node-1".into(),
            session: session.id.clone(),
            clock_ahead_ms,
            ..HeartbeatRequest::default()
        };
        let answer = agent.clone().heartbeat(beat).await.expect("answered").into_inner();
        assert!(answer.known && answer.now_ms > 0, "{answer:?}");
        let node = group.node("node-1").await;
        assert_eq!((node.health.as_str(), node.warning.split(';').next()), ("ok", Some(told)));
    }
    group.stop().await;
}
