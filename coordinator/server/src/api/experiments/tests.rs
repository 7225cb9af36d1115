//! Tests searches and comparisons on a coordinator with live, cached and archived runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::segment::{SegmentManifest, SegmentRecord, SegmentRef, SegmentWriter};
use runyard_history::read_model_updater;
use runyard_proto::agent::{CurvesViewed, Hello, to_agent};
use runyard_proto::v1::runs_server::Runs as _;
use runyard_proto::v1::{ComparedRun, MetricsRequest};
use runyard_replication::ArchiveRecord;
use runyard_state::entity::{Run, TaskResult};
use runyard_state::{Command, Resolution, ResolveTasks, SealChannel, SealSegment};
use runyard_test_state::{StateFixture, task};
use runyard_tracking::{LoggedMetric, MetricPoint, NewRun, RunBatch, StageOrigin};
use runyard_types::{AttemptKey, Digest, Outcome, ProjectName, TimestampMs, WorkerKey};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::api::runs::RunsService;
use crate::testing::TestServer;

const PIPELINE: &str = "version: 3\nname: t\nstages: { train: { run: x } }\n";
const POINTS: i64 = 10_000;

fn result(loss: f64) -> TaskResult {
    TaskResult { metrics: [("loss".to_owned(), loss)].into(), ..TaskResult::default() }
}

/// Runs `run` with a constant loss, but for a spike at step 4,321.
fn train(env: &mut StateFixture, store: &BlobStore, run: &str, loss: f64) {
    let upload = train_without_upload(env, store, run, loss);
    env.ok(upload);
}

/// Like [`train`], but returns the command that records the series instead of applying it.
fn train_without_upload(
    env: &mut StateFixture,
    store: &BlobStore,
    run: &str,
    loss: f64,
) -> Command {
    env.submit(PIPELINE);
    let (key, content_key) = (format!("{run}/train"), Some(Digest::of(run.as_bytes())));
    let (inputs, reason) = (Vec::new(), String::new());
    let queue = Resolution::Queue { content_key, inputs, env: BTreeMap::new(), reason };
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task(&key), queue)] }));
    let attempt = env.place(&key, &["n1"]);

    let line = |step| {
        format!("{{\"step\":{step},\"loss\":{}}}\n", if step == 4_321 { 99.0 } else { loss })
    };
    let text = (0..POINTS).map(line).collect::<String>() + "{\"runyard/gpu0/utilization\":1}\n";
    let mut writer = SegmentWriter::new(0).expect("a writer");
    let record =
        SegmentRecord { offset: 0, at_ms: 7, stderr: false, data: text.into(), dropped_bytes: 0 };
    writer.push(&record).expect("a record");
    let (project, to, lines) = (&attempt.task.project, writer.end(), writer.lines());
    let digest = store.put_blob(project, writer.finish().expect("a segment")).expect("stored");
    let segments = vec![SegmentRef { from: 0, to, digest, lines, last_at_ms: 7 }];
    let manifest = SegmentManifest { segments, last: true, before: None };
    let manifest = Some(store.put_blob(project, manifest.encode()).expect("stored"));
    let (worker, channel) = (WorkerKey { attempt: attempt.clone(), rank: 0 }, SealChannel::Metrics);
    let node = "n1".parse().expect("a name");
    let seal = SealSegment { node, worker, channel, from: 0, to, manifest, complete: true };
    env.finish(attempt, Outcome::Succeeded, 0, result(loss));
    Command::Seal(seal)
}

fn restore(env: &mut StateFixture, run: &str, producer: &str) {
    env.submit(PIPELINE);
    let restore = Resolution::Restore {
        content_key: Digest::of(producer.as_bytes()),
        inputs: Vec::new(),
        result: result(0.5),
        reason: format!("no dependency has changed since {producer}/train.1"),
    };
    let items = vec![(task(&format!("{run}/train")), restore)];
    env.ok(Command::ResolveTasks(ResolveTasks { items }));
}

