//! Lets clients move packs to and from a bucket without the coordinator in between.
//!
//! A direct upload is a multipart upload with one part. Only the coordinator can complete it, and
//! the client's URL stops working when it does, so the bytes cannot change after they are verified.
//! The coordinator reads them back, verifies them, and then writes the marker that makes the pack
//! part of the store.
//!
//! A writer is *fenced* once another coordinator has taken over writing the store.

use std::collections::HashMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_types::ProjectName;

use super::backend::{BucketBackend, PackReadError, is_missing};
use super::project::{ProjectStore, ProjectWriter};
use super::upload::check_size;
use super::{BlobStore, PackName, StoreError, UploadOwner};
use crate::pack::{PackEntry, PackId};

/// How long a presigned URL is valid.
pub const DIRECT_URL_TTL: Duration = Duration::from_secs(15 * 60);
/// How long an upload may stay open. Its transfer may start just before its URL expires.
const OPEN_UPLOAD_TTL: Duration = Duration::from_secs(30 * 60);
/// Maximum open uploads per project, including those whose clients have died.
const OPEN_UPLOADS_MAX: usize = 1_024;
const ETAG_BYTES_MAX: usize = 256;

/// Permission to upload one pack to the bucket.
#[derive(Clone)]
pub struct DirectUpload {
    /// Takes one `PUT` of the whole pack.
    pub url: String,
    /// Identifies the upload to [`BlobStore::adopt_direct_upload`].
    pub ticket: String,
}

// The URL is a credential.
impl std::fmt::Debug for DirectUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirectUpload").field("ticket", &self.ticket).finish_non_exhaustive()
    }
}

/// A direct upload that has been neither adopted nor aborted.
#[derive(Debug)]
pub(super) struct OpenDirectUpload {
    multipart_id: String,
    size: u64,
    started_at: Instant,
}

pub(super) type OpenDirectUploads = HashMap<PackName, OpenDirectUpload>;

fn open_uploads(writer: &ProjectWriter) -> MutexGuard<'_, OpenDirectUploads> {
    writer.direct_uploads.lock().unwrap_or_else(PoisonError::into_inner)
}

fn rejection(pack: PackId, reason: impl std::fmt::Display) -> StoreError {
    StoreError::BadPack { pack, reason: format!("{reason}; upload it again"), source: None }
}

impl BlobStore {
    /// Returns whether the store can give out presigned URLs.
    pub fn can_presign_urls(&self) -> bool {
        self.raw_files().is_bucket()
    }

    /// Starts the direct upload of a pack of `size` bytes. Returns `None` for a directory.
    pub fn begin_direct_upload(
        &self,
        project: &ProjectName,
        pack: PackId,
        size: u64,
    ) -> Result<Option<DirectUpload>, StoreError> {
        let Some(bucket) = self.raw_files().backend.as_bucket() else { return Ok(None) };
        check_size(pack, size)?;
        let (project, writer) = self.project_and_writer(project)?;

        let aborts_max = 2;
        project.abort_expired_direct_uploads(&writer, aborts_max);
        let open_count = open_uploads(&writer).len();
        if open_count >= OPEN_UPLOADS_MAX {
            return Err(StoreError::TooManyUploads(open_count));
        }

        let name = PackName::unique_direct(pack);
        let (multipart_id, url) =
            bucket.presign_upload(&project.pack_file(name), size, DIRECT_URL_TTL)?;
        let upload = OpenDirectUpload { multipart_id, size, started_at: Instant::now() };
        open_uploads(&writer).insert(name, upload);
        Ok(Some(DirectUpload { url, ticket: name.to_string() }))
    }

