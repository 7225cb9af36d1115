//! Tests uploads and the versions that are made from them, on a real store.

mod agents;

use futures::FutureExt as _;
use runyard_agents::capture_upload::receive;
use runyard_capture::record::{LabelRecord, LabelTarget, Record, RequestRecord, append_record};
use runyard_capture::{RECENT_FILE, TableFile, count_rows, file_span};
use runyard_proto::agent::{CaptureReceipt, CaptureUpload};
use runyard_proto::v1::RowLabel;
use runyard_state::entity::{CapturedRows, PendingSegment};
use runyard_state::{AddDatasetVersion, ExpireData, VersionContent};
use runyard_test_state::deployments::serving_fixture;
use runyard_types::{CaptureSettings, Digest, ProjectName};
use tonic::Code;

use super::*;
use crate::captured_files::CapturedFiles;
use crate::testing::TestPeer;

fn key() -> CaptureKey {
    (ProjectName::default_project(), "traffic".parse().expect("a name"))
}

fn request(id: &str, time_ms: u64) -> Record {
    Record::Request(RequestRecord {
        request_id: id.into(),
        time: TimestampMs(time_ms),
        request: r#"{"customer":7,"email":"ada@example.org"}"#.into(),
        answer: Some("1".into()),
        ..Default::default()
    })
}

fn feedback(target: LabelTarget, received_ms: u64) -> Record {
    let received = TimestampMs(received_ms);
    Record::Label(LabelRecord { target, label: 1.into(), time: None, received })
}

fn by_request(id: &str) -> LabelTarget {
    LabelTarget::Request { id: id.into(), row: None }
}

fn table(labels: &[(&str, &str)]) -> Option<Arc<LabelTable>> {
    let labels = labels.iter().map(|(id, json)| RowLabel {
        id: (*id).into(),
        label_json: (*json).into(),
        ..Default::default()
    });
    Some(Arc::new(LabelTable {
        key: None,
        labels: labels.collect(),
        replaces: false,
        principal: "ada".into(),
    }))
}

/// A coordinator on which `digits` captures to `traffic`, and `n1` is a gateway.
struct Fixture(TestPeer);

impl Fixture {
    async fn start(change: impl FnOnce(&mut Capture)) -> Self {
        let mut env = serving_fixture();
        env.state.version = runyard_state::STATE_VERSION;
        env.node("n2", &[]);
        env.node("old", &[]);
        env.set_agent_version("old", "0.5.0");
        let node =
            env.state.nodes.get_mut(&"n1".parse::<runyard_types::NodeName>().expect("a name"));
        Arc::make_mut(node.expect("a node")).gateway = "127.0.0.1:1".into();

        let (project, dataset) = key();
        let deployment = "digits".parse().expect("a name");
        let settings = CaptureSettings::new(dataset);
        let mut capture = Capture::new(project, deployment, settings);
        change(&mut capture);
        env.state.captures.insert_mut(key(), Arc::new(capture));

        let dir = tempfile::tempdir().expect("a folder");
        let peer = TestPeer::start_with_state(env.state, dir).await;
        agents::connect(&peer.ctx, "n1");
        Self(peer)
    }

    async fn upload_from(
        &self,
        node: &str,
        (spool, sequence): (&str, u64),
        records: &[Record],
    ) -> Result<CaptureReceipt, Status> {
        let mut segment = Vec::new();
        records.iter().for_each(|record| append_record(&mut segment, record));
        let upload = CaptureUpload {
            deployment: "digits".into(),
            dataset: "traffic".into(),
            spool: spool.into(),
            sequence,
            segment: segment.into(),
            skipped: [("oversized".to_owned(), 1)].into(),
            requests: records.len() as u64,
            ..Default::default()
        };
        receive(&self.0.ctx.report_context(), &node.parse().expect("a name"), upload).await
    }

    async fn upload(&self, sequence: u64, records: &[Record]) -> CaptureReceipt {
        self.upload_from("n1", ("a", sequence), records).await.expect("accepted")
    }

    async fn commit(&self, labels: Option<Arc<LabelTable>>) -> Result<u64, Status> {
        Ok(commit(&self.0.ctx, &key(), labels).await?.0)
    }

