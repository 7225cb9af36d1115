use runyard_capture::record::{LabelTarget, read_segment};
use runyard_types::TimestampMs;
use tempfile::TempDir;

use super::*;

const NOW: TimestampMs = TimestampMs(1_000);

impl SpoolName {
    pub(in crate::capture) fn example() -> Self {
        Self {
            project: ProjectName::default_project(),
            deployment: "churn".parse().expect("a name"),
            dataset: "traffic".parse().expect("a name"),
        }
    }
}

fn settings() -> CaptureSettings {
    CaptureSettings { key: Some("id".into()), ..CaptureSettings::new(SpoolName::example().dataset) }
}

fn open(dir: &TempDir, bytes_max: u64) -> Spool {
    Spool::open(dir.path().join("spool"), SpoolName::example(), settings(), bytes_max)
}

fn add_at(spool: &mut Spool, time: TimestampMs, body: &str) {
    let mut request = RawRequest::default();
    (request.record.time, request.body.bytes) = (time, body.into());
    spool.add_request(request);
    spool.flush();
}

fn add(spool: &mut Spool, body: &str) {
    add_at(spool, NOW, body);
}

fn add_label(spool: &mut Spool) -> Result<(), &'static str> {
    let target = LabelTarget::Key { field: "id".into(), value: "customer-7".into() };
    let (receipt, mut stored) = oneshot::channel();
    spool.add_label(LabelRecord { target, label: 1.into(), time: None, received: NOW }, receipt);
    spool.flush();
    stored.try_recv().expect("a receipt")
}

fn next(spool: &mut Spool) -> Option<SegmentUpload> {
    spool.next_upload(spool.last_closed + INTERVAL_MAX, NOW)
}

fn accept(spool: &mut Spool) -> SegmentUpload {
    let upload = next(spool).expect("an upload");
    spool.finish_upload(&upload, UploadResult::Accepted);
    upload
}

fn bodies(upload: &SegmentUpload) -> Vec<String> {
    let records = read_segment(&upload.segment).map(|record| match record.expect("a record") {
        Record::Request(request) => request.request,
        Record::Label(_) => "label".into(),
    });
    records.collect()
}

fn counts(upload: &SegmentUpload) -> Vec<(&str, u64)> {
    upload.skipped.iter().map(|(reason, count)| (reason.as_str(), *count)).collect()
}

fn segment_paths(dir: &TempDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.path().join("spool")).expect("a folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| !path.ends_with(STATE_FILE)).collect()
}

