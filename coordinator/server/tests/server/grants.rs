//! A15: an agent can access only the data of its own work.

use runyard_blobs::RemoteStore;
use runyard_blobs::segment::{SegmentRecord, SegmentWriter};
use runyard_proto::agent::{Channel, Phase, Result as WorkerResult, SealRequest, WorkerReport};
use runyard_proto::v1::blobs_client::BlobsClient;
use runyard_proto::v1::runs_client::RunsClient;
use runyard_proto::v1::{
    AuditRequest, FindMissingRequest, LocateChunksRequest, LogsRequest, PackStatusRequest,
    PutChunksRequest, ReadChunksRequest, SetEligibilityRequest, SubmitRequest, UploadPackRequest,
};
use runyard_testkit::wait_for_async;
use runyard_transport::{AgentIdentity, ClusterTarget};
use runyard_types::{Digest, ProjectName};
use tonic::{Code, Status};

use crate::common::{DEADLINE, Group, Session, hello, report};

const KEY: &str = "one-1/a.1:0";
const LOG: &[u8] = b"the model's name is a secret\n";

/// Submits a single-worker run in `project`, and starts it on the node of `session`.
async fn begin(group: &Group, session: &mut Session, project: &str) {
    let submission = SubmitRequest {
        project: project.into(),
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a: { run: sleep 60, cache: false }\n".into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(submission).await.expect("submitted");
    session.desired(|set| set.workers.iter().any(|worker| worker.project == project)).await;
    session.report(of(project, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;
}

fn of(project: &str, phase: Phase) -> WorkerReport {
    WorkerReport { project: project.into(), ..report(KEY, phase) }
}

fn channel(group: &Group, identity: &AgentIdentity) -> tonic::transport::Channel {
    ClusterTarget::for_agent(&group.addresses(), identity).expect("a target").lazy_channel()
}

fn segment() -> Vec<u8> {
    let mut writer = SegmentWriter::new(0).expect("a segment");
    let record =
        SegmentRecord { offset: 0, at_ms: 1, stderr: false, data: LOG.into(), dropped_bytes: 0 };
    writer.push(&record).expect("it follows");
    writer.finish().expect("a segment").into()
}

fn seal(project: &str, segment: &Digest) -> SealRequest {
    SealRequest {
        project: project.into(),
        worker: KEY.into(),
        channel: Channel::Log as i32,
        to: LOG.len() as u64,
        segment: segment.as_bytes().to_vec().into(),
        lines: 1,
        ..SealRequest::default()
    }
}

/// Calls every blob RPC on `project`, and returns the status codes.
async fn blobs(channel: tonic::transport::Channel, project: &str, id: &Digest) -> Vec<Code> {
    let mut blobs = BlobsClient::new(channel);
    let (project, id) = (project.to_owned(), vec![id.as_bytes().to_vec().into()]);
    let find = FindMissingRequest { project: project.clone(), chunks: id.clone() };
    let read = ReadChunksRequest { project: project.clone(), chunks: id.clone() };
    let locate = LocateChunksRequest { project: project.clone(), chunks: id.clone() };
    let put =
        PutChunksRequest { project: project.clone(), chunks: vec![b"planted".to_vec().into()] };
    let pack = PackStatusRequest { project: project.clone(), pack: id[0].clone(), beside: true };
    let presign =
        runyard_proto::v1::PresignChunksRequest { project: project.clone(), chunks: id.clone() };
    let begin = runyard_proto::v1::BeginDirectUploadRequest {
        project: project.clone(),
        pack: id[0].clone(),
        size_bytes: 100,
    };
    let finish = runyard_proto::v1::FinishDirectUploadRequest {
        project: project.clone(),
        pack: id[0].clone(),
        ..Default::default()
    };
    let upload = UploadPackRequest { project, pack: id[0].clone(), ..UploadPackRequest::default() };
    let read = match blobs.read_chunks(read).await {
        Ok(answer) => answer.into_inner().message().await.map(drop),
        Err(status) => Err(status),
    };
    let answers: [Result<(), Status>; 9] = [
        read,
        blobs.find_missing(find).await.map(drop),
        blobs.locate_chunks(locate).await.map(drop),
        blobs.put_chunks(put).await.map(drop),
        blobs.pack_status(pack).await.map(drop),
        blobs.presign_chunks(presign).await.map(drop),
        blobs.begin_direct_upload(begin).await.map(drop),
        blobs.finish_direct_upload(finish).await.map(drop),
        blobs.upload_pack(tokio_stream::once(upload)).await.map(drop),
    ];
    answers
        .into_iter()
        .map(|answer| answer.err().map_or(Code::Ok, |status| status.code()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_agent_can_access_only_blobs_logs_and_workers_of_its_own_tasks() {
    let group = Group::start().await;
    let (owner, stranger) = (group.join("node-1").await, group.join("node-2").await);
    let open = async |identity, node| {
        Session::open(group.agent(identity), hello(node, 1, 1)).await.expect("open")
    };
    let mut owners = open(&owner, "node-1").await;
    begin(&group, &mut owners, "default").await;
    let remote = RemoteStore::new(channel(&group, &owner), ProjectName::default_project());
    let log = remote.put_blob(segment()).await.expect("stored");
    group.agent(&owner).seal(seal("default", &log)).await.expect("sealed");

    // Access is denied both when the node has no work and when it has work in another project.
    let denied = vec![Code::PermissionDenied; 9];
    assert_eq!(blobs(channel(&group, &stranger), "default", &log).await, denied);
    let closed = SetEligibilityRequest {
        name: "node-1".into(),
        eligibility: "cordoned".into(),
        reason: String::new(),
        patience_ms: None,
    };
    group.fleet(&group.admin).set_eligibility(closed).await.expect("cordoned");
    let mut strangers = open(&stranger, "node-2").await;
    begin(&group, &mut strangers, "other").await;
    assert_eq!(blobs(channel(&group, &stranger), "default", &log).await, denied);

    // It can neither read nor write the other node's log.
    let refused = group.agent(&stranger).seal(seal("default", &log)).await.expect_err("not its");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    wait_for_async("a note of it", DEADLINE, async || {
        let (user, call) = ("node node-2".to_owned(), "Agent/Seal".to_owned());
        let asked = AuditRequest { user, call, result: "refused".into(), ..Default::default() };
        group.noted(asked).await.pop().ok_or_else(|| "nothing".to_owned())
    })
    .await;
    let logs = LogsRequest { target: "one-1".into(), ..LogsRequest::default() };
    let refused = RunsClient::new(channel(&group, &stranger)).logs(logs).await;
    assert_eq!(refused.expect_err("a user's call").code(), Code::Unauthenticated);
    // It cannot report the end of the other node's worker. Its own report follows, which shows that
    // this one was processed.
    let result = WorkerResult { succeeded: true, ..WorkerResult::default() };
    let ended =
        |project| WorkerReport { result: Some(result.clone()), ..of(project, Phase::Released) };
    strangers.report(ended("default")).await;

    // It can access its own project.
    let own = RemoteStore::new(channel(&group, &stranger), "other".parse().expect("a name"));
    let written = own.put_blob(segment()).await.expect("stored");
    assert_eq!(&own.get_blob(&written).await.expect("read")[..], &segment()[..]);
    group.agent(&stranger).seal(seal("other", &written)).await.expect("sealed");
    strangers.report(ended("other")).await;
    strangers.desired(|set| set.workers.is_empty()).await;

    // None of the denied requests had any effect.
    assert_eq!(group.run_state("one-1").await, "running");
    let planted = Digest::of(b"planted");
    assert_eq!(remote.find_missing(&[planted, log]).await.expect("an answer"), [planted]);
    let again = group.agent(&owner).seal(seal("default", &log)).await.expect("as before");
    assert_eq!(again.into_inner().sealed_to, LOG.len() as u64);
    group.stop().await;
}
