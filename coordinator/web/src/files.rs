//! Lists and serves the files of outputs, models, datasets, MLflow runs and other stored trees.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use runyard_blobs::tree::{ContentReader, ContentRef, TreeBrowser, TreeItem};
use runyard_blobs::{BlobStore, RelPath, StoreError};
use runyard_requests::auth::authorization::AuthzContext;
use runyard_requests::http_error::{API_VERSION, ApiError};
use runyard_requests::{grpc_status, names};
use runyard_support::error_chain;
use runyard_tracking::ArtifactOwner;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

use crate::context::WebContext;
use crate::json::JsonResult;
use crate::{api, download, sources};

/// Maximum number of entries in one page of a listing.
const PAGE_ENTRIES: usize = 1_000;
/// How much of a file is read from the store at a time.
const READ_BYTES: u64 = 1 << 20;

/// The query parameters of the file routes: a file or directory, and each route's own options.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct FileQuery {
    project: String,
    /// The tree that holds `path`, such as `model:churn@3`.
    source: String,
    pub(crate) path: String,
    /// The name after which a listing continues.
    page_token: String,
    /// Sends only the start of the file.
    max_bytes: Option<u64>,
    /// If present, an image or audio is an attachment too.
    download: Option<String>,
}

/// A path in a tree of the blob store.
#[derive(Debug)]
struct TreeLocation {
    project: ProjectName,
    /// `None` for an MLflow run or a logged model without files.
    root: Option<Digest>,
    path: RelPath,
}

pub(crate) async fn list(
    State(ctx): State<WebContext>,
    Query(query): Query<FileQuery>,
) -> JsonResult {
    let location = locate(&ctx, &query).await?;
    let after = query.page_token.clone();
    let page = read_store(&ctx, move |store| list_page(store, &location, &after)).await?;
    let (items, next_token) = page.ok_or_else(|| not_found("directory", &query))?;
    Ok(Json(json!({ "api_version": API_VERSION, "items": items, "next_page_token": next_token })))
}

/// Returns the entries after the name `after` and the next page's token, or `None` if `location` is not
/// a directory.
fn list_page(
    store: &BlobStore,
    location: &TreeLocation,
    after: &str,
) -> Result<Option<(Vec<Value>, String)>, StoreError> {
    let Some(root) = location.root else {
        return Ok(location.path.is_empty().then(Default::default));
    };
    let source = store.chunk_source(&location.project);
    let mut browser = TreeBrowser::new(&source, root);
    let Some(TreeItem::Dir(node)) = browser.find(&location.path)? else { return Ok(None) };

    let entries = browser.entries(node)?;
    let rest = &entries[entries.partition_point(|entry| entry.name.as_str() <= after)..];
    let mut items = Vec::new();
    for entry in rest.iter().take(PAGE_ENTRIES) {
        let (is_dir, bytes) = match browser.resolve(entry)? {
            Some(TreeItem::File(content)) => (false, content.size),
            item => (item.is_some(), 0),
        };
        items.push(json!({ "name": entry.name, "is_dir": is_dir, "bytes": bytes }));
    }

    let next_token = rest.get(PAGE_ENTRIES).map(|_| rest[PAGE_ENTRIES - 1].name.clone());
    Ok(Some((items, next_token.unwrap_or_default())))
}

pub(crate) async fn file(
    State(ctx): State<WebContext>,
    Extension(authorization): Extension<AuthzContext>,
    headers: HeaderMap,
    Query(query): Query<FileQuery>,
) -> Result<Response, ApiError> {
    let (project, content) = find_file(&ctx, &query).await?;
    let size = query.max_bytes.map_or(content.size, |max_bytes| max_bytes.min(content.size));
    let reader = ContentReader::new(content);
    let whole_file =
        FileDownload { store: Arc::clone(&ctx.store), project, reader, offset: 0, size };

    // Read the start now, so that its type is known and a lost file gets an error response.
    let (mut first_piece, mut rest) = whole_file.read().await?;
    let media_type =
        if query.download.is_none() { download::media_type(&first_piece) } else { None };

    // A player seeks by asking for a range.
    let is_audio = media_type.is_some_and(|it| it.starts_with("audio/"));
    let range = if is_audio { headers.get(RANGE) } else { None };
    let range = range.and_then(|header| download::byte_range(header.to_str().ok()?, size));
    if let Some(range) = &range {
        (first_piece, rest) =
            FileDownload { offset: range.start, size: range.end, ..rest }.read().await?;
    }
    let rest = stream::try_unfold(rest, |rest| async move {
        if rest.offset < rest.size { rest.read().await.map(Some) } else { Ok(None) }
    });

    let name = query.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let content = stream::iter([Ok(first_piece)]).chain(rest);
    let response = download::respond(&ctx, authorization, name, media_type, content)?;
    let Some(range) = range else {
        return Ok(([(CONTENT_LENGTH, size)], response).into_response());
    };
    let headers = [
        (ACCEPT_RANGES, "bytes".to_owned()),
        (CONTENT_LENGTH, (range.end - range.start).to_string()),
        (CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1)),
    ];
    Ok((StatusCode::PARTIAL_CONTENT, headers, response).into_response())
}

