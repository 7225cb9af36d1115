//! Unit tests of the archive log.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_replication::{ArchiveRecord, ArchiveWriteResult};
use runyard_state::entity::{Archive, DeletedRuns, Run, Task};
use runyard_test_state::StateFixture;
use runyard_types::{Outcome, ProjectName, RunName, TimestampMs};

use super::format::ArchiveError;
use super::read::{RunCache, for_each_record_in_span, run_at};
use super::rewrite::rewrite;
use super::write::append;

const PIPELINE: &str = "version: 3\nname: grid\nstages:\n  sweep: { run: 'true', matrix: { axes: { seed: [0, 1] } } }\n";

/// Creates `runs` finished runs with their tasks.
fn past(runs: u64) -> Vec<(Arc<Run>, Vec<Arc<Task>>)> {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    for number in 1..=runs {
        env.submit(PIPELINE);
        for index in 0..2 {
            let key = format!("grid-{number}/sweep[{index}]");
            env.queue(&key, Vec::new());
            let attempt = env.place(&key, &["n1"]);
            env.finish(attempt, Outcome::Succeeded, 0, Default::default());
        }
    }
    let runs = env.state.runs.values().cloned();
    runs.map(|run| (Arc::clone(&run), env.state.tasks_of(&run).cloned().collect())).collect()
}

fn parts((run, tasks): &(Arc<Run>, Vec<Arc<Task>>)) -> Vec<ArchiveRecord> {
    let tasks = tasks.iter().map(|task| ArchiveRecord::Task(Arc::clone(task)));
    std::iter::once(ArchiveRecord::Run(Arc::clone(run))).chain(tasks).collect()
}

#[test]
fn archive_reads_back_across_segments_from_any_offset() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path()).expect("a store");
    let project = ProjectName::default_project();
    let (past, mut archive) = (past(3), Archive::default());
    let mut ends = Vec::new();
    // More segments than fit in one manifest.
    for number in 0..150 {
        let ArchiveWriteResult { manifest, end, .. } =
            append(&store, &project, &archive, parts(&past[number % 3]), 7).expect("written");
        (archive.manifest, archive.end) = (Some(manifest), end);
        ends.push(end);
    }
    for skipped in [0_usize, 1, 74, 149, 150] {
        let from = skipped.checked_sub(1).map_or(0, |before| ends[before]);
        let mut places: Vec<u64> = Vec::new();
        let mut count = 0;
        for_each_record_in_span(&store, &project, &archive, from..u64::MAX, |place, part| {
            count += 1;
            if let ArchiveRecord::Run(run) = part {
                assert_eq!(run, past[(skipped + places.len()) % 3].0);
                places.push(place);
            }
            Ok::<_, ArchiveError>(())
        })
        .expect("it is whole");
        assert_eq!((places.len(), count), (150 - skipped, 3 * (150 - skipped)), "from {from}");
        for (number, place) in places.iter().enumerate().step_by(23) {
            let found = run_at(&store, &project, &archive, *place).expect("it is there");
            assert_eq!(found, past[(skipped + number) % 3]);
        }
    }
}

/// A blob holds at most 16 MiB.
#[test]
fn run_larger_than_one_blob_is_archived_across_several() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path()).expect("a store");
    let project = ProjectName::default_project();
    let mut past = past(3);
    // Nearly incompressible text.
    let mut random = 7_u64;
    let mut letter = || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b' ' + (random >> 33) as u8 % 95)
    };
    let summary: String = (0..1 << 20).map(|_| letter()).collect();
    let tasks = &mut past[1].1;
    let mut task = Task::clone(&tasks[0]);
    task.result.summary = summary;
    let task = Arc::new(task);
    *tasks = vec![task; 24];

    let archive = Archive::default();
    let all = past.iter().flat_map(parts);
    let ArchiveWriteResult { manifest, end, .. } =
        append(&store, &project, &archive, all, 7).expect("written");
    let archive = Archive { manifest: Some(manifest), end, ..archive };
    let mut places = Vec::new();
    for_each_record_in_span(&store, &project, &archive, 0..u64::MAX, |place, part| {
        if matches!(part, ArchiveRecord::Run(_)) {
            places.push(place);
        }
        Ok::<_, ArchiveError>(())
    })
    .expect("it is whole");
    assert_eq!(places.len(), 3);
    for (place, known) in places.iter().zip(&past) {
        assert_eq!(run_at(&store, &project, &archive, *place).expect("it is there"), *known);
    }
}

