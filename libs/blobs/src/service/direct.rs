//! The requests that hand out presigned URLs and verify what was uploaded to them.
//!
//! A *ticket* identifies an upload from its beginning to its end. An empty response tells the
//! client to transfer through the coordinator instead.

use std::sync::atomic::Ordering;

use runyard_proto::v1::{
    BeginDirectUploadRequest, BeginDirectUploadResponse, FinishDirectUploadRequest,
    FinishDirectUploadResponse, PresignChunksRequest, PresignChunksResponse,
};
use runyard_transport::ConnectInfo;
use runyard_transport::task::blocking;
use tonic::{Extensions, Request, Status};

use super::{BlobAccess, BlobService, parse_digests, parse_pack_id, task_result, upload_owner};
use crate::store::StoreError;

/// Set this variable to `0` to switch direct transfers off: on a client for that client, and on a
/// coordinator for all.
const DIRECT_TRANSFERS_VAR: &str = "RUNYARD_DIRECT_TRANSFERS";
/// Bounds the work of one request.
const CHUNKS_MAX: usize = 4096;

pub(crate) fn are_direct_transfers_on() -> bool {
    !matches!(std::env::var(DIRECT_TRANSFERS_VAR).as_deref(), Ok("0" | "false"))
}

impl BlobService {
    pub(super) fn offers_direct_transfers(&self, extensions: &Extensions) -> bool {
        // On another machine, a loopback URL would send packs to any process that has that port.
        let connection = extensions.get::<ConnectInfo>();
        let is_remote =
            connection.is_some_and(|info| !info.peer_addr.ip().to_canonical().is_loopback());
        self.is_direct_allowed
            && self.store.can_presign_urls()
            && self.store.accepts_presigned_urls()
            && !(is_remote && self.store.is_bucket_on_loopback())
    }

    pub(super) async fn begin_direct(
        &self,
        request: Request<BeginDirectUploadRequest>,
    ) -> Result<BeginDirectUploadResponse, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project =
            self.authorize(&metadata, &extensions, &request.project, BlobAccess::Write)?;
        let pack = parse_pack_id(&request.pack)?;
        if !self.offers_direct_transfers(&extensions) {
            return Ok(BeginDirectUploadResponse::default());
        }

        let permit = self.acquire_stream_permit(&project)?;
        let store = self.store.clone();
        let begin = blocking(move || {
            let _permit = permit;
            store.begin_direct_upload(&project, pack, request.size_bytes)
        });
        let upload = task_result(begin.await)?;
        let (url, ticket) = upload.map(|upload| (upload.url, upload.ticket)).unwrap_or_default();
        Ok(BeginDirectUploadResponse { url, ticket })
    }

    pub(super) async fn finish_direct(
        &self,
        request: Request<FinishDirectUploadRequest>,
    ) -> Result<FinishDirectUploadResponse, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project =
            self.authorize(&metadata, &extensions, &request.project, BlobAccess::Write)?;
        let pack = parse_pack_id(&request.pack)?;

        let permit = self.acquire_stream_permit(&project)?;
        let owner = upload_owner(&metadata, &extensions, &project);
        let (store, traffic) = (self.store.clone(), self.traffic.clone());
        let finish = blocking(move || {
            let _permit = permit;
            // A client gives up its upload by sending no ETag.
            if request.etag.is_empty() {
                store.abandon_direct_upload(&project, &request.ticket);
                traffic.direct_uploads_abandoned.fetch_add(1, Ordering::Relaxed);
                return Ok(0);
            }

            let chunks = store.adopt_direct_upload(
                &project,
                pack,
                &request.ticket,
                &request.etag,
                &owner,
            )?;
            traffic.direct_uploads_stored.fetch_add(1, Ordering::Relaxed);
            Ok::<_, StoreError>(chunks)
        });
        let chunks = task_result(finish.await)?;
        Ok(FinishDirectUploadResponse { chunks })
    }

    /// Responds with *windows*: consecutive groups of the requested chunks, each with the presigned
    /// byte ranges that hold them.
    pub(super) async fn presign(
        &self,
        request: Request<PresignChunksRequest>,
    ) -> Result<PresignChunksResponse, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project = self.authorize(&metadata, &extensions, &request.project, BlobAccess::Read)?;
        let ids = parse_digests(&request.chunks[..request.chunks.len().min(CHUNKS_MAX)])?;
        if !self.offers_direct_transfers(&extensions) {
            return Ok(PresignChunksResponse::default());
        }

        let permit = self.acquire_stream_permit(&project)?;
        let store = self.store.clone();
        let presign = blocking(move || {
            let _permit = permit;
            store.presign_windows(&project, &ids)
        });
        let windows = task_result(presign.await)?;

        let ranges = windows.iter().flat_map(|window| &window.ranges);
        let bytes = ranges.map(|range| range.end - range.start).sum();
        self.traffic.presigned_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(PresignChunksResponse { windows })
    }
}