    async fn basis(&self) -> VersionBasis {
        read_basis(&self.0.ctx, &key()).await.expect("it is captured")
    }

    async fn files(&self) -> CapturedFiles {
        let root = self.basis().await.latest.expect("a version").root;
        CapturedFiles::open(&self.0.ctx.store, &key().0, root).expect("a tree")
    }

    /// Returns the numbers of rows and of labelled rows, which the files and the state must agree on.
    async fn counts(&self) -> (u64, u64) {
        let files = self.files().await;
        let mut counts = (0, 0);
        for name in files.tree.files.iter().map(|file| file.path.as_str()) {
            if file_span(name).is_some() {
                let bytes = files.read(name).expect("it reads").expect("a file");
                let file_counts = count_rows(TableFile::Memory(&bytes)).expect("a table");
                counts = (counts.0 + file_counts.rows, counts.1 + file_counts.labelled);
            }
        }

        let captured = self.basis().await.latest.and_then(|latest| latest.captured);
        let CapturedRows { rows, labelled, .. } = captured.expect("its counts").current;
        assert_eq!(counts, (rows, labelled));
        counts
    }
}

#[tokio::test]
async fn segment_counts_once_however_often_and_whenever_it_is_uploaded() {
    let fixture = Fixture::start(|_| {}).await;
    assert!(!fixture.upload(1, &[request("a", 10)]).await.is_duplicate);
    assert!(fixture.upload(1, &[request("a", 10)]).await.is_duplicate);
    fixture.upload_from("n1", ("b", 1), &[request("b", 11)]).await.expect("accepted");
    assert_eq!(fixture.commit(None).await.expect("committed"), 1);

    assert!(fixture.upload(1, &[request("a", 10)]).await.is_duplicate);
    // A restored backup lacks the segments in between.
    fixture.upload(50, &[request("c", 12)]).await;
    assert_eq!(fixture.commit(None).await.expect("committed"), 2);

    assert_eq!(fixture.counts().await, (3, 0));
    assert_eq!(fixture.basis().await.capture.skipped["oversized"], 3);
}

#[tokio::test]
async fn former_leaders_version_is_refused() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[request("a", 10)]).await;
    let basis = fixture.basis().await;
    let (late, _) = next_version(&fixture.0.ctx, &basis, None).await.expect("a version");
    fixture.commit(None).await.expect("committed");

    let reply = fixture.0.ctx.replicated.propose(Command::CommitCapture(Box::new(late))).await;

    assert!(matches!(reply, Err(ProposalError::Refused(CommandError::Conflict { .. }))));
    assert_eq!(fixture.counts().await, (1, 0));
}

#[tokio::test]
async fn node_without_a_gateway_cannot_upload_and_users_cannot_add_versions() {
    let fixture = Fixture::start(|_| {}).await;
    let refusal = fixture.upload_from("n2", ("a", 1), &[request("a", 10)]).await;
    assert_eq!(refusal.expect_err("refused").code(), Code::PermissionDenied);

    let (project, dataset) = key();
    let add = Command::AddDatasetVersion(Box::new(AddDatasetVersion {
        project,
        dataset,
        content: VersionContent { root: Digest::of(b"rows"), bytes: 1, files: 1 },
        in_place: None,
        base: None,
        message: String::new(),
        principal: "ada".into(),
    }));
    let refusal = fixture.0.ctx.replicated.local_view().state.dry_run(add).expect_err("refused");
    assert!(refusal.to_string().contains("deploy labels digits"), "{refusal}");
}

#[tokio::test]
async fn period_without_records_makes_no_version() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[]).await;

    let VersionBasis { capture, now, .. } = fixture.basis().await;
    let state = &fixture.0.ctx.replicated.local_view().state;
    assert!(!is_due(state, &capture, DurationMs(u64::MAX), now));
    assert_eq!(fixture.commit(None).await.expect("committed"), 0);
}

