//! The `Blobs` gRPC service, backed by a [`BlobStore`].
//!
//! Disk I/O and hashing run on a bounded number of blocking threads. Streamed messages carry at
//! most [`MESSAGE_DATA_BYTES_MAX`]. HTTP/2 window and frame sizes are configured by the server.
//!
//! In a *direct* transfer, the client uses presigned URLs of the store's bucket.

mod direct;
mod upload_owner;

use std::borrow::Borrow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use runyard_proto::v1::blobs_server::Blobs;
use runyard_proto::v1::{
    BeginDirectUploadRequest, BeginDirectUploadResponse, FindMissingRequest, FindMissingResponse,
    FinishDirectUploadRequest, FinishDirectUploadResponse, LocateChunksRequest,
    LocateChunksResponse, PackStatusRequest, PackStatusResponse, PresignChunksRequest,
    PresignChunksResponse, PutChunksRequest, PutChunksResponse, ReadChunksRequest,
    ReadChunksResponse, UploadPackRequest, UploadPackResponse,
};
use runyard_transport::retry::busy_status;
use runyard_transport::task::{BlockingError, blocking};
use runyard_transport::{FairLimiter, FairPermit};
use runyard_types::{Digest, ProjectName};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::{SendTimeoutError, TrySendError};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::chunk::Chunk;
use crate::pack::{PackId, decode_index, encode_index};
use crate::rebuild_status::rebuild_status;
use crate::store::{BlobStore, PackStatus, PackUpload, StoreError};
pub(crate) use direct::are_direct_transfers_on;
pub(crate) use upload_owner::ATTEMPT_HEADER;
use upload_owner::upload_owner;

/// Maximum bytes of data per streamed message.
pub const MESSAGE_DATA_BYTES_MAX: usize = 256 << 10;
/// Maximum concurrent streams. Further requests are shed with a hint to retry.
const STREAMS_MAX: usize = 256;
/// Maximum concurrent streams of one project; the share shrinks when several compete. This keeps
/// one project from starving the logs and results of others.
const STREAMS_PER_PROJECT_MAX: usize = STREAMS_MAX / 2;
/// A stream is aborted if the client sends or reads nothing for this long. The client then resumes
/// where it stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The kind of access that a request needs to a project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobAccess {
    Read,
    Write,
}

/// Authorizes a request's access to a project. Must not block.
pub type BlobAuthorizer = Arc<
    dyn Fn(&MetadataMap, &Extensions, &ProjectName, BlobAccess) -> Result<(), Status> + Send + Sync,
>;

/// Counts the bytes of chunks and packs that a service has received and sent, and the transfers
/// that bypass it.
#[derive(Debug, Default)]
pub struct BlobTraffic {
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// Bytes of the ranges for which download URLs were given out.
    pub presigned_bytes: AtomicU64,
    /// Packs that were uploaded to a presigned URL and verified.
    pub direct_uploads_stored: AtomicU64,
    /// Presigned uploads that their clients gave up.
    pub direct_uploads_abandoned: AtomicU64,
}

/// Serves a store's blobs over gRPC.
#[derive(Clone)]
pub struct BlobService {
    store: Arc<BlobStore>,
    authorizer: BlobAuthorizer,
    traffic: Arc<BlobTraffic>,
    stream_limiter: Arc<FairLimiter<ProjectName>>,
    idle_timeout: Duration,
    is_direct_allowed: bool,
}

impl std::fmt::Debug for BlobService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlobService").field("store", &self.store).finish_non_exhaustive()
    }
}

enum UploadEvent {
    /// An offset in the pack, and the bytes that belong there.
    Data(u64, Bytes),
    /// The client has sent all data.
    End,
}

impl BlobService {
    /// Creates a service for `store` that checks each request with `authorizer`.
    pub fn new(store: Arc<BlobStore>, authorizer: BlobAuthorizer) -> Self {
        let stream_limiter = FairLimiter::new(STREAMS_PER_PROJECT_MAX, STREAMS_MAX);
        let is_direct_allowed = are_direct_transfers_on();
        Self {
            store,
            authorizer,
            traffic: Arc::default(),
            stream_limiter,
            idle_timeout: IDLE_TIMEOUT,
            is_direct_allowed,
        }
    }