/// Starts a coordinator on which t-1 is archived, t-2 is live, t-3 is cached from t-1, t-4 is cached
/// from a run that is gone, and the series of t-5 have expired.
async fn server(stop: &CancellationToken) -> TestServer {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    train(&mut env, &store, "t-1", 0.5);
    train(&mut env, &store, "t-2", 0.25);
    restore(&mut env, "t-3", "t-1");
    restore(&mut env, "t-4", "t-99");
    train(&mut env, &store, "t-5", 0.75);
    drop(store);
    let (key, run) = env.state.runs.last().expect("a run");
    let expired = Run { logs_expired_until: Some(TimestampMs(u64::MAX)), ..Run::clone(run) };
    env.state.runs.insert_mut(key.clone(), Arc::new(expired));

    let (_, first) = env.state.runs.first().expect("a run");
    let (name, mut parts) = (first.name.clone(), vec![ArchiveRecord::Run(Arc::clone(first))]);
    parts.extend(env.state.tasks_of(first).map(|task| ArchiveRecord::Task(Arc::clone(task))));
    let server = TestServer::start_with_state(env.state, dir).await;
    server.peer.archive(&[name], parts, 7).await;
    let (history, source) = (server.ctx.history_context(), server.ctx.identity.id_and_generation());
    let follow = read_model_updater::keep_updated(history, source, stop.clone());
    drop(runyard_transport::task::spawn("read-model", follow));
    server
}

async fn compare(server: &TestServer, request: CompareRunsRequest) -> Vec<ComparedRun> {
    compare::compare(&server.ctx, request).await.expect("compared").items
}

fn targets(names: &[&str]) -> CompareRunsRequest {
    CompareRunsRequest {
        targets: names.iter().map(|it| (*it).into()).collect(),
        ..Default::default()
    }
}