/// The part of a file that is still to be sent.
struct FileDownload {
    store: Arc<BlobStore>,
    project: ProjectName,
    reader: ContentReader,
    offset: u64,
    size: u64,
}

impl FileDownload {
    async fn read(mut self) -> Result<(Bytes, Self), Status> {
        let read = blocking(move || {
            let length = READ_BYTES.min(self.size - self.offset);
            let bytes =
                self.reader.read(&self.store.chunk_source(&self.project), self.offset, length)?;
            self.offset += length;
            Ok((Bytes::from(bytes), self))
        });
        read.await.map_err(grpc_status::task_failed("read the file"))?.map_err(store_error_status)
    }
}

/// Returns the project and the content of the file that `query` names.
pub(crate) async fn find_file(
    ctx: &WebContext,
    query: &FileQuery,
) -> Result<(ProjectName, ContentRef), Status> {
    if let Some(content) = sources::parse_file_source(&query.source) {
        return Ok((names::parse_project(&query.project)?, content));
    }

    let TreeLocation { project, root, path } = locate(ctx, query).await?;
    let root = root.ok_or_else(|| not_found("file", query))?;

    let project_name = project.clone();
    let find = move |store: &BlobStore| {
        TreeBrowser::new(&store.chunk_source(&project_name), root).find(&path)
    };
    match read_store(ctx, find).await? {
        Some(TreeItem::File(content)) => Ok((project, content)),
        _ => Err(not_found("file", query)),
    }
}

async fn locate(ctx: &WebContext, query: &FileQuery) -> Result<TreeLocation, Status> {
    let project = names::parse_project(&query.project)?;
    let path = RelPath::parse(&query.path);
    let path = path.map_err(|error| Status::invalid_argument(error.to_string()))?;

    let invalid = || {
        Status::invalid_argument(
            "`source` must be output:TASK:NAME, model:NAME@N, dataset:NAME@N, mlflow:RUN_ID, \
             logged-model:MODEL_ID or tree:DIGEST",
        )
    };
    let root = match query.source.split_once(':').ok_or_else(invalid)? {
        ("output", rest) => {
            let (task, name) = rest.rsplit_once(':').ok_or_else(invalid)?;
            let view =
                api::latest_view(&ctx.host.with_archived(&query.project, task).await?).await?;
            Some(sources::output_root(&view.state, &project, task, name)?)
        }
        ("model", name) => {
            Some(sources::model_root(&api::latest_view(ctx).await?.state, &project, name)?)
        }
        ("dataset", name) => {
            Some(sources::dataset_root(&api::latest_view(ctx).await?.state, &project, name)?)
        }
        ("mlflow", id) => artifact_root(ctx, &project, ArtifactOwner::Run(id.into())).await?,
        ("logged-model", id) => {
            artifact_root(ctx, &project, ArtifactOwner::Model(id.into())).await?
        }
        // As in `Blobs/ReadChunks`, which needs the same role, a digest is looked up only among
        // the project's own blobs.
        ("tree", digest) => Some(Digest::parse(digest).map_err(|_| invalid())?),
        _ => return Err(invalid()),
    };
    Ok(TreeLocation { project, root, path })
}

/// Returns the tree of an MLflow run's or a logged model's files, or `None` if it has none.
async fn artifact_root(
    ctx: &WebContext,
    project: &ProjectName,
    owner: ArtifactOwner,
) -> Result<Option<Digest>, Status> {
    let (tracking, top_directory) = (ctx.tracking.project(project), "");
    tracking.artifact_root(&owner, top_directory).await.map_err(grpc_status::tracking_status)
}

/// Runs `read` on a blocking thread, with a processing permit.
pub(crate) async fn read_store<T: Send + 'static>(
    ctx: &WebContext,
    read: impl FnOnce(&BlobStore) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Status> {
    let store = Arc::clone(&ctx.store);
    let permit = ctx.auth.admission.acquire_processing_permit().await?;
    let read = blocking(move || {
        let _permit = permit;
        read(&store)
    });
    read.await.map_err(grpc_status::task_failed("read the directory"))?.map_err(store_error_status)
}

/// Maps an error reading a user's files to a status.
pub(crate) fn store_error_status(error: StoreError) -> Status {
    match error {
        StoreError::NotFound(_) => Status::not_found(
            "the data is no longer in the blob store; see `runyard storage retention`, or run \
             `runyard storage check` if it should have been kept",
        ),
        StoreError::Tree(_) => Status::failed_precondition(format!(
            "{}; download the files with the CLI",
            error_chain(&error)
        )),
        error => grpc_status::store_status(error),
    }
}

fn not_found(kind: &str, query: &FileQuery) -> Status {
    Status::not_found(format!("{} has no {kind} {:?}", query.source, query.path))
}