#[test]
fn deleting_archived_runs_leaves_gaps_and_preserves_offsets() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path()).expect("a store");
    let project = ProjectName::default_project();
    let (past, mut archive) = (past(3), Archive::default());
    let hour = 3_600_000;
    for number in 0..150_u64 {
        let parts = parts(&past[number as usize % 3]);
        let written = append(&store, &project, &archive, parts, number * hour).expect("written");
        (archive.manifest, archive.end) = (Some(written.manifest), written.end);
    }
    let read = |archive: &Archive| {
        let mut all = Vec::new();
        for_each_record_in_span(&store, &project, archive, 0..u64::MAX, |offset, part| {
            all.push((offset, part.run().expect("a run").number));
            Ok::<_, ArchiveError>(())
        })
        .expect("it is whole");
        all
    };
    let before = read(&archive);
    // Segments older than hour 130 are not read at all.
    let deleted = DeletedRuns { since: TimestampMs(130 * hour), at: TimestampMs(0), runs: 1 };
    let is_gone = |run: &RunName| run.number == 2;
    let manifest = rewrite(&store, &project, &archive, &deleted, is_gone).expect("it is read");
    let anew = Archive { manifest, ..archive };
    let first = before[3 * 130].0;
    let wanted = before.iter().filter(|(offset, run)| *run != 2 || *offset < first);
    assert_eq!(read(&anew), wanted.copied().collect::<Vec<_>>());
    let behind = before[3 * 132].0;
    assert_eq!(run_at(&store, &project, &anew, behind).expect("it is there"), past[0]);
    run_at(&store, &project, &anew, before[3 * 148].0).expect_err("it is gone");
    // Rewriting is idempotent.
    let again = rewrite(&store, &project, &anew, &deleted, is_gone).expect("it is read");
    assert_eq!(again, anew.manifest);
}

#[test]
fn cached_run_is_decoded_once_until_it_is_deleted_or_displaced() {
    let dir = tempfile::tempdir().expect("a folder");
    let store = BlobStore::open(dir.path()).expect("a store");
    let project = ProjectName::default_project();
    let (past, mut archive, cache) = (past(2), Archive::default(), RunCache::default());
    let read = |archive: &Archive, offset| cache.run_at(&store, &project, archive, offset);
    let add = |archive: &mut Archive, run: &(Arc<Run>, Vec<Arc<Task>>)| {
        let offset = archive.end;
        let written = append(&store, &project, archive, parts(run), 7).expect("written");
        (archive.manifest, archive.end) = (Some(written.manifest), written.end);
        offset
    };

    add(&mut archive, &past[0]);
    let first = read(&archive, 0).expect("it is there");
    assert_eq!(first, past[0]);
    let others: Vec<u64> = (0..8).map(|_| add(&mut archive, &past[1])).collect();
    let is_cached = || Arc::ptr_eq(&read(&archive, 0).expect("it is there").0, &first.0);
    assert!(is_cached());
    for offset in others {
        assert_eq!(read(&archive, offset).expect("it is there"), past[1]);
    }
    assert!(!is_cached());

    let deleted = DeletedRuns { since: TimestampMs(0), at: TimestampMs(0), runs: 1 };
    let is_gone = |run: &RunName| *run == past[0].0.name;
    let manifest = rewrite(&store, &project, &archive, &deleted, is_gone).expect("it is read");
    read(&Archive { manifest, ..archive }, 0).expect_err("it is gone");
}
