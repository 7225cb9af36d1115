//! Test helpers: a store behind a real loopback server, with fault injection.

use std::collections::VecDeque;
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use runyard_blobs::client::TransferRetryPolicy;
use runyard_blobs::{BlobService, BlobStore, RelPath, RemoteStore};
use runyard_proto::v1::blobs_server::{Blobs, BlobsServer};
use runyard_proto::v1::*;
use runyard_transport::retry::Backoff;
use runyard_types::ProjectName;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

/// Generates incompressible bytes, deterministically from `seed` (SplitMix64).
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed;
    let mut out = Vec::with_capacity(len + 8);
    while out.len() < len {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        out.extend_from_slice(&(z ^ (z >> 31)).to_le_bytes());
    }
    out.truncate(len);
    out
}

pub(crate) fn project() -> ProjectName {
    ProjectName::default_project()
}

pub(crate) fn path(text: &str) -> RelPath {
    RelPath::parse(text).expect(text)
}

pub(crate) fn write(dir: &Path, name: &str, data: impl AsRef<[u8]>) {
    let path = dir.join(name);
    fs_err::create_dir_all(path.parent().expect("a parent")).expect("creates");
    fs_err::write(path, data).expect("writes");
}

/// The server claims to have every chunk whose digest ends like this.
pub(crate) const GENERATED_ID_SUFFIX: &[u8; 24] = b"a chunk without any data";

/// The faults to inject.
#[derive(Default)]
pub(crate) struct Faults {
    /// Each upload pops one value and is aborted after that many messages.
    pub(crate) cut_uploads: Mutex<VecDeque<usize>>,
    /// Number of `ReadChunks` responses in which to flip a bit.
    pub(crate) flips: AtomicUsize,
    /// Each read pops one value and is aborted after that many messages.
    pub(crate) cut_reads: Mutex<VecDeque<usize>>,
    pub(crate) uploads: AtomicUsize,
    /// Enables the local fast path. Otherwise all data goes over the network, where faults can be
    /// injected.
    pub(crate) beside: AtomicBool,
    url_change: Mutex<Option<UrlChange>>,
}

type UrlChange = Box<dyn FnMut(&mut String) + Send>;

impl Faults {
    /// Applies `change` to each presigned URL from now on.
    pub(crate) fn change_urls(&self, change: impl FnMut(&mut String) + Send + 'static) {
        *self.url_change.lock().expect("not poisoned") = Some(Box::new(change));
    }

    fn change_url(&self, url: &mut String) {
        if let Some(change) = &mut *self.url_change.lock().expect("not poisoned") {
            change(url);
        }
    }
}

#[derive(Clone)]
struct Faulty {
    inner: BlobService,
    faults: Arc<Faults>,
}

