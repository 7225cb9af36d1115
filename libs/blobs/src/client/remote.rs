//! One project's blobs at a coordinator: the calls, repeated where that helps.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use runyard_proto::v1::blobs_client::BlobsClient;
use runyard_proto::v1::{
    FindMissingRequest, LocateChunksRequest, PackStatusRequest, PutChunksRequest,
    ReadChunksRequest, UploadPackRequest,
};
use runyard_types::{Digest, ProjectName};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{KeyAndValueRef, MetadataMap};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::local_fast_path::{ChunkLocations, write_pack};
use super::pack_codec::{PackCodec, PackMessage, PackSlicer};
use super::retry::FailureCounts;
use super::{ProgressMeter, TransferError, TransferRetryPolicy};
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{Pack, PackBuilder};

/// Ids in one message, far below the message limit.
const IDS_MAX: usize = 16_384;
/// Bytes of small chunks in one message; the limit of a message is 4 MiB.
const PUT_BYTES_MAX: usize = 3 << 20;

/// A project's blobs at a coordinator.
#[derive(Debug, Clone)]
pub struct RemoteStore {
    client: BlobsClient<Channel>,
    channel: Channel,
    project: ProjectName,
    metadata: MetadataMap,
    retry: TransferRetryPolicy,
    /// Held by a pack while its bytes move, not while the other side makes it durable.
    moving: Arc<Semaphore>,
    /// Whether the store's files can be read from here, once that was tried. `None`: they are not to be used.
    beside: Option<Arc<OnceCell<bool>>>,
}

/// Packs that move at once: if more did, they would all arrive together, and then the connection would wait for
/// all their syncs.
const PACK_UPLOAD_CONCURRENCY: usize = 2;

impl RemoteStore {
    /// The blobs of `project` behind `channel`.
    pub fn new(channel: Channel, project: ProjectName) -> Self {
        let client = BlobsClient::new(channel.clone());
        let (metadata, moving) =
            (MetadataMap::new(), Arc::new(Semaphore::new(PACK_UPLOAD_CONCURRENCY)));
        let (retry, beside) = (TransferRetryPolicy::default(), Some(Arc::default()));
        Self { client, channel, project, metadata, retry, moving, beside }
    }

    /// Moves all bytes over the connection, even where the store's own files could be used.
    #[must_use]
    pub fn over_wire(mut self) -> Self {
        self.beside = None;
        self
    }

    pub(crate) fn may_be_beside(&self) -> bool {
        self.beside.is_some()
    }

    /// Whether the store's files can be read from here, by the example of the one that has this chunk.
    pub(crate) async fn is_beside(&self, chunk: &Digest) -> bool {
        let Some(beside) = &self.beside else { return false };
        let look = || async {
            let Some(places) = self.locate(std::slice::from_ref(chunk)).await else { return false };
            super::blocking(move || Ok(places.can_read())).await.unwrap_or(false)
        };
        *beside.get_or_init(look).await
    }

    /// Where the first of `ids` lie; `None` if that cannot be had, and the wire will tell why.
    async fn locate(&self, ids: &[Digest]) -> Option<ChunkLocations> {
        let message = LocateChunksRequest { project: self.project(), chunks: wire_ids(ids) };
        let answer = self.client.clone().locate_chunks(self.request(message)).await.ok()?;
        ChunkLocations::of(answer.into_inner(), ids)
    }

    /// Sends `metadata` with each call (a token, an attempt).
    #[must_use]
    pub fn with_metadata(mut self, metadata: MetadataMap) -> Self {
        self.metadata = metadata;
        self
    }

    /// Repeats failed calls otherwise.
    #[must_use]
    pub fn with_retry(mut self, retry: TransferRetryPolicy) -> Self {
        self.retry = retry;
        self
    }