#[tokio::test]
async fn pending_segments_are_roots_and_bounded_and_lost_ones_are_counted() {
    let lost = PendingSegment {
        blob: Digest::of(b"lost"),
        bytes: 1,
        records: 2,
        newest: TimestampMs(0),
        received_at: DurationMs(0),
        replaces: false,
        prunes: false,
    };
    let fixture =
        Fixture::start(|capture| capture.pending = vec![lost; Capture::PENDING_SEGMENTS_MAX]).await;
    let mut is_root = false;
    let view = fixture.0.ctx.replicated.local_view();
    view.state.for_each_blob_ref(|blob| is_root |= blob.digest == lost.blob);
    assert!(is_root);

    let refusal = fixture.upload_from("n1", ("a", 1), &[request("a", 10)]).await;
    assert_eq!(refusal.expect_err("full").code(), Code::ResourceExhausted);

    fixture.commit(None).await.expect("committed");
    assert_eq!(fixture.basis().await.capture.skipped["damaged"], 2_048);
    assert!(!fixture.upload(1, &[request("a", 10)]).await.is_duplicate);
}

#[tokio::test]
async fn field_is_not_stored_if_a_gateway_has_an_older_drop() {
    let fixture = Fixture::start(|capture| capture.settings.drop = vec!["email".into()]).await;
    fixture.upload(1, &[request("a", 10)]).await;

    let blob = fixture.basis().await.capture.pending[0].blob;
    let stored = fixture.0.ctx.store.get_blob(&key().0, &blob).expect("it is stored");
    let stored = String::from_utf8_lossy(&stored);
    assert!(stored.contains("customer") && !stored.contains("example.org"));
}

#[tokio::test]
async fn pending_records_obey_the_current_settings() {
    let fixture = Fixture::start(|_| {}).await;
    let by_old_key = feedback(LabelTarget::Key { field: "id".into(), value: "7".into() }, 20);
    fixture.upload(1, &[request("old", 1), request("a", 10), by_old_key]).await;
    let mut basis = fixture.basis().await;
    basis.capture.settings.drop = vec!["email".into()];
    basis.capture.settings.key = Some("customer".into());
    basis.capture.expired_before = TimestampMs(5);

    let (command, _) = next_version(&fixture.0.ctx, &basis, None).await.expect("a version");

    let version = command.version.expect("it has rows");
    assert_eq!((version.new_rows, version.new_labels), (1, 0));
    assert_eq!((command.skipped["expired"], command.skipped["refused"]), (1, 1));
    let files = CapturedFiles::open(&fixture.0.ctx.store, &key().0, version.content.root);
    let recent = files.expect("a tree").read(RECENT_FILE).expect("it reads").expect("a file");
    assert!(!String::from_utf8_lossy(&recent).contains("example.org"));
}

#[tokio::test]
async fn segment_is_unwanted_after_the_deployment_was_removed() {
    let fixture = Fixture::start(|capture| capture.is_recording = false).await;

    assert!(fixture.upload(1, &[request("late", 20)]).await.is_unwanted);
    assert_eq!(fixture.basis().await.capture.pending, []);
}

#[tokio::test]
async fn ended_recording_takes_earlier_requests_and_all_labels_without_fields_dropped_since() {
    let fixture = Fixture::start(|capture| {
        (capture.is_recording, capture.ended_at) = (false, Some(TimestampMs(20)));
        capture.later_drop = vec!["email".into()];
    })
    .await;

    let records = [request("a", 10), request("late", 99_000), feedback(by_request("a"), 99_000)];
    assert!(!fixture.upload(1, &records).await.is_unwanted);
    let capture = fixture.basis().await.capture;
    let stored = fixture.0.ctx.store.get_blob(&key().0, &capture.pending[0].blob);
    assert!(!String::from_utf8_lossy(&stored.expect("it is stored")).contains("example.org"));

    fixture.commit(None).await.expect("committed");
    assert_eq!((fixture.counts().await, capture.skipped["refused"]), ((1, 1), 1));
}

#[tokio::test]
async fn pending_segments_and_waiting_labels_expire_while_the_latest_version_is_unreadable() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[request("a", 10), feedback(by_request("unknown"), 10)]).await;
    let (mut command, _) =
        next_version(&fixture.0.ctx, &fixture.basis().await, None).await.expect("a version");
    command.version.as_mut().expect("it has rows").content.root = Digest::of(b"lost");
    fixture.0.propose(Command::CommitCapture(Box::new(command))).await;
    fixture.upload(2, &[request("fresh", wall_ms())]).await;
    fixture.upload(3, &[request("b", 11), request("c", 12)]).await;
    fixture.commit(None).await.expect_err("the latest version is lost");

    fixture.0.propose(Command::ExpireCaptures(ExpireData { project: key().0 })).await;

    let Capture { pending, waiting_labels, skipped, .. } = fixture.basis().await.capture;
    assert_eq!((pending.len(), waiting_labels, skipped["expired"]), (1, None, 3));
}

