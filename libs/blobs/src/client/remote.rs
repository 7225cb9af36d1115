//! RPC client for one project's blobs on a coordinator, with retries for transient errors.
//!
//! Two shortcuts keep data off the connection. The *local fast path* uses the store's files on the
//! same machine, and *direct transfers* use presigned URLs of its object store.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use runyard_proto::v1::blobs_client::BlobsClient;
use runyard_proto::v1::{
    FindMissingRequest, LocateChunksRequest, PackStatusRequest, PutChunksRequest,
    ReadChunksRequest, UploadPackRequest,
};
use runyard_transport::task::blocking;
use runyard_types::{AttemptKey, Digest, ProjectName};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{KeyAndValueRef, MetadataMap};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::direct::DirectRoute;
use super::local_fast_path::{ChunkLocations, write_pack};
use super::pack_codec::{PackCodec, PackMessage, PackSlicer};
use super::packer::{UploadUnit, pack_for_upload};
use super::retry::FailureCounts;
use super::{ProgressMeter, TransferError, TransferRetryPolicy};
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{Pack, PackBuilder};
use crate::service::ATTEMPT_HEADER;

/// Maximum chunk IDs per request; far below the message size limit.
const IDS_MAX: usize = 16_384;
/// Maximum bytes of loose chunks per request. The message size limit is 4 MiB.
const PUT_BYTES_MAX: usize = 3 << 20;
/// An upper bound of the protobuf framing around each loose chunk.
const CHUNK_FRAMING_BYTES: usize = 16;

/// A client for one project's blobs on a coordinator.
#[derive(Debug, Clone)]
pub struct RemoteStore {
    client: BlobsClient<Channel>,
    channel: Channel,
    project: ProjectName,
    metadata: MetadataMap,
    retry: TransferRetryPolicy,
    /// Limits concurrent pack transfers. An upload holds a permit while sending, but not while the
    /// server fsyncs.
    upload_permits: Arc<Semaphore>,
    /// How this process can read the store, once probed. `None` disables the local fast path.
    store_access: Option<Arc<OnceCell<StoreAccess>>>,
    /// `None` disables direct transfers.
    direct: Option<Arc<DirectRoute>>,
}

/// The fastest way to read a store.
#[derive(Debug, Clone, Copy)]
enum StoreAccess {
    /// Its files are readable from this process: the local fast path.
    Files,
    PresignedUrls,
    Coordinator,
}

/// Maximum packs being transferred at once. With more, they would all arrive together and the
/// connection would then sit idle during their fsyncs.
const PACK_UPLOAD_CONCURRENCY: usize = 2;

impl RemoteStore {
    /// Creates a client for the blobs of `project` over `channel`.
    pub fn new(channel: Channel, project: ProjectName) -> Self {
        Self {
            client: BlobsClient::new(channel.clone()),
            channel,
            project,
            metadata: MetadataMap::new(),
            retry: TransferRetryPolicy::default(),
            upload_permits: Arc::new(Semaphore::new(PACK_UPLOAD_CONCURRENCY)),
            store_access: Some(Arc::default()),
            direct: DirectRoute::process_wide(),
        }
    }

    /// Disables the local fast path and direct transfers, so that all data goes over the connection.
    #[must_use]
    pub fn without_local_fast_path(mut self) -> Self {
        self.store_access = None;
        self.direct = None;
        self
    }

    /// Makes direct transfers use `route` instead of the one that the process shares.
    #[must_use]
    pub fn with_direct_route(mut self, route: Arc<DirectRoute>) -> Self {
        self.direct = Some(route);
        self
    }

    pub(crate) fn may_use_local_fast_path(&self) -> bool {
        self.store_access.is_some()
    }

    /// Returns a client with only the shortcut that this store offers: the local fast path, direct
    /// transfers or neither. The first call probes the place of `chunk`.
    pub(crate) async fn for_download(&self, chunk: &Digest) -> Self {
        let Some(store_access) = &self.store_access else { return self.clone() };
        match store_access.get_or_init(|| self.probe(chunk)).await {
            StoreAccess::Files => Self { direct: None, ..self.clone() },
            StoreAccess::PresignedUrls => Self { store_access: None, ..self.clone() },
            StoreAccess::Coordinator => self.clone().without_local_fast_path(),
        }
    }

