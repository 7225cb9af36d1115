//! Reads a single run, or all records from an offset on, from the archive.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use runyard_blobs::BlobStore;
use runyard_blobs::manifest_chain::{newest_first, segments_from};
use runyard_blobs::segment::{Segment, SegmentRecord, SegmentRef};
use runyard_replication::ArchiveRecord;
use runyard_state::Event;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{Digest, ProjectName, RunName, decode};

use super::format::ArchiveError;

/// The limits of a [`RunCache`]. It keeps the last run whatever its size.
const CACHED_RUNS_MAX: usize = 8;
const CACHED_TASKS_MAX: usize = 10_000;

type RunWithTasks = (Arc<Run>, Vec<Arc<Task>>);

/// The runs that were read last, newest first, each with the digest of its first segment and its offset.
/// An entry is never stale: records are immutable, and removing one changes that digest.
#[derive(Debug, Default)]
pub(crate) struct RunCache(Mutex<Vec<(Option<Digest>, u64, RunWithTasks)>>);

impl RunCache {
    /// Like [`run_at`], but decodes the run only if it is not cached.
    pub(crate) fn run_at(
        &self,
        store: &BlobStore,
        project: &ProjectName,
        archive: &Archive,
        offset: u64,
    ) -> Result<RunWithTasks, ArchiveError> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let segments = segments_in(store, project, archive, offset..u64::MAX)?;
        let key = (segments.first().map(|segment| segment.digest), offset);
        let cached = lock().iter().find(|it| (it.0, it.1) == key).map(|it| it.2.clone());
        let run = cached.map_or_else(|| run_in(store, project, &segments, offset), Ok)?;

        let (mut entries, mut task_count) = (lock(), run.1.len());
        entries.retain(|it| (it.0, it.1) != key);
        entries.truncate(CACHED_RUNS_MAX - 1);
        entries.retain(|(.., (_, tasks))| {
            task_count += tasks.len();
            task_count <= CACHED_TASKS_MAX
        });
        entries.insert(0, (key.0, offset, run.clone()));
        Ok(run)
    }
}

/// Reads the run that starts at `offset`, with its tasks.
pub fn run_at(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<RunWithTasks, ArchiveError> {
    run_in(store, project, &segments_in(store, project, archive, offset..u64::MAX)?, offset)
}

fn run_in(
    store: &BlobStore,
    project: &ProjectName,
    segments: &[SegmentRef],
    offset: u64,
) -> Result<RunWithTasks, ArchiveError> {
    let mut run_and_tasks = None;
    // A large run continues in the following segments.
    for reference in segments {
        let segment = Segment::open(store.get_blob(project, &reference.digest)?)?;
        if collect_run_records(&segment, offset.max(reference.from), &mut run_and_tasks)? {
            break;
        }
    }
    run_and_tasks.ok_or_else(|| ArchiveError::Damaged(format!("no run starts at offset {offset}")))
}

/// Collects the records of one run from `offset` into `run_and_tasks`. Returns `true` on reaching a record
/// that does not belong to the run.
fn collect_run_records(
    segment: &Segment,
    offset: u64,
    run_and_tasks: &mut Option<RunWithTasks>,
) -> Result<bool, ArchiveError> {
    for record in segment.records_from(offset) {
        match (decode_record(&record?)?, &mut *run_and_tasks) {
            (Some(ArchiveRecord::Run(run)), None) => *run_and_tasks = Some((run, Vec::new())),
            (Some(ArchiveRecord::Task(task)), Some((_, tasks))) => tasks.push(task),
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Decodes a record. Returns `None` if it was deleted.
pub(super) fn decode_record(record: &SegmentRecord) -> Result<Option<ArchiveRecord>, ArchiveError> {
    if record.data.is_empty() {
        return Ok(None);
    }
    Ok(Some(decode("an archive record", &record.data)?))
}

/// Maximum assumed clock skew between leaders.
pub(super) const CLOCK_SKEW_MAX_MS: u64 = 10 * 60_000;

/// Returns the events of an archived run in order, given its archive offset and creation time.
///
/// Scans everything that was archived while the run was in the state. The run's last events were
/// archived together with it and precede it in the log.
pub(crate) fn read_archived_run_events(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    run: &RunName,
    offset: u64,
    created_ms: u64,
) -> Result<Vec<Event>, ArchiveError> {
    let mut from = 0;
    for segment in newest_first(store, project, archive.manifest) {
        let segment = segment?;
        if segment.last_at_ms.saturating_add(CLOCK_SKEW_MAX_MS) < created_ms {
            from = segment.to;
            break;
        }
    }

    let mut events = Vec::new();
    for_each_record_in_span(store, project, archive, from..offset + 1, |_, record| {
        if let ArchiveRecord::Event(event) = record
            && event.kind.run() == Some(run)
        {
            events.push(Event::clone(&event));
        }
        Ok::<_, ArchiveError>(())
    })?;
    Ok(events)
}

/// Visits, in order, the records of all segments that overlap `span`, starting at `span.start`.
pub(super) fn for_each_record_in_span<E: From<ArchiveError>>(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    span: Range<u64>,
    mut visit: impl FnMut(u64, ArchiveRecord) -> Result<(), E>,
) -> Result<(), E> {
    let from = span.start;
    for segment in segments_in(store, project, archive, span)? {
        for_each_record_in_segment(store, project, &segment, from, &mut visit)?;
    }
    Ok(())
}

/// Returns the segments that overlap `span`, in order.
pub(crate) fn segments_in(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    span: Range<u64>,
) -> Result<Vec<SegmentRef>, ArchiveError> {
    let mut segments = segments_from(store, project, archive.manifest, span.start)?;
    segments.retain(|segment| segment.from < span.end);
    Ok(segments)
}

/// Visits the records of one segment in order, starting at offset `from`.
pub(crate) fn for_each_record_in_segment<E: From<ArchiveError>>(
    store: &BlobStore,
    project: &ProjectName,
    reference: &SegmentRef,
    from: u64,
    mut visit: impl FnMut(u64, ArchiveRecord) -> Result<(), E>,
) -> Result<(), E> {
    let bytes = store.get_blob(project, &reference.digest).map_err(ArchiveError::from)?;
    let segment = Segment::open(bytes).map_err(ArchiveError::from)?;

    for record in segment.records_from(from) {
        let record = record.map_err(ArchiveError::from)?;
        if let Some(archive_record) = decode_record(&record)? {
            visit(record.offset, archive_record)?;
        }
    }
    Ok(())
}
