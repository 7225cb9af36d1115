//! Tests how one node's reports affect other workers and nodes, especially in gangs.

use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_proto::agent::{
    Exit, Hello, Interface, Inventory, JoinRequest, Phase, Result as WorkerResult, WorkerReport,
};
use runyard_proto::v1::{GetRunRequest, ListTokensRequest, SubmitRequest, WhyRequest};
use runyard_testkit::wait_for_async;
use runyard_transport::AgentKey;
use runyard_transport::token::JoinToken;
use tonic::Code;

use crate::common::{DEADLINE, Group, Session, hello, report};

async fn submit(group: &Group, pipeline: &str) {
    let request = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: pipeline.into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(request).await.expect("submitted");
}

fn ended(key: &str, cause: &str, reason: &str, ended_ms: u64) -> WorkerReport {
    let exit = Exit { code: Some(3), ended_ms, ..Exit::default() };
    let result =
        WorkerResult { succeeded: cause.is_empty(), cause: cause.into(), reason: reason.into() };
    WorkerReport { exit: Some(exit), result: Some(result), ..report(key, Phase::Released) }
}

#[tokio::test(flavor = "multi_thread")]
async fn gang_outcome_comes_from_failed_worker_not_stopped_worker() {
    let group = Group::start().await;
    let mut sessions = Vec::new();
    for node in ["node-1", "node-2"] {
        let identity = group.join(node).await;
        let session = Session::open(group.agent(&identity), hello(node, 1, 1)).await;
        sessions.push(session.expect("open"));
    }
    submit(
        &group,
        "version: 3\nname: gang\nstages:\n  a: { run: 'true', nodes: 2, cache: false }\n",
    )
    .await;
    let mut keys = Vec::new();
    for session in &mut sessions {
        let set = session.desired(|set| !set.workers.is_empty()).await;
        keys.push(set.workers[0].key.clone());
    }
    for phase in [Phase::Prepared, Phase::Running] {
        for (session, key) in sessions.iter().zip(&keys) {
            session.report(report(key, phase)).await;
        }
        for session in &mut sessions {
            session
                .desired(|set| {
                    set.workers.iter().all(|w| w.go && (w.started || phase == Phase::Prepared))
                })
                .await;
        }
    }
    sessions[0].report(ended(&keys[0], "failure", "exit status 3", 2_000)).await;
    let set = sessions[1].desired(|set| !set.tombstones.is_empty()).await;
    assert!(set.tombstones[0].reason.contains("exit status 3"), "{set:?}");
    // The stopped worker's clock is behind, so it appears to have ended first.
    sessions[1].report(ended(&keys[1], "cancelled", "asked to stop", 1_000)).await;
    wait_for_async("the end", DEADLINE, async || match group.run_state("gang-1").await {
        state if state == "failed" => Ok(()),
        state => Err(state),
    })
    .await;
    let request = GetRunRequest { project: String::new(), run: "gang-1".into() };
    let run = group.runs(&group.admin).get(request).await.expect("the run").into_inner();
    let attempt = &run.stages[0].tasks[0].attempts[0];
    assert_eq!((attempt.outcome.as_str(), attempt.reason.as_str()), ("failure", "exit status 3"));
    group.stop().await;
}

/// Returns the hello of a host with `address`. Connections come from 127.0.0.1, so any other
/// address looks like NAT.
fn hello_at(address: &str, node: &str, counter: u64, networks: &[&str]) -> Hello {
    let address = address.to_owned();
    let inventory = hello(node, 1, counter).inventory.map(|inventory| Inventory {
        address: address.clone(),
        interfaces: vec![Interface { name: "eth0".into(), address }],
        networks: networks.iter().map(ToString::to_string).collect(),
        ..inventory
    });
    Hello { inventory, ..hello(node, 1, counter) }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_behind_nat_joins_gang_only_on_shared_named_network() {
    let group = Group::start().await;
    let (mut nodes, mut sessions) = (Vec::new(), Vec::new());
    for (node, address) in [("node-1", "192.168.1.5"), ("node-2", "127.0.0.1")] {
        let agent = group.agent(&group.join(node).await);
        let session = Session::open(agent.clone(), hello_at(address, node, 1, &[])).await;
        sessions.push(session.expect("open"));
        nodes.push((node, address, agent));
    }
    submit(
        &group,
        "version: 3\nname: gang\nstages:\n  a: { run: 'true', nodes: 2, cache: false }\n",
    )
    .await;
    wait_for_async("the reason in words", DEADLINE, async || {
        let request = WhyRequest { project: String::new(), target: "gang-1".into() };
        let why = group.runs(&group.admin).why(request).await.expect("an answer").into_inner();
        let says = |words: &str| why.sentence.contains(words);
        if says("behind NAT") && says("--network NAME") { Ok(()) } else { Err(why.sentence) }
    })
    .await;
    assert!(group.node("node-1").await.behind_nat && !group.node("node-2").await.behind_nat);
    for ((node, address, agent), session) in nodes.into_iter().zip(&mut sessions) {
        let again = Session::open(agent, hello_at(address, node, 2, &["lab"])).await;
        *session = again.expect("open");
    }
    for session in &mut sessions {
        session.desired(|set| !set.workers.is_empty()).await;
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_worker_report_does_not_drop_other_reports() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    submit(&group, "version: 3\nname: one\nstages:\n  a: { run: 'true', cache: false }\n").await;
    let key = "one-1/a.1:0";
    session.desired(|set| set.workers.iter().any(|worker| worker.key == key)).await;
    let strange = [
        report("", Phase::Running),
        report("no worker", Phase::Running),
        WorkerReport { project: "No Project".into(), ..report(key, Phase::Running) },
        report("one-1/a.7:0", Phase::Released),
    ];
    let mut reports = strange.to_vec();
    reports.push(ended(key, "", "", 1));
    session.report_all(reports).await;
    wait_for_async("the end", DEADLINE, async || match group.run_state("one-1").await {
        state if state == "succeeded" => Ok(()),
        state => Err(state),
    })
    .await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_join_writes_no_raft_entry() {
    let group = Group::start().await;
    let token: JoinToken = group.token("agent", "node-1", 0).await.parse().expect("a join token");
    // A list response carries the index of the latest acknowledged write.
    let applied = async || {
        let request = ListTokensRequest::default();
        group.fleet(&group.admin).list_tokens(request).await.expect("a list").into_inner().index
    };
    let before = applied().await;
    let other: JoinToken = group.token("agent", "node-2", 0).await.parse().expect("a join token");
    assert_eq!(applied().await, before + 1, "a token is an entry");
    let key = AgentKey::generate().expect("a key");
    for (id, secret) in [
        (token.id.as_str(), other.secret.expose()),
        (other.id.as_str(), token.secret.expose()),
        ("rubbish", token.secret.expose()),
    ] {
        let request = JoinRequest {
            token_id: id.into(),
            token_secret: secret.into(),
            node: "node-1".into(),
            csr_der: key.signing_request().expect("a request").into(),
            version: "test".into(),
        };
        let mut enrol = EnrolClient::new(group.anybody().lazy_channel());
        let refused = enrol.join(request).await.expect_err("refused");
        assert!(matches!(refused.code(), Code::PermissionDenied | Code::Unauthenticated));
    }
    assert_eq!(applied().await, before + 1);
    group.stop().await;
}