    async fn probe(&self, chunk: &Digest) -> StoreAccess {
        let ids = [*chunk];
        let message = LocateChunksRequest { project: self.project(), chunks: wire_ids(&ids) };
        let Ok(response) = self.client().locate_chunks(self.request(message)).await else {
            return StoreAccess::Coordinator;
        };
        if response.get_ref().direct {
            return StoreAccess::PresignedUrls;
        }

        let locations = ChunkLocations::from_response(response.into_inner(), &ids);
        let can_read = blocking(move || locations.is_some_and(|locations| locations.can_read()));
        match can_read.await.map_err(TransferError::from) {
            Ok(true) => StoreAccess::Files,
            Ok(false) | Err(_) => StoreAccess::Coordinator,
        }
    }

    /// Locates a prefix of `ids` in the store's files. Returns `None` on failure; the fallback read
    /// over the network then reports the cause.
    async fn locate(&self, ids: &[Digest]) -> Option<ChunkLocations> {
        let message = LocateChunksRequest { project: self.project(), chunks: wire_ids(ids) };
        let response = self.client.clone().locate_chunks(self.request(message)).await.ok()?;
        ChunkLocations::from_response(response.into_inner(), ids)
    }

    /// Sends `metadata` (such as a token) with every request.
    #[must_use]
    pub fn with_metadata(mut self, metadata: MetadataMap) -> Self {
        self.metadata = metadata;
        self
    }

    /// Names the attempt for which an agent uploads. Collection spares the uploads until it ends.
    #[must_use]
    pub fn for_attempt(mut self, attempt: &AttemptKey) -> Self {
        // Without the header, they are spared until all attempts of the project have ended.
        if let Ok(name) = attempt.to_string().parse() {
            self.metadata.insert(ATTEMPT_HEADER, name);
        }
        self
    }

    /// Sets the retry policy.
    #[must_use]
    pub fn with_retry(mut self, retry: TransferRetryPolicy) -> Self {
        self.retry = retry;
        self
    }

    pub(super) fn client(&self) -> BlobsClient<Channel> {
        self.client.clone()
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        for pair in self.metadata.iter() {
            match pair {
                KeyAndValueRef::Ascii(key, value) => {
                    request.metadata_mut().append(key, value.clone());
                }
                KeyAndValueRef::Binary(key, value) => {
                    request.metadata_mut().append_bin(key, value.clone());
                }
            }
        }
        request
    }

    /// Returns the chunks among `ids` that the project lacks.
    pub async fn find_missing(&self, ids: &[Digest]) -> Result<Vec<Digest>, TransferError> {
        let mut missing = Vec::new();
        for ids in ids.chunks(IDS_MAX) {
            let message = FindMissingRequest { project: self.project(), chunks: wire_ids(ids) };
            let response = self
                .call_with_retries("query missing chunks", async |mut client| {
                    client.find_missing(self.request(message.clone())).await
                })
                .await?;
            for id in &response.missing {
                missing.push(Digest::from_slice(id).map_err(|_| TransferError::Protocol)?);
            }
        }
        Ok(missing)
    }

