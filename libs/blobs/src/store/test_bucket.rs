//! An in-memory bucket for tests, which records requests and fails those that a test picks.
//!
//! Like some real servers, it lists in no sorted order and does not honor conditions.

use std::fmt;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, executor};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::memory::InMemory;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::signer::{Method, SignedUrlOptions, Signer, Url};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use runyard_s3::S3Settings;
use runyard_transport::task::blocking;

use super::backend::BucketBackend;
use super::pack_name::random_number;
use super::{BlobStore, StoreFiles};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) struct BucketRequest {
    /// `GET`, `PUT`, `LIST`, `DELETE`, or `POST` for the steps of a multipart upload.
    pub(in crate::store) method: &'static str,
    /// The name, relative to the store.
    pub(in crate::store) key: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum BucketFault {
    None,
    /// Answers 503 without doing anything.
    Refuse,
    /// Does the work, and then answers 503.
    LoseAnswer,
    /// Answers 404 without doing anything, like a gateway whose server is down.
    NotFound,
    /// Answers with the whole object instead of a range.
    IgnoreRange,
    /// Resets the connection without doing anything.
    Reset,
}

type FaultPicker = Arc<dyn Fn(&BucketRequest) -> BucketFault + Send + Sync>;

#[derive(Clone, Default)]
struct FaultyServer {
    objects: Arc<InMemory>,
    requests: Arc<Mutex<Vec<BucketRequest>>>,
    picker: Arc<RwLock<Option<FaultPicker>>>,
}

pub(in crate::store) struct TestBucket {
    server: FaultyServer,
    scratch: tempfile::TempDir,
}

impl TestBucket {
    pub(in crate::store) fn new() -> Self {
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Self { server: FaultyServer::default(), scratch: scratch.expect("a folder") }
    }

    /// Returns a new client, with its own cache.
    pub(in crate::store) fn files(&self) -> StoreFiles {
        // This client only names objects and explains errors. It sends nothing.
        let settings = S3Settings::from_variables(|name| match name {
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("unused-credential".to_owned()),
            "AWS_ENDPOINT_URL" => Some("http://bucket.invalid".to_owned()),
            _ => None,
        });
        let location = "s3://bucket/blobs".parse().expect("a location");
        let client =
            runyard_s3::connect(&location, &settings.expect("settings")).expect("a client");
        StoreFiles::new(BucketBackend::new(client, Arc::new(self.server.clone())))
    }

    /// Opens the store on a new machine.
    pub(in crate::store) fn open(&self, peer: u64) -> BlobStore {
        self.open_on(peer, &random_number().to_string())
    }

    /// Opens the store with the scratch directory of `machine`.
    pub(in crate::store) fn open_on(&self, peer: u64, machine: &str) -> BlobStore {
        BlobStore::open_at(self.files(), peer, &self.scratch.path().join(machine)).expect("opens")
    }

    /// Sets the function that runs before each request. It may block and use another store.
    pub(in crate::store) fn on_request(
        &self,
        picker: impl Fn(&BucketRequest) -> BucketFault + Send + Sync + 'static,
    ) {
        *self.server.picker.write().expect("not poisoned") = Some(Arc::new(picker));
    }

    /// Returns the requests since the last call.
    pub(in crate::store) fn requests(&self) -> Vec<BucketRequest> {
        std::mem::take(&mut self.server.requests.lock().expect("not poisoned"))
    }

    /// Does what a client's `PUT` to a presigned URL does. Returns the ETag.
    pub(in crate::store) fn put_presigned(&self, url: &str, data: Vec<u8>) -> Result<String> {
        let url = Url::parse(url).expect("a URL");
        let (_, upload) = url.query_pairs().find(|(name, _)| name == "uploadId").expect("an ID");
        let (path, upload) = (Path::from(url.path()), upload.into_owned());
        let put = self.server.objects.put_part(&path, &upload, 0, Bytes::from(data).into());
        executor::block_on(put).map(|part| part.content_id)
    }
}

impl FaultyServer {
    async fn serve<T>(
        &self,
        method: &'static str,
        path: &Path,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let key = path.as_ref().trim_start_matches("blobs").trim_start_matches('/').to_owned();
        let request = BucketRequest { method, key };
        self.requests.lock().expect("not poisoned").push(request.clone());

        let picker = self.picker.read().expect("not poisoned").clone();
        let fault = match picker {
            Some(picker) => blocking(move || picker(&request)).await.map_err(|error| error.0)?,
            None => BucketFault::None,
        };

        let failed = |text: &str| Err(Error::Generic { store: "S3", source: text.into() });
        match fault {
            BucketFault::None => work.await,
            BucketFault::Refuse => failed("non-2xx status code: 503"),
            BucketFault::LoseAnswer => work.await.and_then(|_| failed("non-2xx status code: 503")),
            BucketFault::NotFound => failed("non-2xx status code: 404"),
            BucketFault::IgnoreRange => {
                failed("Received non-partial response when range requested")
            }
            BucketFault::Reset => {
                let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
                let source = HttpError::new(HttpErrorKind::Interrupted, reset).into();
                Err(Error::Generic { store: "S3", source })
            }
        }
    }
}

impl fmt::Debug for FaultyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyServer")
    }
}

impl fmt::Display for FaultyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[tonic::async_trait]
impl ObjectStore for FaultyServer {
    async fn put_opts(&self, path: &Path, data: PutPayload, _: PutOptions) -> Result<PutResult> {
        self.serve("PUT", path, self.objects.put(path, data)).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("the store does not use it")
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.serve("GET", path, self.objects.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let server = self.clone();
        let delete = move |path: Result<Path>| {
            let server = server.clone();
            async move {
                let path = path?;
                server.serve("DELETE", &path, server.objects.delete(&path)).await?;
                Ok(path)
            }
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (server, prefix) = (self.clone(), prefix.cloned());
        let objects = async move {
            futures::stream::iter(match server.list_with_delimiter(prefix.as_ref()).await {
                Ok(listed) => listed.objects.into_iter().map(Ok).collect::<Vec<_>>(),
                Err(error) => vec![Err(error)],
            })
        };
        futures::stream::once(objects).flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let path = prefix.cloned().unwrap_or_default();
        let mut listed =
            self.serve("LIST", &path, self.objects.list_with_delimiter(prefix)).await?;
        listed.objects.reverse();
        listed.common_prefixes.reverse();
        Ok(listed)
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("the store does not use it")
    }
}

#[tonic::async_trait]
impl MultipartStore for FaultyServer {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.serve("POST", path, self.objects.create_multipart(path)).await
    }

    async fn put_part(&self, _: &Path, _: &MultipartId, _: usize, _: PutPayload) -> Result<PartId> {
        unreachable!("only clients upload parts")
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.serve("POST", path, self.objects.complete_multipart(path, id, parts)).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.serve("POST", path, self.objects.abort_multipart(path, id)).await
    }
}

#[tonic::async_trait]
impl Signer for FaultyServer {
    async fn signed_url(&self, method: Method, path: &Path, ttl: Duration) -> Result<Url> {
        self.signed_url_opts(method, path, ttl, &SignedUrlOptions::new()).await
    }

    async fn signed_url_opts(
        &self,
        _: Method,
        path: &Path,
        _: Duration,
        options: &SignedUrlOptions,
    ) -> Result<Url> {
        let url = format!("http://bucket.invalid/{path}");
        Ok(Url::parse_with_params(&url, &options.extra_query).expect("a URL"))
    }
}