#[tokio::test]
async fn labels_reach_pending_rows_all_or_none_and_only_once() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[request("a", 10), request("b", 11)]).await;

    let refusal = fixture.commit(table(&[("a", "1"), ("b", "null")])).await;
    assert_eq!(refusal.expect_err("refused").code(), Code::InvalidArgument);

    for _ in 0..2 {
        assert_eq!(fixture.commit(table(&[("a", "1"), ("c", "0")])).await.expect("joined"), 1);
    }
    assert_eq!(fixture.counts().await, (2, 1));

    assert_eq!(fixture.commit(table(&[("a", "0")])).await.expect("joined"), 2);
    assert_eq!(fixture.counts().await, (2, 1));
    assert_eq!(fixture.basis().await.capture.labels_added, 2);
}

#[tokio::test]
async fn feedback_waits_a_limited_time_for_its_row() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[feedback(by_request("a"), 20), feedback(by_request("b"), 20)]).await;
    assert_eq!(fixture.commit(None).await.expect("committed"), 0);

    fixture.upload(2, &[request("a", 10), request("c", 11)]).await;
    let mut basis = fixture.basis().await;
    basis.now = TimestampMs(basis.now.0 + 86_400_000);
    let (command, _) = next_version(&fixture.0.ctx, &basis, None).await.expect("a version");
    fixture.0.propose(Command::CommitCapture(Box::new(command))).await;

    assert_eq!(fixture.counts().await, (2, 1));
    let capture = fixture.basis().await.capture;
    assert_eq!((capture.waiting_labels, capture.skipped["unmatched_label"]), (None, 1));
}

#[tokio::test]
async fn expired_files_are_left_out_by_a_version_that_adds_nothing() {
    let fixture = Fixture::start(|_| {}).await;
    for (sequence, id, time_ms) in [(1, "a", 10), (2, "b", 30)] {
        fixture.upload(sequence, &[request(id, time_ms)]).await;
        fixture.commit(table(&[("a", "1")])).await.expect("committed");
    }
    let mut basis = fixture.basis().await;
    basis.capture.expired_before = TimestampMs(20);
    let view = fixture.0.ctx.replicated.local_view();
    assert!(is_due(&view.state, &basis.capture, basis.elapsed, basis.now));

    let (command, _) = next_version(&fixture.0.ctx, &basis, None).await.expect("a version");
    fixture.0.propose(Command::CommitCapture(Box::new(command))).await;

    assert_eq!(fixture.counts().await, (1, 0));
    let captured = fixture.basis().await.latest.and_then(|latest| latest.captured).expect("counts");
    assert!(captured.adds_nothing);
    assert_eq!((captured.rows_added, captured.current.oldest), (2, Some(TimestampMs(30))));
}

#[tokio::test]
async fn backlog_gets_a_file_that_expires_on_its_own() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[request("new", 30 * 86_400_000), request("old", 10)]).await;
    fixture.commit(None).await.expect("committed");

    let captured = fixture.basis().await.latest.and_then(|latest| latest.captured).expect("counts");
    assert_eq!(captured.current.first_file_end, Some(TimestampMs(10)));
}

#[tokio::test]
async fn feedback_by_key_reaches_earlier_rows_that_arrive_after_its_first_match() {
    let fixture = Fixture::start(|capture| capture.settings.key = Some("customer".into())).await;
    let by_key = LabelTarget::Key { field: "customer".into(), value: "7".into() };
    fixture.upload(1, &[request("a", 10), feedback(by_key, 20)]).await;
    fixture.commit(None).await.expect("committed");

    fixture.upload(2, &[request("b", 11), request("later", 30)]).await;
    fixture.commit(None).await.expect("committed");

    assert_eq!(fixture.counts().await, (3, 2));
    assert_eq!(fixture.basis().await.capture.labels_added, 2);
}

