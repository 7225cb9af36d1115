//! F34: a log that its agent no longer has is closed with a marker for the gap.

use runyard_blobs::RemoteStore;
use runyard_blobs::segment::{SegmentRecord, SegmentWriter};
use runyard_proto::agent::{
    Channel, Exit, Phase, Result as WorkerResult, SealRequest, WorkerReport,
};
use runyard_proto::v1::{GetRunRequest, LogRecord, LogsRequest, RemoveNodeRequest, SubmitRequest};
use runyard_testkit::wait_for_async;
use runyard_transport::{AgentIdentity, ClusterTarget};
use runyard_types::ProjectName;
use tokio_stream::StreamExt;

use crate::common::{DEADLINE, Group, Session, hello, report};

const KEY: &str = "one-1/a.1:0";
/// The part of the log that was sealed before the loss.
const HEAD: &[u8] = b"the first line\n";
/// The log's end offset, for a worker that reports its exit.
const END: u64 = 350;

/// Runs a worker on node-1 to its end, with only [`HEAD`] of its log in the store.
async fn ended(group: &Group, identity: &AgentIdentity, exit: Option<Exit>) {
    let mut session =
        Session::open(group.agent(identity), hello("node-1", 1, 1)).await.expect("open");
    let submission = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a:\n    run: echo a\n    cache: false\n"
            .into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(submission).await.expect("submitted");
    session.desired(|set| set.workers.iter().any(|worker| worker.key == KEY)).await;
    session.report(report(KEY, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;
    seal_head(group, identity).await;
    let result =
        WorkerResult { succeeded: false, cause: "failure".into(), reason: "exit status 1".into() };
    session
        .report(WorkerReport {
            log_end: if exit.is_some() { END } else { 0 },
            exit,
            result: Some(result),
            ..report(KEY, Phase::Released)
        })
        .await;
    wait_for_async("the end of the run", DEADLINE, async || match state(group).await {
        (run, logs) if run == "failed" && logs == "sealing" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

async fn seal_head(group: &Group, identity: &AgentIdentity) {
    let mut writer = SegmentWriter::new(0).expect("a segment");
    let record =
        SegmentRecord { offset: 0, at_ms: 1, stderr: false, data: HEAD.into(), dropped_bytes: 0 };
    writer.push(&record).expect("it follows");
    let segment = writer.finish().expect("a segment");
    let channel =
        ClusterTarget::for_agent(&group.addresses(), identity).expect("a target").lazy_channel();
    let remote = RemoteStore::new(channel, ProjectName::default_project());
    let digest = remote.put_blob(segment).await.expect("stored");
    let request = SealRequest {
        project: "default".into(),
        worker: KEY.into(),
        channel: Channel::Log as i32,
        to: HEAD.len() as u64,
        segment: digest.as_bytes().to_vec().into(),
        lines: 1,
        ..SealRequest::default()
    };
    group.agent(identity).seal(request).await.expect("sealed");
}

/// Returns the run's state and the log state of its only task.
async fn state(group: &Group) -> (String, String) {
    let request = GetRunRequest { project: String::new(), run: "one-1".into() };
    let run = group.runs(&group.admin).get(request).await.expect("the run").into_inner();
    (run.state, run.stages[0].tasks[0].logs.clone())
}

async fn sealed(group: &Group) -> Vec<LogRecord> {
    wait_for_async("the log to be sealed", DEADLINE, async || match state(group).await {
        (_, logs) if logs == "sealed" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let request = LogsRequest { target: "one-1".into(), follow: true, ..LogsRequest::default() };
    let logs = group.runs(&group.admin).logs(request).await.expect("logs").into_inner();
    logs.map(|record| record.expect("a record")).collect().await
}

fn exit() -> Exit {
    Exit { code: Some(1), ..Exit::default() }
}

/// Returns a cluster whose agent still has the rest of the log, and the open sessions.
async fn with_returned_agent() -> (Group, AgentIdentity, [Session; 2]) {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    ended(&group, &identity, Some(exit())).await;
    // A clone without the worker briefly holds the session, then the real agent returns.
    let copy = Session::open(group.agent(&identity), hello("node-1", 2, 2)).await.expect("open");
    let mut keeps = hello("node-1", 1, 3);
    keeps.workers = vec![report(KEY, Phase::Publishing)];
    let kept = Session::open(group.agent(&identity), keeps).await.expect("open");
    (group, identity, [copy, kept])
}

#[tokio::test(flavor = "multi_thread")]
async fn f34_log_lost_by_agent_is_sealed_with_gap_of_known_length() {
    let (intact, _, intact_sessions) = with_returned_agent().await;
    let (group, identity, sessions) = with_returned_agent().await;
    drop(sessions);
    // The agent's directory was wiped, so its hello lists no workers.
    let _wiped = Session::open(group.agent(&identity), hello("node-1", 4, 4)).await.expect("open");
    let records = sealed(&group).await;
    let shown: Vec<_> =
        records.iter().map(|one| (one.offset, one.data.len(), one.cut_bytes, one.end)).collect();
    let head = HEAD.len() as u64;
    let expected = [(0, HEAD.len(), 0, false), (head, 0, END - head, false), (END, 0, 0, true)];
    assert_eq!(shown, expected);

    // The other cluster's sessions are older, so they too have lasted long enough to give up a log.
    assert_eq!(state(&intact).await.1, "sealing", "its spool may hold the rest");
    drop(intact_sessions);
    intact.stop().await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f34_lost_log_of_unknown_length_ends_with_loss_notice() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    ended(&group, &identity, None).await;
    let _wiped = Session::open(group.agent(&identity), hello("node-1", 2, 2)).await.expect("open");
    let records = sealed(&group).await;
    let text: Vec<u8> = records.iter().flat_map(|one| one.data.to_vec()).collect();
    let text = String::from_utf8(text).expect("text");
    let rest = text.strip_prefix("the first line\n").expect("what was sealed stays");
    assert_eq!(
        rest,
        "runyard: this worker's output from byte 15 onward is lost; node node-1 no longer has it\n"
    );
    assert!(records.last().is_some_and(|one| one.end), "{records:?}");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f34_log_of_worker_on_removed_node_ends_with_loss_notice() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    ended(&group, &identity, None).await;
    let removal = RemoveNodeRequest { name: "node-1".into(), force: true };
    group.fleet(&group.admin).remove_node(removal).await.expect("removed");
    let records = sealed(&group).await;
    let text: Vec<u8> = records.iter().flat_map(|one| one.data.to_vec()).collect();
    let text = String::from_utf8(text).expect("text");
    assert_eq!(
        text,
        "the first line\nrunyard: this worker's output from byte 15 onward is lost; node node-1 was removed\n"
    );
    assert!(records.last().is_some_and(|one| one.end), "{records:?}");
    group.stop().await;
}
