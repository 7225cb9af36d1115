//! Tests orphaned workers, agents that are ahead of the log, and removed nodes.

use runyard_proto::agent::{Hello, Phase};
use runyard_proto::v1::{EventsRequest, RemoveNodeRequest, StopOrphanRequest};
use runyard_testkit::wait_for_async;
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::common::{DEADLINE, Group, Session, hello, report};

const ORPHAN: &str = "old-3/train.1:0";

async fn wait_orphans(group: &Group, expected: &[&str]) {
    wait_for_async("the orphans", DEADLINE, async || match group.node("node-1").await.orphans {
        orphans if orphans == expected => Ok(()),
        orphans => Err(format!("{orphans:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f28_orphaned_worker_is_listed_and_kept_until_explicitly_stopped() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let greeting = Hello { workers: vec![report(ORPHAN, Phase::Running)], ..hello("node-1", 1, 1) };
    let mut session = Session::open(group.agent(&identity), greeting).await.expect("open");
    wait_orphans(&group, &[ORPHAN]).await;
    let set = session.desired(|_| true).await;
    assert!(set.tombstones.is_empty(), "absence kills nobody: {set:?}");
    let events = group.events("node-1").await;
    let told = events.iter().filter(|event| event.kind == "node.orphans").count();
    assert_eq!(told, 1, "{events:?}");

    let stop = |worker: &str| StopOrphanRequest {
        node: "node-1".into(),
        worker: worker.into(),
        reason: "of the old group".into(),
    };
    let mut fleet = group.fleet(&group.admin);
    let unknown = fleet.stop_orphan(stop("old-4/train.1:0")).await.expect_err("there is none");
    assert_eq!(unknown.code(), Code::NotFound);
    assert!(unknown.message().contains("runyard nodes get node-1"), "{}", unknown.message());
    fleet.stop_orphan(stop(ORPHAN)).await.expect("asked to stop");
    let set = session.desired(|set| !set.tombstones.is_empty()).await;
    assert_eq!((set.tombstones[0].key.as_str(), set.tombstones.len()), (ORPHAN, 1));
    assert_eq!(set.tombstones[0].project, "default");
    assert!(set.tombstones[0].reason.ends_with(": of the old group"), "{set:?}");

    // A user of another project gets the node's events, but none about its orphans.
    group.grant("bob", "viewer", "vision").await;
    let bob = crate::roles::token(&group, "bob", "", "").await;
    let request = EventsRequest { project: "vision".into(), ..EventsRequest::default() };
    let seen = group.runs(&bob).events(request).await.expect("events").into_inner();
    let kinds: Vec<String> = seen.map(|event| event.expect("an event").kind).collect().await;
    assert!(kinds.iter().any(|kind| kind == "node.joined"), "{kinds:?}");
    assert!(kinds.iter().all(|kind| !kind.starts_with("node.orphan")), "{kinds:?}");

    session.report(report(ORPHAN, Phase::Released)).await;
    wait_orphans(&group, &[]).await;
    session.desired(|set| set.tombstones.is_empty()).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f6_session_is_rejected_if_agent_is_ahead_of_raft_log() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    let set = session.desired(|_| true).await;
    let ahead =
        |index, counter| Hello { generation: set.generation, index, ..hello("node-1", 1, counter) };
    let refused = Session::open(group.agent(&identity), ahead(set.index + 1_000, 2)).await;
    let refused = refused.err().expect("its log was lost");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    for part in [
        format!("entry {}", set.index + 1_000),
        format!("generation {}", set.generation),
        "node node-1".to_owned(),
        "The node's workers keep running".to_owned(),
    ] {
        assert!(refused.message().contains(&part), "{}", refused.message());
    }
    Session::open(group.agent(&identity), ahead(set.index, 2)).await.expect("not ahead");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f42_removed_node_is_disconnected_and_its_name_is_reusable() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    session.desired(|_| true).await;
    let mut fleet = group.fleet(&group.admin);
    let remove = |force| RemoveNodeRequest { name: "node-1".into(), force };
    let refused = fleet.remove_node(remove(false)).await.expect_err("it is there");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("--force"), "{}", refused.message());
    fleet.remove_node(remove(true)).await.expect("removed");
    let end = session.ended().await.expect("it is told why");
    assert!(end.message().contains("node-1"), "{end:?}");
    let again = Session::open(group.agent(&identity), hello("node-1", 1, 2)).await;
    let again = again.err().expect("its certificate opens nothing");
    assert_eq!(again.code(), Code::PermissionDenied, "{again:?}");
    assert_eq!(fleet.remove_node(remove(true)).await.expect_err("gone").code(), Code::NotFound);

    let identity = group.join("node-1").await;
    Session::open(group.agent(&identity), hello("node-1", 2, 1)).await.expect("a new one");
    group.stop().await;
}
