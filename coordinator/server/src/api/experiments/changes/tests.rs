//! Tests the comparison of code and inputs on a coordinator with live and archived runs.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::files::{ScanLimits, scan_checkout};
use runyard_history::read_model_updater;
use runyard_proto::v1::CompareRunsRequest;
use runyard_replication::ArchiveRecord;
use runyard_state::entity::ResolvedInput;
use runyard_test_state::StateFixture;
use runyard_types::ProjectName;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::api::experiments::compare::compare;
use crate::testing::TestServer;

const PIPELINE: &str = "version: 3\nname: t\nstages:\n  train:\n    run: x\n    \
                        inputs: { rows: 'file:rows.csv', nas: 'mount:/nas' }\n";

fn store_code(store: &BlobStore, files: &[(&str, &str)]) -> Digest {
    let dir = tempfile::tempdir().expect("a folder");
    for (path, text) in files {
        fs_err::write(dir.path().join(path), text).expect("written");
    }
    let listing = scan_checkout(dir.path(), ScanLimits::default()).expect("listed");
    store.import(&ProjectName::default_project(), &listing).expect("stored")
}

/// Submits a run with this code, whose `file:` input has the content `rows`.
fn submit(env: &mut StateFixture, code_root: Digest, rows: &str) {
    env.submit_with(PIPELINE, |run| {
        run.code_root = Some(code_root);
        run.files.insert("rows.csv".into(), Digest::of(rows.as_bytes()));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_are_compared_with_the_first_also_if_it_is_archived_or_their_code_is_gone() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
    let old = store_code(&store, &[("a.py", "x\ny\n"), ("gone.py", "g\n"), ("same.py", "s")]);
    let large = "z\n".repeat(600_000);
    let new = [("a.py", "x\nz\n"), ("bin", "\0"), ("large", &large), ("same.py", "s")];
    let new = store_code(&store, &new);
    drop(store);

    let mut env = StateFixture::new();
    env.node("n1", &["/nas"]);
    submit(&mut env, old, "1");
    env.work("t-1/train", "n1", "out");
    submit(&mut env, new, "2");
    submit(&mut env, old, "1");
    submit(&mut env, Digest::of(b"collected"), "1");
    let source = ResolvedSource::Mount {
        listing: None,
        path: "/nas".into(),
        digest: false,
        fingerprint: None,
    };
    let unverified_mount = ResolvedInput {
        name: "nas".into(),
        declared_source: "mount:/nas".into(),
        source,
        workspace_path: None,
        matrix_dir: None,
        warning: None,
        arch: None,
    };
    env.queue("t-4/train", vec![unverified_mount]);

    let (_, first) = env.state.runs.first().expect("a run");
    let (name, mut records) = (first.name.clone(), vec![ArchiveRecord::Run(Arc::clone(first))]);
    records.extend(env.state.tasks_of(first).map(|task| ArchiveRecord::Task(Arc::clone(task))));
    let server = TestServer::start_with_state(env.state, dir).await;
    server.peer.archive(&[name], records, 7).await;
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.drop_guard_ref();
    let (history, source) = (server.ctx.history_context(), server.ctx.identity.id_and_generation());
    let follow = read_model_updater::keep_updated(history, source, stop.clone());
    drop(runyard_transport::task::spawn("read-model", follow));

    let targets = ["t-1", "t-2", "t-3/train", "t-4", "t-1/train"].map(String::from).into();
    let request = CompareRunsRequest { targets, changes: true, diffs: true, ..Default::default() };
    let items = compare(&server.ctx, request).await.expect("compared").items;
    let changes: Vec<_> = items.into_iter().map(|item| item.changes).collect();
    let [None, Some(edited), Some(equal), Some(collected), None] = &changes[..] else {
        panic!("{changes:?}")
    };

    let files: Vec<String> = (edited.files.iter())
        .map(|file| format!("{} {}: {}{}", file.change, file.path, file.diff, file.diff_note))
        .collect();
    assert_eq!(files[0], "changed a.py: @@ -1,2 +1,2 @@\n x\n-y\n+z\n");
    assert_eq!(files[1], "added bin: no diff, because it is not text");
    assert_eq!(files[2], "removed gone.py: @@ -1 +0,0 @@\n-g\n");
    assert!(files[3].starts_with("added large: no diff, because it is larger"), "{}", files[3]);
    let [rows] = &edited.inputs[..] else { panic!("{:?}", edited.inputs) };
    assert!(rows.before.starts_with("file:rows.csv (") && rows.before != rows.after, "{rows:?}");

    assert_eq!((edited.file_count, equal.file_count, equal.input_count), (4, 0, 0));
    assert!(collected.code_note.contains("the files of t-4"), "{collected:?}");
    assert_eq!(collected.inputs[0].after, "mount:/nas (content unknown)");
}

#[test]
fn input_of_unknown_content_is_never_called_equal() {
    let value = InputValue { text: "mount:/nas (content unknown)".into(), is_uncertain: true };
    let inputs = RunInputs::from([(("train".into(), "nas".into()), value)]);
    assert_eq!(changed_inputs(&inputs, &inputs, usize::MAX).len(), 1);
}
