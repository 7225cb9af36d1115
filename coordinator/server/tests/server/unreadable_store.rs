//! F41: a transient read error in the store is not treated as missing data, and causes only a
//! delay.

use std::path::Path;

use runyard_blobs::{RelPath, RemoteStore, Uploader};
use runyard_proto::agent::{Exit, Phase, Result as WorkerResult, WorkerReport};
use runyard_proto::v1::{Output, SubmitRequest};
use runyard_testkit::wait_for_async;
use runyard_transport::ClusterTarget;
use runyard_types::ProjectName;
use tonic::Code;

use crate::common::{DEADLINE, Group, Session, hello, report};

const KEY: &str = "one-1/a.1:0";

fn submission(code_root: &str) -> SubmitRequest {
    SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a:\n    run: echo a\n    cache: false\n    outputs:\n      out: out\n"
            .into(),
        code_root: code_root.into(),
        ..SubmitRequest::default()
    }
}

/// Replaces every file in `dir` with a symlink loop. Opening one then fails without implying that
/// the file is missing or corrupt.
fn hide(dir: &Path) {
    let names: Vec<_> = std::fs::read_dir(dir).expect("lists").map(|e| e.expect("lists")).collect();
    for file in names {
        let path = file.path();
        std::fs::rename(&path, path.with_extension("hidden")).expect("renames");
        std::os::unix::fs::symlink(&path, &path).expect("links");
    }
}

fn show(dir: &Path) {
    for file in std::fs::read_dir(dir).expect("lists").map(|e| e.expect("lists").path()) {
        if file.extension().is_some_and(|extension| extension == "hidden") {
            let path = file.with_extension("journal");
            std::fs::remove_file(&path).expect("removes");
            std::fs::rename(&file, &path).expect("renames");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn f41_transient_disk_failure_loses_no_result_or_upload() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    group.runs(&group.admin).submit(submission("")).await.expect("submitted");
    session.desired(|set| set.workers.iter().any(|worker| worker.key == KEY)).await;
    session.report(report(KEY, Phase::Running)).await;
    session.desired(|set| set.workers.iter().any(|worker| worker.started)).await;
    let files = tempfile::tempdir().expect("a folder");
    std::fs::write(files.path().join("f"), "the result").expect("writes");
    let channel =
        ClusterTarget::for_agent(&group.addresses(), &identity).expect("a target").lazy_channel();
    let uploader = Uploader::new(RemoteStore::new(channel, ProjectName::default_project()));
    let tree = uploader.publish_dir(files.path(), &RelPath::default()).await.expect("published");
    let packs = group.dir().join("blobs/projects/default/packs");
    hide(&packs);
    let output = Output {
        name: "out".into(),
        root: tree.root.to_string(),
        bytes: tree.bytes,
        files: tree.files,
        ..Output::default()
    };
    let result = WorkerResult { succeeded: true, ..WorkerResult::default() };
    session
        .report(WorkerReport {
            exit: Some(Exit { code: Some(0), ..Exit::default() }),
            result: Some(result),
            outputs: vec![output],
            ..report(KEY, Phase::Released)
        })
        .await;
    // Submitting the same tree as code must ask for a retry, not for another upload.
    let refused = group.runs(&group.admin).submit(submission(&tree.root.to_string())).await;
    let refused = refused.expect_err("the store cannot say");
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    // The liveness controller retries the report in each pass, also while it waits for this node.
    let other = group.agent(&group.join("node-2").await);
    drop(Session::open(other, hello("node-2", 1, 1)).await.expect("open"));
    wait_for_async("node-2 to be unreachable", DEADLINE, async || {
        match group.node("node-2").await.liveness {
            liveness if liveness == "ready" => Err(liveness),
            _ => Ok(()),
        }
    })
    .await;
    assert_eq!(group.run_state("one-1").await, "running");
    show(&packs);
    wait_for_async("the end of the run", DEADLINE, async || match group.run_state("one-1").await {
        state if state == "succeeded" => Ok(()),
        other => Err(other),
    })
    .await;
    group.runs(&group.admin).submit(submission(&tree.root.to_string())).await.expect("submitted");
    group.stop().await;
}
