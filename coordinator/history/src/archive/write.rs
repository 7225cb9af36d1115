//! Appends segments to the archive.

use runyard_blobs::BlobStore;
use runyard_blobs::segment::{SegmentRecord, SegmentRef, SegmentWriter};
use runyard_replication::{ArchiveRecord, ArchiveWriteResult};
use runyard_state::entity::Archive;
use runyard_types::{Digest, ProjectName, decode, encode};

use super::format::{ArchiveError, ArchiveManifest};

/// Maximum number of segments in one manifest. Each new segment rewrites the manifest.
const SEGMENTS_MAX: usize = 256;
/// Limit on the total uncompressed size of a segment's records: half the maximum blob size. A
/// larger run continues in the next segment.
const SEGMENT_BYTES: usize = 8 << 20;

/// Durably appends `records` to the archive. The write has no effect until the state references the
/// new manifest. The first record must not be a task.
pub fn append(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    records: impl IntoIterator<Item = ArchiveRecord>,
    at_ms: u64,
) -> Result<ArchiveWriteResult, ArchiveError> {
    let manifest = match archive.manifest {
        Some(newest) => read_manifest(store, project, &newest)?,
        None => ArchiveManifest::default(),
    };
    let mut log =
        ArchiveWriter { store, project, at_ms, manifest, stored_digest: archive.manifest };

    let mut writer = SegmentWriter::new(archive.end)?;
    let mut segment_start = archive.end;
    let mut segment_bytes = 0;
    let mut replica_offsets = Vec::new();
    for record in records {
        let data = encode(&record);
        if segment_bytes > 0 && segment_bytes + data.len() > SEGMENT_BYTES {
            let next = SegmentWriter::new(writer.end())?;
            log.seal(segment_start, std::mem::replace(&mut writer, next))?;
            (segment_start, segment_bytes) = (writer.end(), 0);
        }

        segment_bytes += data.len();
        let offset = writer.end();
        if matches!(record, ArchiveRecord::Replica(_)) {
            replica_offsets.push(offset);
        }
        // Segments have the format of worker logs, whose `stderr` flag means nothing here.
        writer.push(&SegmentRecord {
            offset,
            at_ms,
            stderr: false,
            data: data.into(),
            dropped_bytes: 0,
        })?;
    }

    let end = writer.end();
    log.seal(segment_start, writer)?;
    let manifest = store.put_blob(project, encode(&log.manifest))?;
    publish_to_peers(store, project);
    Ok(ArchiveWriteResult { manifest, end, replica_offsets })
}

/// Makes the archive's current contents visible to the other coordinators, which also list archived
/// runs and serve them when there is no leader.
pub(super) fn publish_to_peers(store: &BlobStore, project: &ProjectName) {
    if store.is_shared()
        && let Err(error) = store.flush_journal(project)
    {
        tracing::warn!(%error, "failed to sync archive; other coordinators will see the new records later");
    }
}

/// Adds sealed segments to the newest manifest.
struct ArchiveWriter<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
    at_ms: u64,
    manifest: ArchiveManifest,
    /// The blob that holds `manifest`, if it is unchanged since it was stored.
    stored_digest: Option<Digest>,
}

impl ArchiveWriter<'_> {
    fn seal(&mut self, from: u64, writer: SegmentWriter) -> Result<(), ArchiveError> {
        let (to, lines) = (writer.end(), writer.lines());
        let digest = self.store.put_blob(self.project, writer.finish()?)?;

        if self.manifest.segments.len() >= SEGMENTS_MAX {
            let full_manifest = match self.stored_digest {
                Some(stored_digest) => stored_digest,
                None => self.store.put_blob(self.project, encode(&self.manifest))?,
            };
            self.manifest = ArchiveManifest { segments: Vec::new(), before: Some(full_manifest) };
        }

        self.manifest.segments.push(SegmentRef { from, to, digest, lines, last_at_ms: self.at_ms });
        self.stored_digest = None;
        Ok(())
    }
}

pub(super) fn read_manifest(
    store: &BlobStore,
    project: &ProjectName,
    digest: &Digest,
) -> Result<ArchiveManifest, ArchiveError> {
    Ok(decode("an archive manifest", &store.get_blob(project, digest)?)?)
}