    /// Verifies a direct upload, makes the pack visible, and returns its number of chunks. `etag` is
    /// from the response to the client's `PUT`. May be repeated after a transient error.
    pub fn adopt_direct_upload(
        &self,
        project: &ProjectName,
        pack: PackId,
        ticket: &str,
        etag: &str,
        owner: &UploadOwner,
    ) -> Result<u64, StoreError> {
        let (project, writer) = self.project_and_writer(project)?;
        project.index.wait_for_capacity()?;
        let name = PackName::parse(ticket).filter(|name| name.id == pack);
        let open_upload = name.and_then(|name| open_uploads(&writer).remove_entry(&name));
        let (Some(bucket), Some((name, upload))) = (project.files.backend.as_bucket(), open_upload)
        else {
            // The client may have missed the first answer.
            let chunks = project.pack_chunk_count(pack)?;
            let chunks = chunks.ok_or_else(|| rejection(pack, "its direct upload is not known"))?;
            return writer.write_claim.unless_fenced(Ok(chunks));
        };

        match writer
            .write_claim
            .unless_fenced(project.complete_and_verify(bucket, name, &upload, etag))
        {
            Ok(entries) => {
                self.record_upload(&project.name, owner, entries.iter().map(|entry| entry.id))?;
                project.index_written_pack(name, &entries);
                Ok(entries.len() as u64)
            }
            Err(error) => {
                if error.is_transient() {
                    open_uploads(&writer).insert(name, upload);
                }
                Err(error)
            }
        }
    }

    /// Frees a direct upload that its client has given up.
    pub fn abandon_direct_upload(&self, project: &ProjectName, ticket: &str) {
        if let Some(project) = self.existing_project(project)
            && let (Some(writer), Some(name)) = (project.writer(), PackName::parse(ticket))
        {
            project.abort_direct_upload(&writer, name);
        }
    }
}

impl ProjectStore {
    fn complete_and_verify(
        &self,
        bucket: &BucketBackend,
        name: PackName,
        upload: &OpenDirectUpload,
        etag: &str,
    ) -> Result<Vec<PackEntry>, StoreError> {
        let file = self.pack_file(name);
        if etag.len() > ETAG_BYTES_MAX {
            bucket.abort_upload(&file, &upload.multipart_id);
            return Err(rejection(name.id, "its ETag is too long"));
        }

        // A repeated request fails although the first has succeeded, so the read decides.
        let completed = bucket.complete_upload(&file, &upload.multipart_id, etag);
        match (bucket.verify_upload(&file, name.id, upload.size), completed) {
            (Ok(entries), _) => {
                self.files.backend.create_marker(&self.verified_marker_file(name))?;
                Ok(entries)
            }
            (Err(PackReadError::Unavailable(error)), _) => Err(error),
            (Err(PackReadError::Damaged(damage)), Err(error)) if is_missing(&damage) => {
                let is_retryable = match &error {
                    StoreError::Bucket(cause) => cause.is_transient() || error.is_full(),
                    error => error.is_transient(),
                };
                if is_retryable {
                    return Err(error);
                }
                bucket.abort_upload(&file, &upload.multipart_id);
                Err(rejection(name.id, error))
            }
            (Err(PackReadError::Damaged(damage)), _) => {
                // Without a marker the file is ignored, and it is swept later if this fails.
                let _ = self.files.backend.delete(&file);
                Err(rejection(name.id, damage))
            }
        }
    }

    fn abort_direct_upload(&self, writer: &ProjectWriter, name: PackName) {
        let upload = open_uploads(writer).remove(&name);
        if let (Some(bucket), Some(upload)) = (self.files.backend.as_bucket(), upload) {
            bucket.abort_upload(&self.pack_file(name), &upload.multipart_id);
        }
    }

    /// Aborts up to `count_max` uploads that have been open for too long.
    pub(super) fn abort_expired_direct_uploads(&self, writer: &ProjectWriter, count_max: usize) {
        let uploads = open_uploads(writer);
        let expired =
            uploads.iter().filter(|(_, upload)| upload.started_at.elapsed() > OPEN_UPLOAD_TTL);
        let expired: Vec<PackName> = expired.map(|(name, _)| *name).take(count_max).collect();
        drop(uploads);
        expired.into_iter().for_each(|name| self.abort_direct_upload(writer, name));
    }
}
