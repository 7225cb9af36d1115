//! Tests of a real agent with real shims against a scripted coordinator.

mod inputs;
mod logs;
mod survival;
mod transfers;
mod uses;

use std::time::{Duration, Instant};

use crate::common::Group;
use runyard_daemon::{AgentConfig, AgentError};
use runyard_proto::agent::{Channel, Input, OutputSpec, Phase, WorkerReport, WorkerSpec};
use runyard_testkit::scaled_timeout;
use tokio_util::sync::CancellationToken;

fn output(name: &str, path: &str) -> OutputSpec {
    OutputSpec {
        name: name.into(),
        path: path.into(),
        kind: "model".into(),
        ..OutputSpec::default()
    }
}

fn spec(worker: &mut runyard_proto::agent::DesiredWorker) -> &mut WorkerSpec {
    worker.spec.as_mut().expect("it has one")
}

/// Counts the worker directories in `root`, ignoring pooled ones, whose names start with a dot.
fn folders(root: &std::path::Path) -> usize {
    let names = std::fs::read_dir(root).expect("there").map(|one| one.expect("one").file_name());
    names.filter(|name| !name.to_string_lossy().starts_with('.')).count()
}

fn reason(report: &WorkerReport) -> (String, String) {
    let result = report.result.clone().expect("a result");
    (result.cause, result.reason)
}