fn is_on_disk(dir: &TempDir, text: &str) -> bool {
    let mut files = segment_paths(dir).into_iter().map(|path| fs::read(path).expect("a file"));
    files.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

#[test]
fn killed_gateway_loses_only_the_torn_record() {
    let dir = TempDir::new().expect("a folder");
    let mut killed = open(&dir, u64::MAX);
    ["[1]", "[2]"].iter().for_each(|body| add(&mut killed, body));
    let path = segment_paths(&dir).remove(0);
    let bytes = fs::read(&path).expect("a segment");
    fs::write(&path, &bytes[..bytes.len() - 3]).expect("a segment");

    let mut spool = open(&dir, u64::MAX);
    add(&mut spool, "[3]");
    let first = accept(&mut spool);
    assert_eq!((bodies(&first), counts(&first)), (vec!["[1]".into()], vec![("damaged", 1)]));
    assert_eq!(bodies(&accept(&mut spool)), ["[3]"]);
    assert!(next(&mut spool).is_none() && segment_paths(&dir).is_empty());
    assert_eq!(spool.stored_bytes, 0);
}

#[test]
fn restored_folder_keeps_the_id_of_old_segments_and_takes_a_new_one_for_new_segments() {
    let dir = TempDir::new().expect("a folder");
    let mut original = open(&dir, u64::MAX);
    add(&mut original, "[1]");
    let path = segment_paths(&dir).remove(0);
    let sent = accept(&mut original);
    fs::write(path, &sent.segment).expect("a restored segment");

    let mut restored = open(&dir, u64::MAX);
    ["[2]", "not JSON"].iter().for_each(|body| add(&mut restored, body));
    let old = next(&mut restored).expect("an upload");
    assert_eq!((&old.spool_id, old.sequence), (&sent.spool_id, sent.sequence));
    restored.finish_upload(&old, UploadResult::Duplicate);

    let new = accept(&mut restored);
    assert_ne!(new.spool_id, sent.spool_id);
    assert_eq!(
        (bodies(&new), counts(&new)),
        (vec!["[2]".into(), String::new()], vec![("request_not_json", 1)])
    );
}

#[test]
fn id_that_another_process_has_used_is_replaced_and_the_loss_is_counted() {
    let dir = TempDir::new().expect("a folder");
    let mut spool = open(&dir, u64::MAX);
    add(&mut spool, "[1]");
    let lost = next(&mut spool).expect("an upload");
    spool.finish_upload(&lost, UploadResult::Duplicate);

    let report = accept(&mut spool);
    assert_ne!(report.spool_id, lost.spool_id);
    assert_eq!(counts(&report), [("refused", 1)]);
}

#[test]
fn repeated_upload_has_the_same_counts_and_the_next_one_has_the_rest() {
    let dir = TempDir::new().expect("a folder");
    let mut spool = open(&dir, u64::MAX);
    add(&mut spool, "not JSON");
    let unanswered = next(&mut spool).expect("an upload");
    spool.count(SkipReason::NotJson, 5);

    let repeated = next(&mut spool).expect("an upload");
    assert_eq!(
        (repeated.sequence, counts(&repeated)),
        (unanswered.sequence, vec![("request_not_json", 1)])
    );
    spool.finish_upload(&repeated, UploadResult::Duplicate);
    assert_eq!(counts(&accept(&mut spool)), [("not_json", 5)]);
}

#[test]
fn full_spool_counts_requests_across_a_restart_and_still_takes_labels() {
    let dir = TempDir::new().expect("a folder");
    let mut full = open(&dir, 1);
    ["[1]", "[2]"].iter().for_each(|body| add(&mut full, body));
    assert_eq!(add_label(&mut full), Ok(()));
    full.save();

    let mut spool = open(&dir, 1);
    add(&mut spool, "[3]");
    let upload = accept(&mut spool);
    assert_eq!(bodies(&upload), ["[1]", "label"]);
    assert_eq!((upload.requests, upload.labels, counts(&upload)), (1, 1, vec![("spool_full", 2)]));

    add(&mut spool, "[4]");
    assert_eq!(bodies(&accept(&mut spool)), ["[4]"]);
}

#[test]
fn unwritable_disk_is_counted_and_reported_and_refuses_labels() {
    let dir = TempDir::new().expect("a folder");
    fs::write(dir.path().join("spool"), "not a folder").expect("a file");
    let mut spool = open(&dir, u64::MAX);
    add(&mut spool, "[1]");
    assert!(add_label(&mut spool).is_err());
    assert_eq!(counts(&accept(&mut spool)), [("disk_error", 1)]);

    fs::remove_file(dir.path().join("spool")).expect("a file");
    add(&mut spool, "[2]");
    assert_eq!(bodies(&accept(&mut spool)), ["[2]"]);
}

#[test]
fn large_segment_is_closed_within_the_limit_of_an_upload() {
    let dir = TempDir::new().expect("a folder");
    let mut spool = open(&dir, u64::MAX);
    let body = format!("\"{}\"", "a".repeat(250_000));
    (0..10).for_each(|_| add(&mut spool, &body));

    let first = accept(&mut spool);
    assert!(first.segment.len() <= runyard_capture::record::SEGMENT_BYTES_MAX);
    assert_eq!((first.requests, accept(&mut spool).requests), (9, 1));
}

#[test]
fn spooled_records_obey_a_later_drop_and_key() {
    let dir = TempDir::new().expect("a folder");
    let mut spool = open(&dir, u64::MAX);
    add(&mut spool, r#"{"id":"customer-7","age":3}"#);
    assert_eq!(add_label(&mut spool), Ok(()));

    let drop = vec!["ID".into(), "emial".into()];
    spool.set_settings(CaptureSettings { key: None, drop, ..settings() });
    spool.maintain(Instant::now(), NOW);
    assert!(is_on_disk(&dir, "age") && !is_on_disk(&dir, "customer-7"));

    let upload = accept(&mut spool);
    assert_eq!(bodies(&upload), [r#"{"age":3}"#]);
    assert_eq!(upload.matched_drop, ["ID"]);
}

#[test]
fn records_expire_on_disk_without_a_coordinator() {
    let dir = TempDir::new().expect("a folder");
    let mut spool = open(&dir, u64::MAX);
    add_at(&mut spool, TimestampMs(1), r#"["stale"]"#);
    add(&mut spool, r#"["fresh"]"#);

    spool.maintain(Instant::now(), TimestampMs(NOW.0 + settings().keep.0));
    assert!(is_on_disk(&dir, "fresh") && !is_on_disk(&dir, "stale"));
    assert_eq!(counts(&accept(&mut spool)), [("expired", 1)]);
}
