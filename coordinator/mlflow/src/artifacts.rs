//! The artifact proxy, which streams files to and from the blob store, and the listings of artifacts.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use runyard_state::entity::Role;
use runyard_tracking::{ArtifactEntry, ArtifactOwner};
use serde_json::{Value, json};

use crate::artifact_path::{ArtifactLocation, normalize};
use crate::body;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::ownership::{
    ChangeKind, check_may_change_model_id, check_may_download, visible_run_id, writable_run_id,
};
use crate::request::{MlflowPath, MlflowRequest};
use crate::response::{empty_reply, reply};
use crate::route::{MlflowRoute, route};

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("GET mlflow/artifacts/list", list_of_run),
        route("GET mlflow/logged-models/{model_id}/artifacts/directories", list_of_model),
        route("GET mlflow-artifacts/artifacts", list),
        route("GET mlflow-artifacts/artifacts/{*path}", download),
        route("PUT mlflow-artifacts/artifacts/{*path}", upload),
        route("DELETE mlflow-artifacts/artifacts/{*path}", delete),
    ]
}

async fn locate(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    path: &str,
) -> Result<ArtifactLocation, MlflowError> {
    let mut location = ArtifactLocation::parse(&ctx.replicated.local_view().state, caller, path)?;
    if let ArtifactOwner::Run(id) = &mut location.owner {
        *id = visible_run_id(caller, &caller.tracking(ctx).snapshot().await?, id);
    }
    Ok(location)
}

/// Locates a path that the caller is about to change.
async fn locate_writable(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    path: &str,
) -> Result<ArtifactLocation, MlflowError> {
    let mut location = locate(ctx, caller, path).await?;
    match &mut location.owner {
        ArtifactOwner::Run(id) => {
            *id = writable_run_id(ctx, caller, id, ChangeKind::Content).await?
        }
        ArtifactOwner::Model(id) => {
            check_may_change_model_id(ctx, caller, id, ChangeKind::Content).await?
        }
        // This is a model version's tree, which the tracking store itself refuses to change.
        ArtifactOwner::Tree(_) => {}
    }
    Ok(location)
}

/// Returns the entries of a directory, with their paths below `directory`.
fn file_infos(directory: &str, entries: Vec<ArtifactEntry>) -> Value {
    let info = |ArtifactEntry { name, bytes }| {
        let path = match directory.trim_end_matches('/') {
            "" => name,
            directory => format!("{directory}/{name}"),
        };
        // MLflow omits a size of 0.
        json!({ "path": path, "is_dir": bytes.is_none(), "file_size": bytes.filter(|size| *size > 0) })
    };
    entries.into_iter().map(info).collect()
}

async fn list_of_run(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let tracking = caller.tracking(&ctx);
    let id = &visible_run_id(&caller, &tracking.snapshot().await?, request.fields().run_id()?);
    let path = &normalize(request.fields().non_empty_text("path")?.unwrap_or_default())?;
    let root_uri = tracking.snapshot().await?.run(id)?.artifact_uri.clone();
    let entries = tracking.list_artifacts(&ArtifactOwner::Run(id.to_owned()), path).await?;
    reply(json!({ "root_uri": root_uri, "files": file_infos(path, entries) }))
}

async fn list_of_model(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
    request: MlflowRequest,
) -> MlflowResult {
    let tracking = caller.tracking(&ctx);
    let path = request.fields().non_empty_text("artifact_directory_path")?.unwrap_or_default();
    let path = &normalize(path)?;
    let root_uri = tracking.snapshot().await?.active_model(&id)?.artifact_uri.clone();
    let entries = tracking.list_artifacts(&ArtifactOwner::Model(id), path).await?;
    reply(json!({ "root_uri": root_uri, "files": file_infos(path, entries) }))
}

async fn list(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let ArtifactLocation { owner, path } =
        locate(&ctx, &caller, request.fields().text("path")?).await?;
    let entries = caller.tracking(&ctx).list_artifacts(&owner, &path).await?;
    reply(json!({ "files": file_infos("", entries) }))
}

/// Streams a file. It is always an attachment of unknown type, so that a browser never renders it.
async fn download(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(path): MlflowPath<String>,
) -> Result<Response, MlflowError> {
    let ArtifactLocation { owner, path } = locate(&ctx, &caller, &path).await?;
    check_may_download(&ctx, &caller, &owner).await?;
    let permit = ctx.auth.admission.acquire_stream_permit(caller.user_name())?;
    let file = caller.tracking(&ctx).open_artifact(&owner, &path).await?;

    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_DISPOSITION, "attachment".to_owned()),
        (CONTENT_LENGTH, file.bytes.to_string()),
    ];
    let replicated = ctx.replicated;
    let pieces = file.into_stream().map(move |piece| {
        let _held_by_the_stream = &permit;
        caller.check_still_allowed(&replicated.local_view().state, Role::Viewer)?;
        piece.map_err(|error| {
            tracing::warn!(%error, "failed to read an artifact during its download");
            MlflowError::from(error)
        })
    });
    Ok((headers, Body::from_stream(pieces)).into_response())
}

async fn upload(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(path): MlflowPath<String>,
    request: Request,
) -> MlflowResult {
    let length = request.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
    let mut content = request.into_body();
    if let Err(error) = store(&ctx, &caller, &path, length, &mut content).await {
        body::discard(content).await;
        return Err(error);
    }
    empty_reply()
}

/// Stores a file, but only if all `length` bytes arrive and the caller still has access then.
async fn store(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    path: &str,
    length: Option<u64>,
    content: &mut Body,
) -> Result<(), MlflowError> {
    let ArtifactLocation { owner, path } = locate_writable(ctx, caller, path).await?;
    // The store's limit on uploads is for the whole project; this keeps one user from taking all of the coordinator's memory.
    let _permit = ctx.auth.admission.acquire_stream_permit(caller.user_name())?;
    let mut file = caller.tracking(ctx).upload_artifact(&owner, &path).await?;

    let mut received = 0;
    loop {
        let piece = body::next_piece(content).await?;
        caller.check_still_allowed(&ctx.replicated.local_view().state, Role::Submitter)?;
        let Some(piece) = piece else { break };
        received += piece.len() as u64;
        file.write(&piece).await?;
    }

    if let Some(length) = length.filter(|length| *length != received) {
        let message = format!("the upload ended after {received} of {length} bytes");
        return Err(MlflowError::incomplete(message));
    }
    caller.audit.set_text(format!("bytes {received}"));
    Ok(file.finish().await?)
}

async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(path): MlflowPath<String>,
) -> MlflowResult {
    let ArtifactLocation { owner, path } = locate_writable(&ctx, &caller, &path).await?;
    caller.tracking(&ctx).delete_artifact(&owner, &path).await?;
    empty_reply()
}