#[tokio::test]
async fn waiting_feedback_by_key_and_time_does_not_undo_its_correction() {
    let fixture = Fixture::start(|capture| capture.settings.key = Some("customer".into())).await;
    let timed = Record::Label(LabelRecord {
        target: LabelTarget::Key { field: "customer".into(), value: "7".into() },
        label: 0.into(),
        time: Some(TimestampMs(15)),
        received: TimestampMs(20),
    });
    fixture.upload(1, &[request("a", 10), timed, feedback(by_request("a"), 30)]).await;

    for _ in 0..2 {
        assert_eq!(fixture.commit(None).await.expect("committed"), 1);
    }
    assert_eq!(fixture.basis().await.capture.labels_added, 1);
}

#[tokio::test]
async fn request_that_stays_text_is_counted() {
    let fixture = Fixture::start(|_| {}).await;
    let text = Record::Request(RequestRecord { request: "[1,2]".into(), ..Default::default() });
    fixture.upload(1, &[text, request("a", 10)]).await;
    fixture.commit(None).await.expect("committed");

    assert_eq!(fixture.basis().await.capture.skipped["request_as_text"], 1);
}

#[tokio::test]
async fn key_that_no_row_has_is_named_in_the_status_and_to_a_table() {
    let fixture = Fixture::start(|capture| capture.settings.key = Some("Customer".into())).await;
    fixture.upload(1, &[request("a", 10)]).await;
    fixture.commit(None).await.expect("committed");

    let warnings = |field| fixture.0.ctx.capture_writer.warnings(&key(), Some(field)).concat();
    assert!(warnings("Customer").contains("change it to “customer”"));
    assert_eq!(warnings("customer"), "");

    let table = LabelTable {
        key: Some("Customer".into()),
        labels: Vec::new(),
        replaces: false,
        principal: "ada".into(),
    };
    let refusal = fixture.commit(Some(Arc::new(table))).await.expect_err("refused");
    assert!(refusal.message().contains("no captured row has that field"), "{refusal}");
}

#[tokio::test]
async fn last_warning_about_feedback_outlasts_later_versions() {
    let fixture = Fixture::start(|_| {}).await;
    fixture.upload(1, &[request("a", 10), request("a", 11), feedback(by_request("a"), 20)]).await;
    fixture.commit(None).await.expect("committed");
    fixture.upload(2, &[request("b", 30)]).await;
    fixture.commit(None).await.expect("committed");

    let warnings = fixture.0.ctx.capture_writer.warnings(&key(), None);
    assert!(warnings.concat().contains("the same ID"), "{warnings:?}");
}

#[tokio::test]
async fn backfilled_file_is_late_until_matching_labels_or_an_empty_table_come() {
    let fixture = Fixture::start(|_| {}).await;
    let after = async |labels: Option<Arc<LabelTable>>| {
        fixture.commit(labels).await.expect("committed");
        let delivery = fixture.basis().await.capture.label_delivery;
        delivery.map(|it| (it.at.0, it.late_files.len()))
    };

    fixture.upload(1, &[request("a", 10)]).await;
    assert_eq!(after(None).await, None);
    fixture.upload(2, &[feedback(by_request("a"), 50)]).await;
    assert_eq!(after(None).await, Some((50, 0)));

    fixture.upload(3, &[request("backfilled", 5)]).await;
    assert_eq!(after(None).await, Some((50, 1)));
    fixture.upload(4, &[request("newer", 60)]).await;
    assert_eq!(after(table(&[("unknown", "1")])).await, Some((50, 1)));
    assert!(matches!(after(table(&[])).await, Some((51.., 0))));
}

#[tokio::test]
async fn version_does_not_wait_for_that_of_another_project() {
    let fixture = Fixture::start(|_| {}).await;
    let writer = &fixture.0.ctx.capture_writer;
    let (own, lab) = (key().0, ProjectName::new("lab").expect("a name"));
    let _other_turn = writer.take_turn(&lab).await;

    let _turn = writer.take_turn(&own).now_or_never().expect("the project has no other version");
    assert!(writer.take_turn(&own).now_or_never().is_none());
}
