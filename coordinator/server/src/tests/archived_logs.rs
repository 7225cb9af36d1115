//! Tests that the logs service reads sealed logs, also those of an archived replica.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use runyard_blobs::BlobStore;
use runyard_blobs::segment::{SegmentManifest, SegmentRecord, SegmentRef, SegmentWriter};
use runyard_history::archive::write::append;
use runyard_leader::retention::{RetentionPolicy, next_archive_batch};
use runyard_proto::v1::LogsRequest;
use runyard_proto::v1::runs_server::Runs as _;
use runyard_state::{
    Command, RemoveDeployment, RevisionStep, STATE_VERSION, SealChannel, SealSegment,
};
use runyard_test_state::StateFixture;
use runyard_types::{AttemptKey, Outcome, ProjectName, WorkerKey};

use crate::api::runs::RunsService;
use crate::testing::TestServer;

const RETENTION: RetentionPolicy =
    RetentionPolicy { tasks: 4_000, tasks_batch: 1_000, events_batch: 10_000 };

/// Seals `text` as a worker's complete log.
fn seal(env: &mut StateFixture, store: &BlobStore, attempt: &AttemptKey, text: &'static str) {
    let mut writer = SegmentWriter::new(0).expect("a writer");
    let data = text.as_bytes().into();
    let record = SegmentRecord { offset: 0, at_ms: 7, stderr: false, data, dropped_bytes: 0 };
    writer.push(&record).expect("a record");
    let (to, lines) = (writer.end(), writer.lines());
    let project = &attempt.task.project;
    let digest = store.put_blob(project, writer.finish().expect("a segment")).expect("written");
    let mut manifest = SegmentManifest::default();
    let segment = SegmentRef { from: 0, to, digest, lines, last_at_ms: 7 };
    manifest.push(segment, true).expect("it follows");
    env.ok(Command::Seal(SealSegment {
        node: "n1".parse().expect("a name"),
        worker: WorkerKey { attempt: attempt.clone(), rank: 0 },
        channel: SealChannel::Log,
        from: 0,
        to,
        manifest: Some(store.put_blob(project, manifest.encode()).expect("written")),
        complete: true,
    }));
}

#[tokio::test]
async fn logs_of_archived_replica_attempts_remain_readable() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.model();
    env.deploy(0, None);
    env.advance(1, RevisionStep::Serving);
    let mut last = env.place("digits@1/replica[0]", &["n1"]);
    seal(&mut env, &store, &last, "first\n");
    for _ in 0..1_000 {
        env.finish(last, Outcome::Succeeded, 0, Default::default());
        env.pass(100_000);
        last = env.place("digits@1/replica[0]", &["n1"]);
    }
    seal(&mut env, &store, &last, "last\n");
    env.ok(Command::RemoveDeployment(RemoveDeployment {
        project: ProjectName::default_project(),
        deployment: "digits".parse().expect("a name"),
        principal: "ada".to_owned(),
    }));
    env.finish(last, Outcome::Succeeded, 0, Default::default());
    let leaving = next_archive_batch(&env.state, &BTreeSet::new(), RETENTION).expect("it is over");
    let written = append(&store, &leaving.project, &leaving.archive, leaving.records(), 7);
    env.ok(Command::ArchiveRuns(leaving.command(written.expect("it is written"))));
    assert!(env.state.tasks.is_empty(), "the whole replica has left");

    drop(store);
    let stage = TestServer::start_with_state(env.state, dir).await;
    let runs = RunsService::new(stage.ctx.clone());
    for (target, wanted) in [
        ("digits@1", "last\n"),
        ("digits@1/replica[0]", "last\n"),
        ("digits@1/replica[0].1", "first\n"),
        ("digits@1/replica[0].2", ""),
    ] {
        let request = LogsRequest { target: target.to_owned(), ..LogsRequest::default() };
        let answer = runs.logs(stage.request(request)).await.expect(target).into_inner();
        let records: Vec<_> = answer.collect().await;
        let data = records.into_iter().flat_map(|record| record.expect("read").data);
        assert_eq!(String::from_utf8_lossy(&data.collect::<Vec<u8>>()), wanted, "{target}");
    }
}

#[tokio::test]
async fn short_and_long_logs_arrive_in_start_order() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let stages: String = (10..50).map(|number| format!("  s{number}: {{ run: x }}\n")).collect();
    env.submit(&format!("version: 3\nname: p\nstages:\n{stages}"));
    let mut wanted = String::new();
    for number in 10..50 {
        let task = format!("p-1/s{number}");
        env.pass(1);
        env.queue(&task, Vec::new());
        let attempt = env.place(&task, &["n1"]);
        let text = format!("{number}\n").repeat(if number == 30 { 22_000 } else { 1 });
        wanted.push_str(&format!("{text}end of {task}.1:0\n"));
        seal(&mut env, &store, &attempt, text.leak());
        env.finish(attempt, Outcome::Succeeded, 0, Default::default());
    }

    drop(store);
    let stage = TestServer::start_with_state(env.state, dir).await;
    let runs = RunsService::new(stage.ctx.clone());
    let request = LogsRequest { target: "p-1".to_owned(), ..LogsRequest::default() };
    let mut records = runs.logs(stage.request(request)).await.expect("a run").into_inner();
    let mut printed = String::new();
    while let Some(record) = records.next().await {
        let record = record.expect("read");
        printed.push_str(&String::from_utf8_lossy(&record.data));
        if record.end {
            printed.push_str(&format!("end of {}\n", record.worker));
        }
    }
    assert_eq!(printed, wanted);
}