/// Runs an agent in this process, retrying while its state directory is locked. A child that
/// another test has just forked shares the previous agent's lock until it execs.
async fn run_when_free(config: AgentConfig, stop: CancellationToken) -> Result<(), AgentError> {
    let end = Instant::now() + scaled_timeout(crate::common::LONG);
    loop {
        match runyard_daemon::run(config.clone(), stop.clone()).await {
            Err(AgentError::StateDirLocked(_)) if Instant::now() < end => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            done => return done,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_workers_run_and_report_outputs_metrics_and_logs() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let mut first = group.worker(
        "train",
        "mkdir -p out/deep; echo weights >out/w; echo more >out/deep/x; \
         echo '{\"loss\": 2}' >>$RUNYARD_METRICS; echo '{\"loss\": 0.5, \"bad\": NaN}' >>$RUNYARD_METRICS; \
         echo best=7 >>$RUNYARD_OUTPUT; echo '# fine' >$RUNYARD_SUMMARY; \
         echo id,correct >$RUNYARD_RESULTS/rows.csv; echo hello; echo world >&2",
    );
    spec(&mut first).outputs = vec![output("model", "out/")];
    spec(&mut first).collect_results = true;
    let second = group.worker("eval", "echo no; exit 3");
    group.heard.want(|set| set.workers = vec![first.clone(), second.clone()]).await;
    let done = group.released(&first.key).await;
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
    let model = done.outputs.iter().find(|one| one.name == "model").expect("published");
    assert_eq!((model.files, model.bytes), (2, 13));
    let files = group.files(&model.root);
    assert_eq!(files[1], ("w".into(), b"weights\n".to_vec()));
    let results = done.outputs.iter().find(|one| one.name == "results").expect("published");
    assert_eq!(group.files(&results.root)[0].0, "rows.csv");
    assert_eq!(done.metrics["loss"], 0.5);
    assert!(done.metrics["bad"].is_nan());
    assert_eq!((done.values["best"].as_str(), done.summary.as_str()), ("7", "# fine\n"));
    assert_eq!(done.exit.as_ref().expect("an exit").code, Some(0));
    let log = group.sealed(&first.key, Channel::Log).await;
    assert_eq!(log.len() as u64, done.log_end);
    let mut lines: Vec<&[u8]> = log.split(|b| *b == b'\n').collect();
    lines.sort_unstable();
    assert_eq!(lines, [&b""[..], b"hello", b"world"]);
    let series = group.sealed(&first.key, Channel::Metrics).await;
    assert_eq!(series.len() as u64, done.metrics_end);
    let failed = group.released(&second.key).await;
    assert_eq!(reason(&failed), ("failure".into(), "exit status 3".into()));
    assert_eq!(group.sealed(&second.key, Channel::Log).await, b"no\n");
    // Once the desired set no longer lists them, both are removed from disk.
    group.heard.want(|set| set.workers.clear()).await;
    let left = || folders(&group.state_dir("a").join("spaces"));
    group.wait("the folders to go", |_| (left() == 0).then_some(())).await;
    let phases = group.heard.phases(&first.key);
    assert!(phases.is_sorted(), "{phases:?}");
    assert!(group.heard.beats() > 0, "no heartbeat came");
    let knows = |ahead_ms: i64| (ahead_ms > 3_500_000).then_some(());
    group.wait("the difference of the clocks", |heard| knows(heard.clock_ahead_ms())).await;
    let devices =
        group.wait("devices", |heard| Some(heard.devices()).filter(|d| d.len() == 2)).await;
    assert!(devices.iter().all(|one| one.health == "ok" && one.last.is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_workers_report_the_reason() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let mut missing = group.worker("missing", "true");
    spec(&mut missing).outputs = vec![output("model", "out/")];
    let mut link = group.worker("link", "mkdir out; ln -s /etc/passwd out/x");
    spec(&mut link).outputs = vec![output("model", "out")];
    let mut pipe = group.worker("pipe", "mkdir out; mkfifo out/f");
    spec(&mut pipe).outputs = vec![output("model", "out")];
    let mut outside = group.worker("outside", "true");
    spec(&mut outside).outputs = vec![output("model", "../x")];
    let mut rows = group.worker("rows", "true");
    spec(&mut rows).results = vec!["rows-*.csv".into()];
    spec(&mut rows).collect_results = true;
    let mut slow = group.worker("slow", "sleep 60");
    spec(&mut slow).timeout_ms = 300;
    let mut command = group.worker("command", "");
    spec(&mut command).argv = vec!["/no/such/program".into()];
    let values = group.worker("values", "echo nonsense >$RUNYARD_OUTPUT");
    let mut mount = group.worker("mount", "true");
    spec(&mut mount).inputs =
        vec![Input { name: "nas".into(), mount: "/etc/ssl".into(), ..Input::default() }];
    let cases = [
        (missing, "failure", "output `model` is missing: `out` does not exist"),
        (link, "failure", "out/x"),
        (pipe, "failure", "out/f"),
        (outside, "failure", "output `model`: `path`"),
        (rows, "failure", "`rows-*.csv`"),
        (slow, "failure", "timed out after 300ms"),
        (command, "failure", "/no/such/program"),
        (values, "failure", "line 1 of $RUNYARD_OUTPUT"),
        (mount, "error", "--mount /etc"),
    ];
    group.heard.want(|set| set.workers = cases.iter().map(|one| one.0.clone()).collect()).await;
    for (worker, cause, words) in &cases {
        let done = group.released(&worker.key).await;
        let (found, text) = reason(&done);
        assert_eq!(found, *cause, "{text}");
        assert!(text.contains(words), "{}: {text}", worker.key);
        assert!(done.outputs.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_join_failure_explains_the_reason() {
    let group = Group::start().await;
    let node: runyard_types::NodeName = "a".parse().expect("a name");
    let config = AgentConfig::new(group.state_dir("a"), vec![group.address.clone()], node.clone());
    let run = |config: AgentConfig| run_when_free(config, CancellationToken::new());
    let error = run(config.clone()).await.expect_err("no token");
    assert!(error.to_string().contains("runyard token create agent"), "{error}");
    let mut wrong = group.token.clone();
    wrong.secret = runyard_transport::token::JoinToken::generate(group.token.pin).secret;
    let error =
        run(AgentConfig { join_token: Some(wrong), ..config.clone() }).await.expect_err("refused");
    assert!(error.to_string().contains("unknown or used"), "{error}");
    let other = Group::start().await;
    let error = run(AgentConfig { join_token: Some(other.token.clone()), ..config })
        .await
        .expect_err("pin");
    assert!(matches!(error, AgentError::Dial(_)), "{error}");
    assert!(!group.state_dir("a").join("identity.pem").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trivial_worker_starts_at_once_and_touches_no_store() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    group.wait("a hello", |heard| heard.hellos().first().cloned()).await;
    let mut started = Vec::new();
    let mut ended = Vec::new();
    for n in 0..40 {
        let worker = group.worker(&format!("t[{n}]"), "/bin/true");
        let before = Instant::now();
        group.heard.want(|set| set.workers = vec![worker.clone()]).await;
        group.phase(&worker.key, Phase::Running).await;
        started.push(before.elapsed());
        let done = group.released(&worker.key).await;
        ended.push(before.elapsed());
        assert!(done.result.expect("a result").succeeded);
        assert!(group.heard.sealed(&worker.key, Channel::Log).is_none(), "an empty log was sealed");
    }
    started.sort_unstable();
    ended.sort_unstable();
    eprintln!("desired → running p50 {:?} max {:?}", started[20], started[39]);
    eprintln!("desired → released p50 {:?} max {:?}", ended[20], ended[39]);
    assert_eq!(group.store.chunk_count(&crate::common::project()), 0);
    // A spurious delay would affect every start, including the fastest. A busy machine does not
    // delay them all.
    assert!(
        started[0] < scaled_timeout(Duration::from_millis(150)),
        "something waits where nothing should"
    );
}
