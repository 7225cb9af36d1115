//! Stores an artifact as it arrives.
//!
//! A project's `cell` is the state that its handles share, and a `draft` is its next commit.

use bytes::Bytes;
use runyard_blobs::chunk::{UNSPLIT_FILE_BYTES_MAX, split_into_chunks};
use runyard_blobs::store::CollectionGuard;
use runyard_blobs::{Chunk, ChunkRef, RelPath};
use runyard_transport::task::blocking;
use tokio::sync::OwnedSemaphorePermit;

use super::{ArtifactOwner, ProjectTracking};
use crate::error::TrackingError;
use crate::limits;

/// How much of an upload is held in memory before it is stored.
const BLOCK_BYTES: usize = 4 << 20;

/// An artifact that is being written. Dropping it, or an error, abandons the upload.
#[derive(Debug)]
pub struct ArtifactUpload {
    tracking: ProjectTracking,
    owner: ArtifactOwner,
    path: RelPath,
    stored_chunks: Vec<ChunkRef>,
    buffer: Vec<u8>,
    received_bytes: u64,
    /// Keeps garbage collection from deleting the stored chunks before the file is committed.
    guard: CollectionGuard,
    _permit: OwnedSemaphorePermit,
}

impl ProjectTracking {
    /// Starts to create or replace a file. It appears when [`ArtifactUpload::finish`] succeeds.
    pub async fn upload_artifact(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<ArtifactUpload, TrackingError> {
        let path = limits::parse_artifact_path(path)?;
        if path.is_empty() {
            return Err(TrackingError::Invalid("the artifact's path has no file name".to_owned()));
        }
        self.check_may_add_data()?;
        // Only checks that the owner accepts a file at this path.
        owner.writable_path(&self.snapshot().await?, &path)?;

        Ok(ArtifactUpload {
            _permit: self.cell.upload_permit()?,
            guard: self.cell.blobs.collection_guard(),
            tracking: self.clone(),
            owner: owner.clone(),
            path,
            stored_chunks: Vec::new(),
            buffer: Vec::new(),
            received_bytes: 0,
        })
    }
}

impl ArtifactUpload {
    /// Appends `data` to the file.
    pub async fn write(&mut self, data: &[u8]) -> Result<(), TrackingError> {
        self.received_bytes += data.len() as u64;
        if self.received_bytes > limits::ARTIFACT_BYTES_MAX {
            return Err(TrackingError::Invalid(format!(
                "an artifact can have at most {} GiB; split the file, or declare it as an output",
                limits::ARTIFACT_BYTES_MAX >> 30
            )));
        }

        self.buffer.extend_from_slice(data);
        if self.buffer.len() < BLOCK_BYTES {
            return Ok(());
        }

        self.tracking.check_may_add_data()?;
        let block = Bytes::from(std::mem::take(&mut self.buffer));
        let blobs = self.tracking.cell.blobs.clone();
        let store_task = blocking(move || {
            let (chunks, rest) = cut_leading_chunks(&block);
            let parts: Vec<ChunkRef> = chunks.iter().map(Chunk::reference).collect();
            blobs.put(chunks).map(|()| (parts, rest))
        });

        let (parts, rest) = store_task.await??;
        self.stored_chunks.extend(parts);
        self.buffer = rest;
        Ok(())
    }

    /// Commits the file.
    pub async fn finish(self) -> Result<(), TrackingError> {
        let Self {
            tracking,
            owner,
            path,
            mut stored_chunks,
            buffer,
            received_bytes,
            guard,
            _permit,
        } = self;
        let last_chunks = blocking(move || split_into_chunks(buffer.into())).await?;
        stored_chunks.extend(last_chunks.iter().map(Chunk::reference));
        if stored_chunks.iter().map(|part| u64::from(part.len)).sum::<u64>() != received_bytes {
            let message = "part of the artifact was not stored; upload it again";
            return Err(TrackingError::Unavailable(message.to_owned()));
        }

        tracking
            .commit_without_quota(move |draft| {
                draft.keep_until_committed(guard);
                draft.tree.put_file(
                    &owner.writable_path(&draft.data, &path)?,
                    &stored_chunks,
                    last_chunks,
                )
            })
            .await
    }
}

/// Cuts `block` where cutting the whole file would, so that equal files have equal digests. Also
/// returns the rest, which is too large to be mistaken for a small file of one chunk.
fn cut_leading_chunks(block: &Bytes) -> (Vec<Chunk>, Vec<u8>) {
    let mut chunks = split_into_chunks(block.clone());
    let mut rest_bytes = 0;
    while rest_bytes <= UNSPLIT_FILE_BYTES_MAX
        && let Some(last) = chunks.pop()
    {
        rest_bytes += last.data.len();
    }
    (chunks, block[block.len() - rest_bytes..].to_vec())
}
