//! Tests that metrics from a superseded attempt are ignored.

use runyard_blobs::RemoteStore;
use runyard_blobs::segment::{SegmentRecord, SegmentWriter};
use runyard_proto::agent::{Channel, Phase, Result as WorkerResult, SealRequest, WorkerReport};
use runyard_proto::v1::{MetricsRequest, SubmitRequest};
use runyard_transport::{AgentIdentity, ClusterTarget};
use runyard_types::ProjectName;

use crate::common::{Group, Session, hello, report};

const PIPELINE: &str = "version: 3\nname: one\nstages:\n  a: { run: sleep 60, cache: false }\n";

/// Seals one line of a worker's metrics at offset `from`, and returns the next offset.
async fn measure(
    group: &Group,
    identity: &AgentIdentity,
    worker: &str,
    from: u64,
    line: &str,
) -> u64 {
    let mut writer = SegmentWriter::new(from).expect("a segment");
    let data = line.as_bytes().to_vec().into();
    let record = SegmentRecord { offset: from, at_ms: 1, stderr: false, data, dropped_bytes: 0 };
    writer.push(&record).expect("it follows");
    let channel =
        ClusterTarget::for_agent(&group.addresses(), identity).expect("a target").lazy_channel();
    let remote = RemoteStore::new(channel, ProjectName::default_project());
    let segment = remote.put_blob(writer.finish().expect("a segment")).await.expect("stored");
    let to = from + line.len() as u64;
    let request = SealRequest {
        project: "default".into(),
        worker: worker.into(),
        channel: Channel::Metrics as i32,
        from,
        to,
        segment: segment.as_bytes().to_vec().into(),
        lines: 1,
        ..SealRequest::default()
    };
    group.agent(identity).seal(request).await.expect("its node may seal it however old it is");
    to
}

async fn losses(group: &Group) -> Vec<(i64, f64)> {
    let request = MetricsRequest { target: "one-1".into(), ..MetricsRequest::default() };
    let answer = group.runs(&group.admin).metrics(request).await.expect("metrics").into_inner();
    assert!(answer.series.iter().all(|series| series.name == "loss"), "{answer:?}");
    let points = answer.series.iter().flat_map(|series| &series.points);
    points.map(|point| (point.step, point.value)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a16_task_metrics_exclude_superseded_attempts() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let greeting = hello("node-1", 1, 1);
    let mut session = Session::open(group.agent(&identity), greeting).await.expect("open");
    let submission = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: PIPELINE.into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(submission).await.expect("submitted");
    let (old, new) = ("one-1/a.1:0", "one-1/a.2:0");
    session.desired(|set| set.workers.iter().any(|worker| worker.key == old)).await;
    session.report(report(old, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;
    let end = measure(&group, &identity, old, 0, "{\"step\":1,\"loss\":9}\n").await;
    assert_eq!(losses(&group).await, [(1, 9.0)]);

    let reason = "its device is gone".into();
    let broken = WorkerResult { succeeded: false, cause: "error".into(), reason };
    session.report(WorkerReport { result: Some(broken), ..report(old, Phase::Released) }).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.key == new)).await;
    assert_eq!(losses(&group).await, [], "the next one has measured nothing yet");
    measure(&group, &identity, new, 0, "{\"step\":1,\"loss\":0.5}\n").await;
    measure(&group, &identity, old, end, "{\"step\":2,\"loss\":8}\n").await;
    assert_eq!(losses(&group).await, [(1, 0.5)]);
    group.stop().await;
}