    /// Records the service's byte counts in `traffic`.
    #[must_use]
    pub fn with_traffic_counters(mut self, traffic: Arc<BlobTraffic>) -> Self {
        self.traffic = traffic;
        self
    }

    /// Sets the idle timeout for upload and download streams. The default is one minute.
    #[must_use]
    pub fn with_stream_idle_timeout(mut self, idle_timeout: Duration) -> Self {
        self.idle_timeout = idle_timeout;
        self
    }

    fn authorize(
        &self,
        metadata: &MetadataMap,
        extensions: &Extensions,
        project: &str,
        access: BlobAccess,
    ) -> Result<ProjectName, Status> {
        let project = ProjectName::new(project)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        (self.authorizer)(metadata, extensions, &project, access)?;
        Ok(project)
    }

    fn acquire_stream_permit(
        &self,
        project: &ProjectName,
    ) -> Result<FairPermit<ProjectName>, Status> {
        self.stream_limiter.try_acquire_for_owner(project.clone()).ok_or_else(|| {
            busy_status(format!(
                "project {project} has reached its limit of concurrent blob transfers; try again in a moment"
            ))
        })
    }

    /// Receives one pack from a stream of messages. The first message identifies the pack.
    pub async fn receive_pack<S>(
        &self,
        metadata: &MetadataMap,
        extensions: &Extensions,
        mut messages: S,
    ) -> Result<UploadPackResponse, Status>
    where
        S: Stream<Item = Result<UploadPackRequest, Status>> + Unpin + Send,
    {
        let first = next_message(&mut messages, self.idle_timeout).await?;
        let first =
            first.ok_or_else(|| Status::invalid_argument("the upload does not specify a pack"))?;
        let project = self.authorize(metadata, extensions, &first.project, BlobAccess::Write)?;
        let pack = parse_pack_id(&first.pack)?;
        let permit = self.acquire_stream_permit(&project)?;

        let (events_tx, events_rx) = mpsc::channel(8);
        let store = self.store.clone();
        let owner = upload_owner(metadata, extensions, &project);
        let writing = blocking(move || {
            let result = store
                .upload_pack(&project, pack, &first.index, first.size_bytes)
                .and_then(|upload| {
                    // `upload_pack` has rejected an invalid index.
                    let entries = decode_index(&first.index).unwrap_or_default();
                    store.record_upload(&project, &owner, entries.iter().map(|entry| entry.id))?;
                    write_pack(&upload, pack, first.size_bytes, events_rx)
                });
            drop(permit);
            result
        });

        let count_received = |data: &Bytes| {
            self.traffic.received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        };
        count_received(&first.data);
        // If the writer fails, it closes the channel; its error is returned below.
        let mut is_writer_alive =
            events_tx.send(UploadEvent::Data(first.offset, first.data)).await.is_ok();
        while is_writer_alive {
            match next_message(&mut messages, self.idle_timeout).await? {
                Some(message) => {
                    count_received(&message.data);
                    let event = UploadEvent::Data(message.offset, message.data);
                    is_writer_alive = events_tx.send(event).await.is_ok();
                }
                None => {
                    let _ = events_tx.send(UploadEvent::End).await;
                    break;
                }
            }
        }

        drop(events_tx);
        let chunks = task_result(writing.await)?;
        Ok(UploadPackResponse { chunks })
    }
}

async fn next_message<S>(
    messages: &mut S,
    idle_timeout: Duration,
) -> Result<Option<UploadPackRequest>, Status>
where
    S: Stream<Item = Result<UploadPackRequest, Status>> + Unpin,
{
    match tokio::time::timeout(idle_timeout, messages.next()).await {
        Ok(message) => message.transpose(),
        Err(_) => {
            Err(Status::deadline_exceeded("timed out waiting for upload data; resume the upload"))
        }
    }
}

fn write_pack(
    upload: &PackUpload,
    pack: PackId,
    size: u64,
    mut events_rx: mpsc::Receiver<UploadEvent>,
) -> Result<u64, StoreError> {
    while let Some(event) = events_rx.blocking_recv() {
        match event {
            UploadEvent::Data(offset, data) => upload.append(offset, &data)?,
            UploadEvent::End => return upload.finish(),
        }
    }
    // The client disconnected or timed out, so this error is never reported. The received data is
    // kept so that the upload can resume.
    let received = upload.status()?.received_bytes;
    Err(StoreError::UploadGap { pack, received, offset: size })
}