    /// Stores chunks with unary requests of at most 3 MiB each, for uploads too small to justify a
    /// pack.
    pub(crate) async fn put_chunks(&self, chunks: &[Chunk]) -> Result<(), TransferError> {
        let mut rest = chunks;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |chunk: &&Chunk| {
                bytes += chunk.data.len() + CHUNK_FRAMING_BYTES;
                bytes <= PUT_BYTES_MAX
            };
            let count = rest.iter().take_while(fits).count().max(1);

            let chunks = rest[..count].iter().map(|chunk| chunk.data.clone()).collect();
            let message = PutChunksRequest { project: self.project(), chunks };
            self.call_with_retries("store chunks", async |mut client| {
                client.put_chunks(self.request(message.clone())).await
            })
            .await?;
            rest = &rest[count..];
        }
        Ok(())
    }

    /// Stores a single non-empty blob, such as a segment, manifest or record. The blob is durable
    /// on return.
    pub async fn put_blob(&self, data: impl Into<Bytes>) -> Result<Digest, TransferError> {
        let chunk = Chunk::new(data.into());
        if chunk.data.is_empty() || chunk.data.len() > CHUNK_BYTES_MAX {
            let text =
                format!("blob size must be 1 to {CHUNK_BYTES_MAX} bytes, got {}", chunk.data.len());
            let source = Status::invalid_argument(text);
            return Err(TransferError::Remote { operation: "store a blob", source });
        }

        let id = chunk.id;
        if chunk.data.len() <= PUT_BYTES_MAX - CHUNK_FRAMING_BYTES {
            self.put_chunks(&[chunk]).await?;
            return Ok(id);
        }

        let io_error = |source| TransferError::Io { operation: "build a pack", source };
        let pack = blocking(move || {
            let mut builder = PackBuilder::new()?;
            builder.push(&chunk);
            Ok(builder.finish())
        });
        let pack = pack.await?.map_err(io_error)?;
        let unobserved_meter = ProgressMeter::new(0, 0, None);
        self.upload_pack(&pack, &unobserved_meter).await?;
        Ok(id)
    }

    /// Fetches and verifies a blob. Retries once if the data is corrupt.
    pub async fn get_blob(&self, id: &Digest) -> Result<Bytes, TransferError> {
        for _ in 0..2 {
            let (chunks_tx, mut chunks_rx) = mpsc::channel(1);
            let read = self.read_chunks(vec![*id], chunks_tx);
            let (read, chunk) = tokio::join!(read, chunks_rx.recv());
            read?;
            let data = chunk.ok_or(TransferError::Protocol)?;
            if Digest::of(&data) == *id {
                return Ok(data);
            }
        }
        Err(TransferError::Corrupt { chunk: *id, path: "a blob".into() })
    }

    /// Like [`Self::put_blob`] for several blobs. Sends only those that the project lacks.
    pub async fn put_blobs(&self, mut blobs: Vec<Chunk>) -> Result<(), TransferError> {
        let ids: Vec<Digest> = blobs.iter().map(|blob| blob.id).collect();
        let mut missing: HashSet<Digest> = self.find_missing(&ids).await?.into_iter().collect();
        blobs.retain(|blob| missing.remove(&blob.id));

        // There are no more units than blobs, so the packer never waits.
        let (units_tx, mut units_rx) = mpsc::channel(blobs.len().max(1));
        let (blobs_tx, blobs_rx) = mpsc::channel(1);
        blobs_tx.try_send(blobs).map_err(|_| TransferError::Aborted)?;
        drop(blobs_tx);
        blocking(move || pack_for_upload(blobs_rx, &units_tx)).await??;

        let unobserved_meter = ProgressMeter::new(0, 0, None);
        while let Some(unit) = units_rx.recv().await {
            match unit {
                UploadUnit::Pack(pack) => self.upload_pack(&pack, &unobserved_meter).await?,
                UploadUnit::Loose(chunks) => self.put_chunks(&chunks).await?,
            }
        }
        Ok(())
    }

    /// Like [`Self::get_blob`] for several blobs, which share requests.
    pub async fn get_blobs(&self, ids: &[Digest]) -> Result<Vec<Bytes>, TransferError> {
        let (chunks_tx, mut chunks_rx) = mpsc::channel(ids.len().max(1));
        self.read_chunks_via_fast_path(ids.to_vec(), chunks_tx).await?;

        let mut blobs = Vec::new();
        for id in ids {
            let data = chunks_rx.recv().await.ok_or(TransferError::Protocol)?;
            blobs.push(if Digest::of(&data) == *id { data } else { self.get_blob(id).await? });
        }
        Ok(blobs)
    }

    /// Uploads a pack, resuming from where an earlier attempt stopped.
    pub(crate) async fn upload_pack(
        &self,
        pack: &Pack,
        meter: &Arc<ProgressMeter>,
    ) -> Result<(), TransferError> {
        let operation = "upload a pack";
        let mut failures = FailureCounts::default();
        let mut max_received_bytes = 0;
        let mut tries_fast_path = self.may_use_local_fast_path();
        let mut direct = self.direct.as_ref();

        loop {
            let pack_id = Bytes::copy_from_slice(pack.id.as_bytes());
            let message = PackStatusRequest {
                project: self.project(),
                pack: pack_id,
                // Asks the store to create a file for this pack, which it names in `file`.
                beside: tries_fast_path,
            };
            let pack_status = self
                .call_with_retries(operation, async |mut client| {
                    client.pack_status(self.request(message.clone())).await
                })
                .await?;
            if pack_status.received_bytes > max_received_bytes {
                failures = FailureCounts::default();
                max_received_bytes = pack_status.received_bytes;
            }

            if let Some(route) = direct.take()
                && pack_status.direct
                && Box::pin(route.upload(self, pack)).await
            {
                let (files, bytes, wire_bytes) = (0, 0, pack.size);
                meter.add(files, bytes, wire_bytes);
                return Ok(());
            }

            let permit = self.upload_permits.clone().acquire_owned().await;
            let permit = permit.map_err(|_| TransferError::Aborted)?;
            let offset = match pack_status.file.as_str() {
                "" => pack_status.received_bytes,
                file => write_pack_via_fast_path(file, pack, meter).await?,
            };
            let messages = self.pack_messages(pack, offset, meter.clone(), permit);
            match self.send_pack(messages).await {
                Ok(()) => return Ok(()),
                Err(status) => {
                    tries_fast_path = false;
                    let waited = self.retry.back_off_or_fail(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { operation, source })?;
                }
            }

            // The pack may have been stored and only the response lost.
            let ids: Vec<Digest> = pack.entries.iter().map(|entry| entry.id).collect();
            if self.find_missing(&ids).await?.is_empty() {
                return Ok(());
            }
        }
    }

    async fn send_pack(
        &self,
        messages: impl Iterator<Item = PackMessage> + Send + 'static,
    ) -> Result<(), Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unavailable(format!("connection unavailable: {error}")))?;
        let path = PathAndQuery::from_static("/runyard.v1.Blobs/UploadPack");
        let request = self.request(tokio_stream::iter(messages));
        grpc.client_streaming(request, path, PackCodec).await.map(drop)
    }

    /// Returns the messages that carry a pack from `offset` onward. There is always at least one,
    /// which identifies the pack.
    fn pack_messages(
        &self,
        pack: &Pack,
        offset: u64,
        meter: Arc<ProgressMeter>,
        permit: OwnedSemaphorePermit,
    ) -> impl Iterator<Item = PackMessage> + Send + 'static {
        let mut slices = PackSlicer::from_offset(pack.buffers.clone(), offset);
        let mut head = UploadPackRequest {
            project: self.project(),
            pack: Bytes::copy_from_slice(pack.id.as_bytes()),
            index: pack.index.clone(),
            size_bytes: pack.size,
            offset: offset.min(pack.size),
            data: Bytes::new(),
        };

        let mut is_first = true;
        let mut permit = Some(permit);
        std::iter::from_fn(move || {
            let data = slices.next_data();
            if data.is_empty() && !is_first {
                // Let the next pack be transferred while this one is fsynced.
                drop(permit.take());
                return None;
            }

            is_first = false;
            let offset = head.offset;
            let message = PackMessage { head: std::mem::take(&mut head), data };
            head.offset = offset + message.len() as u64;
            let (files, bytes, wire_bytes) = (0, 0, message.len() as u64);
            meter.add(files, bytes, wire_bytes);
            Some(message)
        })
    }

    /// Like [`Self::read_chunks`], but uses the local fast path or direct transfers for as
    /// many chunks as possible.
    pub(crate) async fn read_chunks_via_fast_path(
        &self,
        ids: Vec<Digest>,
        chunks_tx: mpsc::Sender<Bytes>,
    ) -> Result<(), TransferError> {
        let mut sent_count = 0;
        while self.may_use_local_fast_path() && sent_count < ids.len() {
            let batch = &ids[sent_count..(sent_count + IDS_MAX).min(ids.len())];
            let Some(locations) = self.locate(batch).await else { break };
            let chunks_tx = chunks_tx.clone();
            let read_count = blocking(move || locations.read(&chunks_tx)).await?;
            sent_count += read_count;
            if read_count < batch.len() {
                break;
            }
        }

        if let Some(route) = &self.direct {
            sent_count += Box::pin(route.read(self, &ids[sent_count..], &chunks_tx)).await;
        }
        self.read_chunks(ids[sent_count..].to_vec(), chunks_tx).await
    }

    /// Sends the unverified data of `ids` to `chunks_tx`, in order, resuming after interruptions.
    /// Returns `Ok` early if the receiver is dropped.
    pub(crate) async fn read_chunks(
        &self,
        ids: Vec<Digest>,
        chunks_tx: mpsc::Sender<Bytes>,
    ) -> Result<(), TransferError> {
        let operation = "read chunks";
        let mut sent_count = 0;
        let mut failures = FailureCounts::default();
        while sent_count < ids.len() {
            let batch = &ids[sent_count..(sent_count + IDS_MAX).min(ids.len())];
            let sent_before = sent_count;
            match self.read_batch(batch, &chunks_tx, &mut sent_count).await {
                Ok(true) => failures = FailureCounts::default(),
                Ok(false) => return Ok(()),
                Err(status) => {
                    if sent_count > sent_before {
                        failures = FailureCounts::default();
                    }
                    let waited = self.retry.back_off_or_fail(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { operation, source })?;
                }
            }
        }
        Ok(())
    }

    /// Makes one request, and counts the chunks that it sends in `sent_count`. Returns `false` if
    /// the receiver is dropped.
    pub(super) async fn read_batch(
        &self,
        ids: &[Digest],
        chunks_tx: &mpsc::Sender<Bytes>,
        sent_count: &mut usize,
    ) -> Result<bool, Status> {
        let message = ReadChunksRequest { project: self.project(), chunks: wire_ids(ids) };
        let mut stream = self.client.clone().read_chunks(self.request(message)).await?.into_inner();

        for id in ids {
            let mut assembled = BytesMut::new();
            let data = loop {
                let truncated_error = || Status::unavailable("the response ended unexpectedly");
                let part = stream.message().await?.ok_or_else(truncated_error)?;
                let is_expected = part.chunk == id.as_bytes().as_slice()
                    && part.offset == assembled.len() as u64
                    && assembled.len() + part.data.len() <= CHUNK_BYTES_MAX;
                if !is_expected {
                    return Err(Status::internal("received chunks out of order"));
                }

                if part.last && assembled.is_empty() {
                    break part.data;
                }
                assembled.extend_from_slice(&part.data);
                if part.last {
                    break assembled.freeze();
                }
            };

            if chunks_tx.send(data).await.is_err() {
                return Ok(false);
            }
            *sent_count += 1;
        }
        Ok(true)
    }

    async fn call_with_retries<T>(
        &self,
        operation: &'static str,
        call: impl AsyncFn(BlobsClient<Channel>) -> Result<tonic::Response<T>, Status>,
    ) -> Result<T, TransferError> {
        let mut failures = FailureCounts::default();
        loop {
            match call(self.client.clone()).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => {
                    let waited = self.retry.back_off_or_fail(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { operation, source })?;
                }
            }
        }
    }

    pub(super) fn project(&self) -> String {
        self.project.as_str().to_owned()
    }
}

/// Writes a pack through the local fast path. Returns the offset at which the upload continues: the
/// pack's size, or 0 if the write failed.
async fn write_pack_via_fast_path(
    file: &str,
    pack: &Pack,
    meter: &ProgressMeter,
) -> Result<u64, TransferError> {
    let file = PathBuf::from(file);
    let size = pack.size;
    let pack = pack.clone();
    if blocking(move || write_pack(&file, &pack)).await?.is_err() {
        return Ok(0);
    }
    let (files, bytes, wire_bytes) = (0, 0, size);
    meter.add(files, bytes, wire_bytes);
    Ok(size)
}

pub(super) fn wire_ids(ids: &[Digest]) -> Vec<Bytes> {
    ids.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect()
}
