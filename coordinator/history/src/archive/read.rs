//! Reading one run, or all that came after an offset.

use std::ops::Range;
use std::sync::Arc;

use runyard_blobs::LocalStore;
use runyard_blobs::segment::{Segment, SegmentRecord, SegmentRef, newest_first, segments_from};
use runyard_replication::ArchiveRecord;
use runyard_state::Event;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{ProjectName, RunName, decode};

use super::format::ArchiveError;

/// A run with its tasks, from where it begins.
pub fn run_at(
    store: &LocalStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<(Arc<Run>, Vec<Arc<Task>>), ArchiveError> {
    let mut found = None;
    // A large one goes on in the segments behind.
    for segment in segments_in(store, project, archive, offset..u64::MAX)? {
        let opened = Segment::open(store.get_blob(project, &segment.digest)?)?;
        if gather(&opened, offset.max(segment.from), &mut found)? {
            break;
        }
    }
    found.ok_or_else(|| ArchiveError::Damaged(format!("no run begins at {offset}")))
}

/// Takes what belongs to one run from the offset on; whether something else follows it.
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

/// What a record has; `None` where it was deleted.
pub(super) fn part(record: &SegmentRecord) -> Result<Option<ArchiveRecord>, ArchiveError> {
    match record.data.is_empty() {
        true => Ok(None),
        false => Ok(Some(decode("a part of the archive", &record.data)?)),
    }
}

/// Clocks of leaders may differ by so much.
pub(super) const CLOCKS_MS: u64 = 10 * 60_000;

/// The events of an archived run that was created then, in order. All that were archived while it was in the state are
/// looked through: the last of its own left with it, and lie before it.
pub(crate) fn events_of(
    store: &LocalStore,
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
    each_in(store, project, archive, from..offset + 1, |_, part| {
        if let ArchiveRecord::Event(event) = part
            && event.kind.run() == Some(run)
        {
            found.push(Event::clone(&event));
        }
        Ok::<_, ArchiveError>(())
    })?;
    Ok(found)
}

/// Visits all parts of the segments that have something between the offsets, from the first offset on, in order.
pub(super) fn each_in<E: From<ArchiveError>>(
    store: &LocalStore,
    project: &ProjectName,
    archive: &Archive,
    span: Range<u64>,
    mut visit: impl FnMut(u64, ArchiveRecord) -> Result<(), E>,
) -> Result<(), E> {
    let from = span.start;
    for segment in segments_in(store, project, archive, span)? {
        each_of(store, project, &segment, from, &mut visit)?;
    }
    Ok(())
}

/// The segments that have something between the offsets, in order.
pub(crate) fn segments_in(
    store: &LocalStore,
    project: &ProjectName,
    archive: &Archive,
    span: Range<u64>,
) -> Result<Vec<SegmentRef>, ArchiveError> {
    let mut segments = segments_from(store, project, archive.manifest, span.start)?;
    segments.retain(|segment| segment.from < span.end);
    Ok(segments)
}

/// Visits the parts of a segment from an offset on, in order.
pub(crate) fn each_of<E: From<ArchiveError>>(
    store: &LocalStore,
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
