use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::capture::raw_request::{RawRequest, RawUpload};

fn name(deployment: &str, dataset: &str) -> SpoolName {
    SpoolName {
        deployment: deployment.parse().expect("a name"),
        dataset: dataset.parse().expect("a name"),
        ..SpoolName::example()
    }
}

/// Makes the deployment `churn` capture to `dataset`.
fn capture_to(spools: &CaptureSpools, dataset: &str, drop: &[&str]) {
    let name = name("churn", dataset);
    let drop = drop.iter().map(ToString::to_string).collect();
    let settings = CaptureSettings { drop, ..CaptureSettings::new(name.dataset.clone()) };
    spools.set_settings([(name, settings)].into());
}

/// Returns whether the spool had space for the request.
fn add(spools: &CaptureSpools, name: &SpoolName) -> bool {
    let mut request = RawRequest::default();
    request.record.time = TimestampMs(wall_ms());
    request.body.bytes = br#"{"age":3,"email":"ada@example.org"}"#.into();

    let mut spools = spools.lock();
    let spool = spool_to_fill(&mut spools, name).expect("a spool");
    let earlier_bytes = spool.used_bytes();
    spool.add_request(request);
    spool.flush();
    spool.used_bytes() > earlier_bytes
}

#[test]
fn ended_spool_outlasts_a_restart_obeys_the_later_drop_and_goes_once_it_is_uploaded() {
    let (dir, old) = (TempDir::new().expect("a folder"), name("churn", "old"));
    let first = CaptureSpools::new(dir.path());
    capture_to(&first, "old", &[]);
    add(&first, &old);
    capture_to(&first, "new", &["email"]);
    first.maintain(Instant::now(), TimestampMs(wall_ms()));

    let second = CaptureSpools::new(dir.path());
    second.load();
    second.set_settings(BTreeMap::new());
    let next_day = Instant::now() + Duration::from_secs(86_400);
    second.maintain(next_day, TimestampMs(wall_ms()));
    let upload = second.next_upload(&old).expect("an upload");
    let text = String::from_utf8_lossy(&upload.segment);
    assert!(text.contains("age") && !text.contains("example.org"), "{text}");

    second.finish_upload(&upload, UploadResult::Accepted);
    second.maintain(next_day, TimestampMs(wall_ms()));
    assert_eq!((second.names(), second.subfolders().count()), (Vec::new(), 0));
}

#[test]
fn ended_spool_is_deleted_if_the_leader_does_not_want_it() {
    let (dir, old) = (TempDir::new().expect("a folder"), name("churn", "old"));
    let spools = CaptureSpools::new(dir.path());
    capture_to(&spools, "old", &[]);
    add(&spools, &old);
    spools.set_settings(BTreeMap::new());
    add(&spools, &old);

    let upload = spools.next_upload(&old).expect("an upload");
    spools.finish_upload(&upload, UploadResult::Unwanted);

    assert_eq!((spools.names(), spools.subfolders().count()), (Vec::new(), 0));
}

#[test]
fn upload_is_kept_behind_a_backlog_of_400_mb_if_the_disk_has_room() {
    let (dir, name) = (TempDir::new().expect("a folder"), name("churn", "photos"));
    let spools = CaptureSpools::new(dir.path());
    capture_to(&spools, "photos", &[]);
    let disk = rustix::fs::statvfs(dir.path()).expect("a disk");
    let free_bytes = disk.f_bavail * disk.f_frsize;

    let photo = bytes::Bytes::from_static(b"\x89PNG photo");
    let upload = RawUpload {
        content_type: String::new(),
        is_wanted: true,
        bytes: Some(photo),
        memory: None,
    };
    let mut request = RawRequest { upload: Some(upload), ..RawRequest::default() };
    (request.record.time, request.body.is_oversized) = (TimestampMs(wall_ms()), true);
    if let Some(spool) = spools.lock().get_mut(&name) {
        spool.sibling_bytes = 400_000_000.min(free_bytes / 5);
        spool.add_request(request);
        spool.flush();
    }

    spools.close_segments();
    let upload = spools.next_upload(&name).expect("an upload");
    assert!(upload.skipped.is_empty() && upload.segment.ends_with(b"PNG photo"), "{upload:?}");
}

#[test]
fn spools_of_one_deployment_share_their_limit() {
    let dir = TempDir::new().expect("a folder");
    let spools = CaptureSpools::new(dir.path());
    let names = [name("churn", "b"), name("churn", "a"), name("churn", "c"), name("fraud", "d")];
    for name in &names {
        let settings = CaptureSettings::new(name.dataset.clone());
        let spool = Spool::open(spools.folder_of(name), name.clone(), settings, 1);
        spools.lock().insert(name.clone(), spool);
    }

    assert_eq!(names.map(|name| add(&spools, &name)), [true, false, false, true]);
}