    fn request<T>(&self, message: T) -> Request<T> {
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

    /// Those of `ids` that the project lacks.
    pub async fn find_missing(&self, ids: &[Digest]) -> Result<Vec<Digest>, TransferError> {
        let mut missing = Vec::new();
        for ids in ids.chunks(IDS_MAX) {
            let message = FindMissingRequest { project: self.project(), chunks: wire_ids(ids) };
            let answer = self
                .repeat("ask which chunks are missing", async |mut client| {
                    client.find_missing(self.request(message.clone())).await
                })
                .await?;
            for id in &answer.missing {
                missing.push(Digest::from_slice(id).map_err(|_| TransferError::Protocol)?);
            }
        }
        Ok(missing)
    }

    /// Stores chunks in single messages, where packs do not pay; each at most 3 MiB.
    pub(crate) async fn put_chunks(&self, chunks: &[Chunk]) -> Result<(), TransferError> {
        let mut rest = chunks;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |chunk: &&Chunk| {
                bytes += chunk.data.len() + 16;
                bytes <= PUT_BYTES_MAX
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let chunks = rest[..count].iter().map(|chunk| chunk.data.clone()).collect();
            let message = PutChunksRequest { project: self.project(), chunks };
            self.repeat("store chunks", async |mut client| {
                client.put_chunks(self.request(message.clone())).await
            })
            .await?;
            rest = &rest[count..];
        }
        Ok(())
    }

    /// Stores one blob (a segment, manifest or record; not empty); durable when it returns.
    pub async fn put_blob(&self, data: impl Into<Bytes>) -> Result<Digest, TransferError> {
        let chunk = Chunk::new(data.into());
        if chunk.data.is_empty() || chunk.data.len() > CHUNK_BYTES_MAX {
            let text = format!("a blob has 1 to {CHUNK_BYTES_MAX} bytes, not {}", chunk.data.len());
            let source = Status::invalid_argument(text);
            return Err(TransferError::Remote { what: "store a blob", source });
        }
        let id = chunk.id;
        if chunk.data.len() <= PUT_BYTES_MAX - 16 {
            self.put_chunks(&[chunk]).await?;
            return Ok(id);
        }
        let io = |source| TransferError::Io { what: "make a pack", source };
        let pack = super::blocking(move || {
            let mut builder = PackBuilder::new().map_err(io)?;
            builder.push(&chunk);
            Ok(builder.finish())
        });
        self.upload(&pack.await?, &ProgressMeter::new(0, 0, None)).await?;
        Ok(id)
    }

    /// A blob's verified bytes; a damaged answer is asked for once more.
    pub async fn get_blob(&self, id: &Digest) -> Result<Bytes, TransferError> {
        for _ in 0..2 {
            let (answers, mut received) = mpsc::channel(1);
            let read = self.read_chunks(vec![*id], answers);
            let (read, chunk) = tokio::join!(read, received.recv());
            read?;
            let data = chunk.ok_or(TransferError::Protocol)?;
            if Digest::of(&data) == *id {
                return Ok(data);
            }
        }
        Err(TransferError::Corrupt { chunk: *id, path: "a blob".into() })
    }

    /// Sends a pack, going on where an earlier try stopped.
    pub(crate) async fn upload(
        &self,
        pack: &Pack,
        meter: &Arc<ProgressMeter>,
    ) -> Result<(), TransferError> {
        let what = "upload a pack";
        let (mut failures, mut farthest) = (FailureCounts::default(), 0);
        let mut beside = self.may_be_beside();
        loop {
            let name = Bytes::copy_from_slice(pack.id.as_bytes());
            let message = PackStatusRequest { project: self.project(), pack: name, beside };
            let there = self
                .repeat(what, async |mut client| {
                    client.pack_status(self.request(message.clone())).await
                })
                .await?;
            if there.received_bytes > farthest {
                (failures, farthest) = (FailureCounts::default(), there.received_bytes);
            }
            let permit = self.moving.clone().acquire_owned().await;
            let permit = permit.map_err(|_| TransferError::Stopped)?;
            let from = match there.file.as_str() {
                "" => there.received_bytes,
                file => write_beside(file, pack, meter).await?,
            };
            let messages = self.pack_messages(pack, from, meter.clone(), permit);
            match self.send_pack(messages).await {
                Ok(()) => return Ok(()),
                Err(status) => {
                    beside = false;
                    let waited = self.retry.wait(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { what, source })?;
                }
            }
            // The answer may have been lost on its way, not the pack.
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
        ready.map_err(|error| Status::unavailable(format!("no connection: {error}")))?;
        let path = PathAndQuery::from_static("/runyard.v1.Blobs/UploadPack");
        let request = self.request(tokio_stream::iter(messages));
        grpc.client_streaming(request, path, PackCodec).await.map(drop)
    }

    /// The messages that carry a pack from `offset` on; at least one, which names it.
    fn pack_messages(
        &self,
        pack: &Pack,
        offset: u64,
        meter: Arc<ProgressMeter>,
        permit: OwnedSemaphorePermit,
    ) -> impl Iterator<Item = PackMessage> + Send + 'static {
        let mut slices = PackSlicer::from_offset(pack.parts.clone(), offset);
        let mut head = UploadPackRequest {
            project: self.project(),
            pack: Bytes::copy_from_slice(pack.id.as_bytes()),
            index: pack.index.clone(),
            size_bytes: pack.size,
            offset: offset.min(pack.size),
            data: Bytes::new(),
        };
        let mut first = true;
        let mut permit = Some(permit);
        std::iter::from_fn(move || {
            let data = slices.next_data();
            if data.is_empty() && !first {
                // The next pack moves while this one is made durable.
                drop(permit.take());
                return None;
            }
            first = false;
            let offset = head.offset;
            let message = PackMessage { head: std::mem::take(&mut head), data };
            head.offset = offset + message.len() as u64;
            meter.add(0, 0, message.len() as u64);
            Some(message)
        })
    }

    /// As [`Self::read_chunks`], but out of the store's own files as far as that goes.
    pub(crate) async fn read_files(
        &self,
        ids: Vec<Digest>,
        answers: mpsc::Sender<Bytes>,
    ) -> Result<(), TransferError> {
        let mut done = 0;
        while self.may_be_beside() && done < ids.len() {
            let batch = &ids[done..(done + IDS_MAX).min(ids.len())];
            let Some(places) = self.locate(batch).await else { break };
            let (len, answers) = (batch.len(), answers.clone());
            let read = super::blocking(move || Ok(places.read(&answers))).await?;
            done += read;
            if read < len {
                break;
            }
        }
        self.read_chunks(ids[done..].to_vec(), answers).await
    }

    /// Sends the bytes of `ids` to `answers` in their order, unverified; goes on after interruptions.
    /// Ends early, without error, when nobody receives any more.
    pub(crate) async fn read_chunks(
        &self,
        ids: Vec<Digest>,
        answers: mpsc::Sender<Bytes>,
    ) -> Result<(), TransferError> {
        let what = "read chunks";
        let (mut done, mut failures) = (0, FailureCounts::default());
        while done < ids.len() {
            let batch = &ids[done..(done + IDS_MAX).min(ids.len())];
            let before = done;
            match self.read_batch(batch, &answers, &mut done).await {
                Ok(true) => failures = FailureCounts::default(),
                Ok(false) => return Ok(()),
                Err(status) => {
                    if done > before {
                        failures = FailureCounts::default();
                    }
                    let waited = self.retry.wait(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { what, source })?;
                }
            }
        }
        Ok(())
    }

    async fn read_batch(
        &self,
        ids: &[Digest],
        answers: &mpsc::Sender<Bytes>,
        done: &mut usize,
    ) -> Result<bool, Status> {
        let message = ReadChunksRequest { project: self.project(), chunks: wire_ids(ids) };
        let mut stream = self.client.clone().read_chunks(self.request(message)).await?.into_inner();
        for id in ids {
            let mut whole = BytesMut::new();
            let data = loop {
                let cut = || Status::unavailable("the answer ended too early");
                let part = stream.message().await?.ok_or_else(cut)?;
                let fits = part.chunk == id.as_bytes().as_slice()
                    && part.offset == whole.len() as u64
                    && whole.len() + part.data.len() <= CHUNK_BYTES_MAX;
                if !fits {
                    return Err(Status::internal("the chunks came out of order"));
                }
                if part.last && whole.is_empty() {
                    break part.data;
                }
                whole.extend_from_slice(&part.data);
                if part.last {
                    break whole.freeze();
                }
            };
            if answers.send(data).await.is_err() {
                return Ok(false);
            }
            *done += 1;
        }
        Ok(true)
    }

    async fn repeat<T>(
        &self,
        what: &'static str,
        call: impl AsyncFn(BlobsClient<Channel>) -> Result<tonic::Response<T>, Status>,
    ) -> Result<T, TransferError> {
        let mut failures = FailureCounts::default();
        loop {
            match call(self.client.clone()).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => {
                    let waited = self.retry.wait(&mut failures, status).await;
                    waited.map_err(|source| TransferError::Remote { what, source })?;
                }
            }
        }
    }

    fn project(&self) -> String {
        self.project.as_str().to_owned()
    }
}

/// Writes a pack into the store's own file for it; answers with where its upload goes on: at its end, or at its
/// beginning if it could not be written.
async fn write_beside(
    file: &str,
    pack: &Pack,
    meter: &ProgressMeter,
) -> Result<u64, TransferError> {
    let (file, size) = (PathBuf::from(file), pack.size);
    let pack = pack.clone();
    if !super::blocking(move || Ok(write_pack(&file, &pack).is_ok())).await? {
        return Ok(0);
    }
    meter.add(0, 0, size);
    Ok(size)
}

fn wire_ids(ids: &[Digest]) -> Vec<Bytes> {
    ids.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect()
}