#[tonic::async_trait]
impl Blobs for BlobService {
    async fn find_missing(
        &self,
        request: Request<FindMissingRequest>,
    ) -> Result<Response<FindMissingResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project = self.authorize(&metadata, &extensions, &request.project, BlobAccess::Read)?;
        let ids = parse_digests(&request.chunks)?;

        let store = self.store.clone();
        let owner = upload_owner(&metadata, &extensions, &project);
        let lookup = blocking(move || {
            store.record_upload(&project, &owner, ids.iter().copied())?;
            store.try_find_missing(&project, &ids)
        });
        let missing = task_result(lookup.await)?;
        let missing = missing.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect();
        Ok(Response::new(FindMissingResponse { missing }))
    }

    async fn pack_status(
        &self,
        request: Request<PackStatusRequest>,
    ) -> Result<Response<PackStatusResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project =
            self.authorize(&metadata, &extensions, &request.project, BlobAccess::Write)?;
        let pack = parse_pack_id(&request.pack)?;

        let store = self.store.clone();
        let direct = self.offers_direct_transfers(&extensions);
        let lookup = blocking(move || {
            let PackStatus { complete, received_bytes } = store.pack_status(&project, pack)?;
            let mut response =
                PackStatusResponse { complete, received_bytes, file: String::new(), direct };
            // A client on this machine may write the pack straight into the store's file. That write
            // would not stop at the disk's reserve.
            let wants_local_file = request.beside && !store.raw_files().is_nearly_full();
            if wants_local_file && !store.can_presign_urls() && !complete && received_bytes == 0 {
                response.file =
                    store.partial_upload_file(&project, pack)?.to_string_lossy().into_owned();
            }
            Ok::<_, StoreError>(response)
        });
        task_result(lookup.await).map(Response::new)
    }

    async fn locate_chunks(
        &self,
        request: Request<LocateChunksRequest>,
    ) -> Result<Response<LocateChunksResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project = self.authorize(&metadata, &extensions, &request.project, BlobAccess::Read)?;

        let (store, ids) = (self.store.clone(), parse_digests(&request.chunks)?);
        let lookup = blocking(move || {
            let located = ids.iter().map_while(|id| store.locate_chunk_file(&project, id));
            Ok::<Vec<_>, StoreError>(located.collect())
        });

        let mut response = LocateChunksResponse::default();
        let mut entries = Vec::new();
        for (path, entry) in task_result(lookup.await)? {
            let path = path.to_string_lossy();
            // A tree's chunks are usually adjacent, so comparing with the last file is enough.
            if response.files.last().is_none_or(|last| *last != path) {
                response.files.push(path.into_owned());
            }
            // For each chunk, `file_of` has the index of its file in `files`.
            response.file_of.push(u32::try_from(response.files.len() - 1).unwrap_or(u32::MAX));
            entries.push(entry);
        }

        response.direct = self.offers_direct_transfers(&extensions);
        response.entries = encode_index(&entries).into();
        Ok(Response::new(response))
    }

    async fn upload_pack(
        &self,
        request: Request<Streaming<UploadPackRequest>>,
    ) -> Result<Response<UploadPackResponse>, Status> {
        let (metadata, extensions, messages) = request.into_parts();
        self.receive_pack(&metadata, &extensions, messages).await.map(Response::new)
    }

    async fn put_chunks(
        &self,
        request: Request<PutChunksRequest>,
    ) -> Result<Response<PutChunksResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project =
            self.authorize(&metadata, &extensions, &request.project, BlobAccess::Write)?;

        let stored = request.chunks.len() as u64;
        let bytes = request.chunks.iter().map(|chunk| chunk.len() as u64).sum();
        self.traffic.received_bytes.fetch_add(bytes, Ordering::Relaxed);

        let permit = self.acquire_stream_permit(&project)?;
        let store = self.store.clone();
        let owner = upload_owner(&metadata, &extensions, &project);
        let put = blocking(move || {
            let chunks: Vec<_> = request.chunks.into_iter().map(Chunk::new).collect();
            store.record_upload(&project, &owner, chunks.iter().map(|chunk| chunk.id))?;
            let result = store.put_chunks(&project, chunks);
            drop(permit);
            result
        });
        task_result(put.await)?;
        Ok(Response::new(PutChunksResponse { stored }))
    }

    async fn begin_direct_upload(
        &self,
        request: Request<BeginDirectUploadRequest>,
    ) -> Result<Response<BeginDirectUploadResponse>, Status> {
        self.begin_direct(request).await.map(Response::new)
    }

    async fn finish_direct_upload(
        &self,
        request: Request<FinishDirectUploadRequest>,
    ) -> Result<Response<FinishDirectUploadResponse>, Status> {
        self.finish_direct(request).await.map(Response::new)
    }

    async fn presign_chunks(
        &self,
        request: Request<PresignChunksRequest>,
    ) -> Result<Response<PresignChunksResponse>, Status> {
        self.presign(request).await.map(Response::new)
    }

    type ReadChunksStream =
        Pin<Box<dyn Stream<Item = Result<ReadChunksResponse, Status>> + Send + 'static>>;

    async fn read_chunks(
        &self,
        request: Request<ReadChunksRequest>,
    ) -> Result<Response<Self::ReadChunksStream>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let project = self.authorize(&metadata, &extensions, &request.project, BlobAccess::Read)?;
        let ids = parse_digests(&request.chunks)?;
        let permit = self.acquire_stream_permit(&project)?;

        let (responses_tx, stream) = mpsc::channel(8);
        let timed_out = Arc::new(AtomicBool::new(false));
        let traffic = self.traffic.clone();
        let sender = ChunkResponseSender {
            responses_tx,
            idle_timeout: self.idle_timeout,
            timed_out: timed_out.clone(),
            traffic,
        };

        let store = self.store.clone();
        blocking(move || {
            let mut rest = ids.as_slice();
            'reads: while !rest.is_empty() {
                let chunks = store.read_adjacent_chunks(&project, rest);
                let (read_ids, remaining_ids) = rest.split_at(chunks.len());
                for (id, data) in read_ids.iter().zip(chunks) {
                    let is_sent = match data {
                        Ok(data) => sender.send_chunk(id, &data),
                        Err(error) => {
                            // If the client has disconnected, the error is dropped.
                            sender.send(Err(store_status(&error)));
                            false
                        }
                    };
                    if !is_sent {
                        break 'reads;
                    }
                }
                rest = remaining_ids;
            }
            drop(permit);
        });

        // Polled only after all queued messages have been consumed.
        let timeout_error = std::iter::from_fn(move || {
            let text = "timed out waiting for the client to read the response; request the missing chunks again";
            timed_out.swap(false, Ordering::AcqRel).then(|| Err(Status::deadline_exceeded(text)))
        });
        let stream = ReceiverStream::new(stream).chain(tokio_stream::iter(timeout_error));
        Ok(Response::new(Box::pin(stream)))
    }
}

