//! Uploads a pack to a presigned URL, and has the coordinator verify it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{CONTENT_LENGTH, ETAG};
use reqwest::{Body, Method};
use runyard_proto::v1::{BeginDirectUploadRequest, FinishDirectUploadRequest};
use tokio::sync::Notify;
use tonic::Code;

use super::{DirectFailure, DirectRoute, check_status};
use crate::client::RemoteStore;
use crate::pack::Pack;

/// An upload is given up if the store takes no data, or does not answer, for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

impl DirectRoute {
    /// Returns whether the pack is now verified and in the store.
    pub(in crate::client) async fn upload(&self, remote: &RemoteStore, pack: &Pack) -> bool {
        let mut failed_attempts = 0;
        while !self.is_paused() {
            let Err(failure) = self.try_upload(remote, pack).await else { return true };
            failed_attempts += 1;
            if !self.should_retry(failure, failed_attempts).await {
                break;
            }
        }
        false
    }

    async fn try_upload(&self, remote: &RemoteStore, pack: &Pack) -> Result<(), DirectFailure> {
        let project = remote.project();
        let pack_id = Bytes::copy_from_slice(pack.id.as_bytes());
        let mut client = remote.client();
        let begin = BeginDirectUploadRequest {
            project: project.clone(),
            pack: pack_id.clone(),
            size_bytes: pack.size,
        };
        let upload = client.begin_direct_upload(remote.request(begin)).await;
        let upload = upload.map_err(|_| DirectFailure::Declined)?.into_inner();
        let is_declined = upload.url.is_empty();
        if is_declined {
            return Err(DirectFailure::Declined);
        }

        let put_result = self.put(&upload.url, pack).await;
        // Without an ETag, this request abandons the upload.
        let etag = put_result.as_ref().cloned().unwrap_or_default();
        let finish =
            FinishDirectUploadRequest { project, pack: pack_id, ticket: upload.ticket, etag };
        let finished = client.finish_direct_upload(remote.request(finish)).await;

        put_result?;
        match finished {
            Ok(_) => Ok(()),
            // The data was damaged on its way, or another coordinator is the leader now.
            Err(status) if status.code() == Code::Aborted => {
                Err(DirectFailure::Retryable(status.message().to_owned()))
            }
            Err(_) => Err(DirectFailure::Declined),
        }
    }

    /// Sends the pack, and returns the ETag that the store gave it.
    async fn put(&self, url: &str, pack: &Pack) -> Result<String, DirectFailure> {
        let progress = Arc::new(Notify::new());
        let notify = progress.clone();
        let parts = pack.buffers.clone().into_iter().map(move |part| {
            notify.notify_one();
            Ok::<Bytes, Infallible>(part)
        });
        let body = Body::wrap_stream(futures::stream::iter(parts));
        let request = self.request(Method::PUT, url, pack.size)?;
        let sending = request.header(CONTENT_LENGTH, pack.size).body(body).send();

        let stalled = async {
            while tokio::time::timeout(STALL_TIMEOUT, progress.notified()).await.is_ok() {}
        };
        // Either future may be dropped: a part of a pack is never visible.
        let response = tokio::select! {
            response = sending => response?,
            () = stalled => return Err(DirectFailure::Unreachable("the upload stalled".to_owned())),
        };

        check_status(&response)?;
        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
        let etag = etag.filter(|etag| !etag.is_empty()).map(str::to_owned);
        etag.ok_or_else(|| DirectFailure::Unreachable("the answer has no ETag".to_owned()))
    }
}
