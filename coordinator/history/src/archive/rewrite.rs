//! Compacts the archive by rewriting it without deleted runs.

use bytes::Bytes;
use runyard_blobs::BlobStore;
use runyard_blobs::segment::{Segment, SegmentRef, SegmentWriter};
use runyard_state::entity::{Archive, DeletedRuns};
use runyard_types::{Digest, ProjectName, RunName, encode};

use super::format::{ArchiveError, ArchiveManifest};
use super::read::{CLOCKS_MS, part};
use super::write::{chapter, settle};

/// Durably writes a copy of the archive without the deleted runs and their events, and returns the
/// digest of its manifest. The remaining records keep their offsets. The copy has no effect until
/// the state references it.
pub fn rewrite(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    deleted: &DeletedRuns,
    is_gone: impl Fn(&RunName) -> bool,
) -> Result<Option<Digest>, ArchiveError> {
    let may_have =
        |segment: &SegmentRef| segment.last_at_ms.saturating_add(CLOCKS_MS) >= deleted.since.0;
    let (mut chapters, mut next) = (Vec::new(), archive.manifest);
    while let Some(digest) = next {
        let chapter = chapter(store, project, &digest)?;
        next = chapter.before.filter(|_| chapter.segments.first().is_none_or(may_have));
        chapters.push(chapter);
    }
    let mut before = chapters.last().and_then(|oldest| oldest.before);
    for ArchiveManifest { mut segments, .. } in chapters.into_iter().rev() {
        for segment in segments.iter_mut().filter(|segment| may_have(segment)) {
            without(store, project, segment, &is_gone)?;
        }
        before = Some(store.put_blob(project, encode(&ArchiveManifest { segments, before }))?);
    }
    settle(store, project);
    Ok(before)
}

/// Replaces `segment` with a copy that omits deleted runs, if it contains any.
fn without(
    store: &BlobStore,
    project: &ProjectName,
    segment: &mut SegmentRef,
    is_gone: impl Fn(&RunName) -> bool,
) -> Result<(), ArchiveError> {
    let known = Segment::open(store.get_blob(project, &segment.digest)?)?;
    let (mut writer, mut has_gone) = (SegmentWriter::new(segment.from)?, false);
    for record in known.records_from(segment.from) {
        let mut record = record?;
        if part(&record)?.is_some_and(|part| part.run().is_some_and(&is_gone)) {
            record.cut_bytes += record.data.len() as u64;
            record.data = Bytes::new();
            has_gone = true;
        }
        writer.push(&record)?;
    }
    if has_gone {
        segment.lines = writer.lines();
        segment.digest = store.put_blob(project, writer.finish()?)?;
    }
    Ok(())
}