type ReadChunksResult = Result<ReadChunksResponse, Status>;

/// Sends chunks to a client from a blocking thread.
struct ChunkResponseSender {
    responses_tx: mpsc::Sender<ReadChunksResult>,
    idle_timeout: Duration,
    /// Set when the client has read nothing within the idle timeout.
    timed_out: Arc<AtomicBool>,
    traffic: Arc<BlobTraffic>,
}

impl ChunkResponseSender {
    /// Sends a chunk in messages of up to [`MESSAGE_DATA_BYTES_MAX`]. Returns `false` if the client
    /// disconnected or timed out.
    fn send_chunk(&self, id: &Digest, data: &Bytes) -> bool {
        let chunk = Bytes::copy_from_slice(id.as_bytes());
        let mut offset = 0;
        while offset < data.len() {
            let end = (offset + MESSAGE_DATA_BYTES_MAX).min(data.len());
            let response = ReadChunksResponse {
                chunk: chunk.clone(),
                offset: offset as u64,
                data: data.slice(offset..end),
                last: end == data.len(),
            };
            if !self.send(Ok(response)) {
                return false;
            }
            self.traffic.sent_bytes.fetch_add((end - offset) as u64, Ordering::Relaxed);
            offset = end;
        }
        true
    }

    /// Sends a message, blocking under backpressure for at most the idle timeout: a stalled client
    /// occupies a thread and one of the [`STREAMS_MAX`] slots.
    fn send(&self, response: ReadChunksResult) -> bool {
        let response = match self.responses_tx.try_send(response) {
            Ok(()) => return true,
            Err(TrySendError::Closed(_)) => return false,
            Err(TrySendError::Full(response)) => response,
        };

        let waiting = self.responses_tx.send_timeout(response, self.idle_timeout);
        match Handle::current().block_on(waiting) {
            Ok(()) => true,
            Err(SendTimeoutError::Closed(_)) => false,
            Err(SendTimeoutError::Timeout(_)) => {
                tracing::warn!("timed out waiting for client to read chunks; aborting response");
                self.timed_out.store(true, Ordering::Release);
                false
            }
        }
    }
}

