//! Compacts the archive by rewriting it without deleted runs.

use bytes::Bytes;
use runyard_blobs::BlobStore;
use runyard_blobs::segment::{Segment, SegmentRef, SegmentWriter};
use runyard_state::entity::{Archive, DeletedRuns};
use runyard_types::{Digest, ProjectName, RunName, encode};

use super::format::{ArchiveError, ArchiveManifest};
use super::read::{CLOCK_SKEW_MAX_MS, decode_record};
use super::write::{publish_to_peers, read_manifest};

/// Durably writes a copy of the archive without the deleted runs and their events, and returns the
/// digest of its manifest. The remaining records keep their offsets. The copy has no effect until
/// the state references it.
pub fn rewrite(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    deleted: &DeletedRuns,
    is_deleted: impl Fn(&RunName) -> bool,
) -> Result<Option<Digest>, ArchiveError> {
    // Segments that ended before `deleted.since` contain nothing about the deleted runs.
    let may_have_deleted_runs = |segment: &SegmentRef| {
        segment.last_at_ms.saturating_add(CLOCK_SKEW_MAX_MS) >= deleted.since.0
    };

    let mut manifests = Vec::new();
    let mut next_digest = archive.manifest;
    while let Some(digest) = next_digest {
        let manifest = read_manifest(store, project, &digest)?;
        let needs_older = manifest.segments.first().is_none_or(may_have_deleted_runs);
        next_digest = if needs_older { manifest.before } else { None };
        manifests.push(manifest);
    }

    let mut newest_digest = manifests.last().and_then(|oldest| oldest.before);
    for ArchiveManifest { mut segments, .. } in manifests.into_iter().rev() {
        for segment in segments.iter_mut().filter(|segment| may_have_deleted_runs(segment)) {
            remove_deleted_runs(store, project, segment, &is_deleted)?;
        }
        newest_digest = Some(
            store
                .put_blob(project, encode(&ArchiveManifest { segments, before: newest_digest }))?,
        );
    }

    publish_to_peers(store, project);
    Ok(newest_digest)
}

/// Replaces `segment` with a copy that omits deleted runs, if it contains any.
fn remove_deleted_runs(
    store: &BlobStore,
    project: &ProjectName,
    segment: &mut SegmentRef,
    is_deleted: impl Fn(&RunName) -> bool,
) -> Result<(), ArchiveError> {
    let old_segment = Segment::open(store.get_blob(project, &segment.digest)?)?;
    let mut writer = SegmentWriter::new(segment.from)?;
    let mut is_changed = false;

    for record in old_segment.records_from(segment.from) {
        let mut record = record?;
        if decode_record(&record)?.is_some_and(|record| record.run().is_some_and(&is_deleted)) {
            // An empty record of the same logical length keeps the later offsets.
            record.dropped_bytes += record.data.len() as u64;
            record.data = Bytes::new();
            is_changed = true;
        }
        writer.push(&record)?;
    }

    if is_changed {
        segment.lines = writer.lines();
        segment.digest = store.put_blob(project, writer.finish()?)?;
    }
    Ok(())
}
