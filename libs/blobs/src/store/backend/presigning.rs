//! The requests behind transfers that clients make directly with the bucket.

use std::time::Duration;

use object_store::multipart::PartId;
use object_store::{MultipartId, ObjectStoreExt as _};

use super::bucket::if_present;
use super::{BucketBackend, PackReadError};
use crate::pack::{PackEntry, PackError, PackId, verify_pack};
use crate::store::StoreError;

impl BucketBackend {
    /// Starts a multipart upload of `name`. Returns its ID and the URL for its only part.
    pub(in crate::store) fn presign_upload(
        &self,
        name: &str,
        size: u64,
        ttl: Duration,
    ) -> Result<(MultipartId, String), StoreError> {
        let client = self.client.clone();
        self.request("write", name, |server, path| async move {
            let upload = server.create_multipart(&path).await?;
            let query = [("partNumber", "1"), ("uploadId", upload.as_str())];
            let url = client.presign_upload(&path, &query, size, ttl).await?;
            Ok((upload, url.to_string()))
        })
    }

    /// Turns the uploaded part into the file `name`, after which its URL no longer works.
    pub(in crate::store) fn complete_upload(
        &self,
        name: &str,
        upload: &MultipartId,
        etag: &str,
    ) -> Result<(), StoreError> {
        let upload = upload.clone();
        let parts = vec![PartId { content_id: etag.to_owned() }];
        self.request("write", name, |server, path| async move {
            server.complete_multipart(&path, &upload, parts).await.map(drop)
        })
    }

    /// Frees an incomplete upload, if the server can be reached.
    pub(in crate::store) fn abort_upload(&self, name: &str, upload: &MultipartId) {
        let upload = upload.clone();
        let aborted = self.request("abort the upload of", name, |server, path| async move {
            server.abort_multipart(&path, &upload).await
        });
        if let Err(error) = if_present(aborted) {
            tracing::warn!(%error, "failed to abort direct upload");
        }
    }

    /// Reads the file `name`, and verifies that it is the pack `id` of `size` bytes.
    pub(in crate::store) fn verify_upload(
        &self,
        name: &str,
        id: PackId,
        size: u64,
    ) -> Result<Vec<PackEntry>, PackReadError> {
        // Only a limited number of threads may wait for the bucket at once.
        let _permit = self.acquire_bucket_permit()?;
        let _reserved_memory = self.transfer_memory.reserve(size);
        let result = self.request("read", name, |server, path| async move {
            let response = server.get(&path).await?;
            // Not every server enforces the signed length.
            if response.meta.size == size { response.bytes().await.map(Some) } else { Ok(None) }
        });

        let data = if_present(result)?.ok_or_else(PackReadError::missing)?;
        let data = data.ok_or(PackError::Malformed("size differs from the declared one"))?;
        let entries = verify_pack(&data, id)?;
        self.cache_small_pack(name, &[data]);
        Ok(entries)
    }
}