fn parse_digests(ids: &[Bytes]) -> Result<Vec<Digest>, Status> {
    let ids: Result<_, _> = ids.iter().map(|id| Digest::from_slice(id)).collect();
    ids.map_err(|error| Status::invalid_argument(error.to_string()))
}

fn parse_pack_id(bytes: &[u8]) -> Result<PackId, Status> {
    PackId::from_slice(bytes).ok_or_else(|| {
        Status::invalid_argument("a pack ID must be the 32-byte BLAKE3 digest of its index")
    })
}

/// Converts the failure of a blocking store call, or of its task, into a status.
fn task_result<T>(
    joined: Result<Result<T, impl Borrow<StoreError>>, BlockingError>,
) -> Result<T, Status> {
    let result = joined.map_err(|error| {
        tracing::error!(%error, "blob task failed");
        Status::internal("internal blob store error; see the coordinator's log")
    })?;
    result.map_err(|error| store_status(error.borrow()))
}

fn store_status(error: &StoreError) -> Status {
    let text = error.to_string();
    match error {
        StoreError::NotFound(_) => Status::not_found(text),
        StoreError::Corrupt(_) => Status::data_loss(text),
        StoreError::BadPack { source: Some(_), .. } => Status::invalid_argument(text),
        // The data was corrupted in transit, so a retry may succeed.
        StoreError::BadPack { source: None, .. } => Status::aborted(text),
        StoreError::UploadGap { .. } => Status::out_of_range(text),
        StoreError::ChunkSize(_) | StoreError::CacheEntrySize(..) | StoreError::Tree(_) => {
            Status::invalid_argument(text)
        }
        StoreError::TooManyUploads(_) => busy_status(text),
        StoreError::IndexRebuilding => rebuild_status(text),
        StoreError::Fenced { .. }
        | StoreError::ReadOnly(_)
        | StoreError::CatchingUp
        | StoreError::IndexAccess { .. }
        | StoreError::Pending
        | StoreError::Overloaded => Status::unavailable(text),
        StoreError::Bucket(_) => {
            tracing::error!(%error, "request to the blob store failed");
            let text = format!("the coordinator {text}");
            if error.is_full() {
                Status::resource_exhausted(text)
            } else {
                Status::unavailable(text)
            }
        }
        StoreError::Io { .. } if error.is_full() => {
            tracing::error!(%error, "blob store disk is full");
            Status::resource_exhausted(
                "the coordinator's blob store is full; free disk space, for example with `runyard storage gc \
                 --grace 1s`, or move it to a larger disk (see docs/guide/recover.md)",
            )
        }
        StoreError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            tracing::error!(error = error as &dyn std::error::Error, "blob store is unavailable");
            Status::unavailable(
                "the coordinator cannot find its blob directory; check that it is mounted, then try again",
            )
        }
        StoreError::Io { .. }
        | StoreError::InUse(_)
        | StoreError::Lock(..)
        | StoreError::Format(..)
        | StoreError::Unsuitable { .. }
        | StoreError::InvalidLocation(_)
        | StoreError::Unreadable { .. }
        | StoreError::NewerFormat { .. } => {
            tracing::error!(error = error as &dyn std::error::Error, "blob store operation failed");
            Status::internal("internal blob store error; see the coordinator's log")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{StoreError, store_status};
    use crate::TransferError;

    #[test]
    fn client_tells_an_index_rebuild_from_other_outages() {
        let received = |error: StoreError| TransferError::Remote {
            operation: "upload",
            source: store_status(&error),
        };
        assert!(received(StoreError::IndexRebuilding).is_index_rebuilding());
        assert!(!received(StoreError::Overloaded).is_index_rebuilding());
    }
}
