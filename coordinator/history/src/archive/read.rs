//! Reads a single run, or all records from an offset on, from the archive.

use std::ops::Range;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::manifest_chain::{newest_first, segments_from};
use runyard_blobs::segment::{Segment, SegmentRecord, SegmentRef};
use runyard_replication::ArchiveRecord;
use runyard_state::Event;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{ProjectName, RunName, decode};

use super::format::ArchiveError;

/// Reads the run that starts at `offset`, with its tasks.
pub fn run_at(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<(Arc<Run>, Vec<Arc<Task>>), ArchiveError> {
    let mut found = None;
    // A large run continues in the following segments.
    for segment in segments_in(store, project, archive, offset..u64::MAX)? {
        let opened = Segment::open(store.get_blob(project, &segment.digest)?)?;
        if gather(&opened, offset.max(segment.from), &mut found)? {
            break;
        }
    }
    found.ok_or_else(|| ArchiveError::Damaged(format!("no run starts at offset {offset}")))
}

/// Collects the records of one run from `offset` into `found`. Returns `true` on reaching a record
/// that does not belong to the run.
fn gather(
    segment: &Segment,
    offset: u64,
    found: &mut Option<(Arc<Run>, Vec<Arc<Task>>)>,
) -> Result<bool, ArchiveError> {
    for record in segment.records_from(offset) {
        match (part(&record?)?, &mut *found) {
            (Some(ArchiveRecord::Run(run)), None) => *found = Some((run, Vec::new())),
            (Some(ArchiveRecord::Task(task)), Some((_, tasks))) => tasks.push(task),
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Decodes a record. Returns `None` if it was deleted.
pub(super) fn part(record: &SegmentRecord) -> Result<Option<ArchiveRecord>, ArchiveError> {
    match record.data.is_empty() {
        true => Ok(None),
        false => Ok(Some(decode("an archive record", &record.data)?)),
    }
}

/// Maximum assumed clock skew between leaders.
pub(super) const CLOCKS_MS: u64 = 10 * 60_000;

/// Returns the events of an archived run in order, given its archive offset and creation time.
///
/// Scans everything that was archived while the run was in the state. The run's last events were
/// archived together with it and precede it in the log.
pub(crate) fn read_archived_run_events(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    run: &RunName,
    (offset, created_ms): (u64, u64),
) -> Result<Vec<Event>, ArchiveError> {
    let mut from = 0;
    for segment in newest_first(store, project, archive.manifest) {
        let segment = segment?;
        if segment.last_at_ms.saturating_add(CLOCKS_MS) < created_ms {
            from = segment.to;
            break;
        }
    }
    let mut found = Vec::new();
    for_each_record_in_span(store, project, archive, from..offset + 1, |_, part| {
        if let ArchiveRecord::Event(event) = part
            && event.kind.run() == Some(run)
        {
            found.push(Event::clone(&event));
        }
        Ok::<_, ArchiveError>(())
    })?;
    Ok(found)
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

/// Visits the records of `segment` in order, starting at offset `from`.
pub(crate) fn for_each_record_in_segment<E: From<ArchiveError>>(
    store: &BlobStore,
    project: &ProjectName,
    segment: &SegmentRef,
    from: u64,
    mut visit: impl FnMut(u64, ArchiveRecord) -> Result<(), E>,
) -> Result<(), E> {
    let bytes = store.get_blob(project, &segment.digest).map_err(ArchiveError::from)?;
    let opened = Segment::open(bytes).map_err(ArchiveError::from)?;
    for record in opened.records_from(from) {
        let record = record.map_err(ArchiveError::from)?;
        if let Some(part) = part(&record)? {
            visit(record.offset, part)?;
        }
    }
    Ok(())
}