#[tonic::async_trait]
impl Blobs for Faulty {
    async fn find_missing(
        &self,
        mut request: Request<FindMissingRequest>,
    ) -> Result<Response<FindMissingResponse>, Status> {
        request.get_mut().chunks.retain(|id| !id.ends_with(GENERATED_ID_SUFFIX));
        self.inner.find_missing(request).await
    }
    async fn pack_status(
        &self,
        request: Request<PackStatusRequest>,
    ) -> Result<Response<PackStatusResponse>, Status> {
        let mut answer = self.inner.pack_status(request).await?;
        if !self.faults.beside.load(Ordering::SeqCst) {
            answer.get_mut().file.clear();
        }
        Ok(answer)
    }
    async fn locate_chunks(
        &self,
        request: Request<LocateChunksRequest>,
    ) -> Result<Response<LocateChunksResponse>, Status> {
        match self.faults.beside.load(Ordering::SeqCst) {
            true => self.inner.locate_chunks(request).await,
            false => Err(Status::unimplemented("as an earlier version answers")),
        }
    }
    async fn put_chunks(
        &self,
        request: Request<PutChunksRequest>,
    ) -> Result<Response<PutChunksResponse>, Status> {
        self.inner.put_chunks(request).await
    }
    async fn upload_pack(
        &self,
        request: Request<Streaming<UploadPackRequest>>,
    ) -> Result<Response<UploadPackResponse>, Status> {
        self.faults.uploads.fetch_add(1, Ordering::SeqCst);
        let cut = self.faults.cut_uploads.lock().expect("not poisoned").pop_front();
        let (metadata, extensions, messages) = request.into_parts();
        let limit = cut.unwrap_or(usize::MAX);
        let end = cut.map(|_| Err(Status::unavailable("cut on purpose")));
        let messages = messages.take(limit).chain(tokio_stream::iter(end));
        self.inner.receive_pack(&metadata, &extensions, messages).await.map(Response::new)
    }
    async fn begin_direct_upload(
        &self,
        request: Request<BeginDirectUploadRequest>,
    ) -> Result<Response<BeginDirectUploadResponse>, Status> {
        let mut answer = self.inner.begin_direct_upload(request).await?;
        self.faults.change_url(&mut answer.get_mut().url);
        Ok(answer)
    }
    async fn finish_direct_upload(
        &self,
        request: Request<FinishDirectUploadRequest>,
    ) -> Result<Response<FinishDirectUploadResponse>, Status> {
        self.inner.finish_direct_upload(request).await
    }
    async fn presign_chunks(
        &self,
        request: Request<PresignChunksRequest>,
    ) -> Result<Response<PresignChunksResponse>, Status> {
        let mut answer = self.inner.presign_chunks(request).await?;
        let ranges = answer.get_mut().windows.iter_mut().flat_map(|window| &mut window.ranges);
        ranges.for_each(|range| self.faults.change_url(&mut range.url));
        Ok(answer)
    }
    type ReadChunksStream =
        Pin<Box<dyn Stream<Item = Result<ReadChunksResponse, Status>> + Send + 'static>>;
    async fn read_chunks(
        &self,
        request: Request<ReadChunksRequest>,
    ) -> Result<Response<Self::ReadChunksStream>, Status> {
        let faults = self.faults.clone();
        let cut = faults.cut_reads.lock().expect("not poisoned").pop_front();
        let end = cut.map(|_| Err(Status::unavailable("cut on purpose")));
        let stream = self.inner.read_chunks(request).await?.into_inner();
        let stream = stream.map(move |answer| {
            let mut answer = answer?;
            let left = |n: usize| n.checked_sub(1);
            if faults.flips.fetch_update(Ordering::SeqCst, Ordering::SeqCst, left).is_ok() {
                let mut data = answer.data.to_vec();
                let middle = data.len() / 2;
                data[middle] ^= 8;
                answer.data = data.into();
            }
            Ok(answer)
        });
        let stream = stream.take(cut.unwrap_or(usize::MAX)).chain(tokio_stream::iter(end));
        Ok(Response::new(Box::pin(stream)))
    }
}

pub(crate) struct Served {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) store: Arc<BlobStore>,
    pub(crate) faults: Arc<Faults>,
    pub(crate) remote: RemoteStore,
}

/// Starts a server with a new store.
pub(crate) async fn serve() -> Served {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(BlobStore::open(dir.path().join("store")).expect("opens"));
    let inner = BlobService::new(store.clone(), Arc::new(|_, _, _, _| Ok(())));
    let (faults, remote) = serve_with_faults(inner).await;
    Served { dir, store, faults, remote }
}

/// Starts a server for `inner`, and returns its faults and a client.
pub(crate) async fn serve_with_faults(inner: BlobService) -> (Arc<Faults>, RemoteStore) {
    let faults = Arc::<Faults>::default();
    let service = BlobsServer::new(Faulty { inner, faults: faults.clone() });
    (faults, RemoteStore::new(start(service).await, project()).with_retry(quick()))
}

/// Returns a retry policy with very short backoff.
pub(crate) fn quick() -> TransferRetryPolicy {
    let backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(2));
    TransferRetryPolicy { tries: 4, backoff }
}

/// Serves `service` on loopback and returns a channel to it.
pub(crate) async fn start<T: Blobs>(service: BlobsServer<T>) -> tonic::transport::Channel {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = listener.local_addr().expect("has an address");
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    runyard_transport::task::spawn("test server", async move {
        tonic::transport::Server::builder()
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(16 << 20)
            .max_frame_size(256 << 10)
            .add_service(service)
            .serve_with_incoming(incoming)
            .await
            .expect("serves");
    });
    tonic::transport::Endpoint::from_shared(format!("http://{address}"))
        .expect("an address")
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .connect_lazy()
}

/// Returns the path, content and executable flag of every file below `dir`.
pub(crate) fn contents(dir: &Path) -> Vec<(String, Vec<u8>, bool)> {
    use std::os::unix::fs::PermissionsExt as _;
    let (mut todo, mut all) = (vec![dir.to_owned()], Vec::new());
    while let Some(at) = todo.pop() {
        for entry in fs_err::read_dir(at).expect("lists") {
            let entry = entry.expect("lists");
            let meta = entry.metadata().expect("stats");
            if meta.is_dir() {
                todo.push(entry.path());
            } else {
                let name = entry.path().strip_prefix(dir).expect("below").display().to_string();
                let executable = meta.permissions().mode() & 0o100 != 0;
                all.push((name, fs_err::read(entry.path()).expect("reads"), executable));
            }
        }
    }
    all.sort();
    all
}