async fn found(server: &TestServer, filter: &str, mlflow: bool) -> Result<Vec<String>, Status> {
    let order_by = vec!["metrics.loss".into()];
    let request =
        SearchRunsRequest { filter: filter.into(), order_by, mlflow, ..Default::default() };
    let page = search::search(&server.ctx, request).await?;
    Ok(page.items.into_iter().map(|item| item.target).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_a_running_curve_asks_its_agent_for_new_points() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(PIPELINE);
    env.queue("t-1/train", Vec::new());
    env.place("t-1/train", &["n1"]);
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with_state(env.state, dir).await;
    server.ctx.replicated.linearizable_view().await.expect("it leads");
    let (sender, mut messages) = tokio::sync::mpsc::channel(8);
    server.ctx.soft_state.open_session(&"n1".parse().expect("a name"), sender, &Hello::default());

    compare(&server, CompareRunsRequest { summary_only: true, ..targets(&["t-1"]) }).await;
    messages.try_recv().expect_err("a summary has no points");

    compare(&server, targets(&["t-1"])).await;
    let viewed = CurvesViewed { project: "default".into(), workers: vec!["t-1/train.1:0".into()] };
    let asked = messages.try_recv().expect("a message");
    assert_eq!(asked.message, Some(to_agent::Message::CurvesViewed(viewed)));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_target_fails_a_comparison_unless_it_may_be_skipped() {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.drop_guard_ref();
    let server = server(&stop).await;
    let request = targets(&["other-99", "t-2"]);
    compare::compare(&server.ctx, request.clone()).await.expect_err("other-99 does not exist");

    let items = compare(&server, CompareRunsRequest { skip_unknown: true, ..request }).await;
    assert!(items[0].unknown().contains("other-99"), "{:?}", items[0]);
    assert_eq!((items[1].unknown.is_some(), items[1].curves.len()), (false, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_and_cached_runs_have_curves_and_the_others_a_note_and_last_values() {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.drop_guard_ref();
    let server = server(&stop).await;
    let items = compare(&server, targets(&["t-1", "t-2/train.1", "t-3", "t-4", "t-5"])).await;
    for item in &items[..3] {
        let [loss] = &item.curves[..] else { panic!("{item:?}") };
        assert_eq!((loss.key.as_str(), loss.count), ("loss", POINTS as u64));
        assert!(loss.steps.len() <= 500 && loss.steps.contains(&4_321), "{loss:?}");
        assert_eq!((loss.lower_is_better, item.notes.len()), (Some(true), 0));
        assert_eq!(item.gpu_curves[0].name, "gpu0/utilization");
    }
    for (item, (note, last)) in items[3..].iter().zip([("t-99/train.1", 0.5), ("expired", 0.75)]) {
        assert!(item.notes[0].contains(note), "{item:?}");
        assert_eq!((item.curves[0].count, item.curves[0].steps.len()), (0, 0));
        assert_eq!(item.summary.as_ref().expect("a summary").metrics["loss"], last);
    }

    let zoom = CompareRunsRequest { from_step: Some(100), to_step: Some(199), ..targets(&["t-3"]) };
    assert_eq!(compare(&server, zoom).await[0].curves[0].steps, Vec::from_iter(100..200));
    let whole = CompareRunsRequest { whole: true, ..targets(&["t-3"]) };
    assert_eq!(compare(&server, whole).await[0].curves[0].steps, Vec::from_iter(0..POINTS));
    let many = compare::compare(&server.ctx, targets(&["t-1"; 101])).await.expect_err("too many");
    assert_eq!(many.code(), tonic::Code::InvalidArgument);

    let runs = RunsService::new(server.ctx.clone());
    let all = POINTS as usize;
    for (points_max, expected) in [(0, all..=all), (u32::MAX, all..=all), (10, 3..=10)] {
        let request = MetricsRequest { target: "t-3".into(), points_max, ..Default::default() };
        let answer = runs.metrics(server.request(request)).await.expect("metrics").into_inner();
        let [loss] = &answer.series[..] else { panic!("{:?}", answer.series.len()) };
        assert!(expected.contains(&loss.points.len()), "{}", loss.points.len());
        assert!(loss.points.iter().any(|point| point.value == 99.0), "the spike is kept");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_task_waits_for_its_producers_upload_or_says_that_it_is_missing() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    train_without_upload(&mut env, &store, "t-1", 0.5);
    restore(&mut env, "t-2", "t-1");
    env.state.clock.wall = TimestampMs(runyard_support::wall_ms());
    let upload = train_without_upload(&mut env, &store, "t-3", 0.5);
    restore(&mut env, "t-4", "t-3");
    drop(store);

    let server = TestServer::start_with_state(env.state, dir).await;
    let runs = RunsService::new(server.ctx.clone());
    let metrics = async |target: &str| {
        let request = MetricsRequest { target: target.into(), ..Default::default() };
        runs.metrics(server.request(request)).await.expect("metrics").into_inner()
    };

    let note = "the series of t-1/train lack their last points, which its node has not uploaded";
    // These requests start last. When they are answered, the others have had time to answer too early.
    let late_upload = async {
        assert_eq!(metrics("t-2").await.notes, [note]);
        for item in compare(&server, targets(&["t-1", "t-2"])).await {
            assert_eq!(item.notes, [note]);
        }
        server.propose(upload).await;
    };
    let (response, items, ()) = tokio::join!(biased; metrics("t-4"), compare(&server, targets(&["t-3", "t-4"])), late_upload);
    assert_eq!((response.series[0].points.len(), response.notes.len()), (POINTS as usize, 0));
    for item in items {
        assert_eq!((item.curves[0].count, item.notes.len()), (POINTS as u64, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_covers_archived_runs_and_what_was_logged_through_mlflow() {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.drop_guard_ref();
    let server = server(&stop).await;
    let view = server.ctx.replicated.linearizable_view().await.expect("it leads");
    let run_uid = view.state.runs.first().expect("a run").1.uid;
    let attempt = AttemptKey { task: task("t-1/train"), number: 1 };
    let data = server.ctx.tracking.project(&ProjectName::default_project());
    let data = data.written_by(Some(StageOrigin { attempt, run_uid }));
    // A parent outside the task does not hide the run's parameters.
    let tags = vec![("mlflow.parentRunId".to_owned(), "0".repeat(32))];
    let new = NewRun { tags, ..NewRun::default() };
    let id = data.create_run(new).await.expect("created").id.clone();
    let point = |timestamp_ms, value| LoggedMetric {
        key: "loss".into(),
        point: MetricPoint { step: 0, timestamp_ms, value },
        ..LoggedMetric::default()
    };
    let (metrics, params) =
        (vec![point(1, 2.0), point(2, 1.0)], vec![("lr".into(), "1e-3".into())]);
    data.log_batch(&id, RunBatch { metrics, params, tags: Vec::new() }).await.expect("logged");

    // A comparison waits until the archived run is indexed.
    let items = compare(&server, targets(&["t-3", &id])).await;
    assert_eq!(items[0].summary.as_ref().expect("a summary").params["lr"], "1e-3");
    assert_eq!(items[0].mlflow_runs[0].target, id);
    let loss = &items[1].curves[0];
    assert_eq!((&loss.steps[..], &loss.values[..]), (&[0, 1][..], &[2.0, 1.0][..]));

    assert_eq!(
        found(&server, "", false).await.expect("valid"),
        ["t-2", "t-4", "t-3", "t-1", "t-5"]
    );
    assert_eq!(found(&server, "params.lr < 0.01", false).await.expect("valid"), ["t-3", "t-1"]);
    assert_eq!(found(&server, "task = t-1/train", true).await.expect("valid"), [id]);
    let typo = found(&server, "metrics.los < 1", false).await.expect_err("no run has it");
    assert_eq!(typo.code(), tonic::Code::InvalidArgument);
    assert!(typo.message().contains("did you mean `metrics.loss`"), "{typo}");
}
