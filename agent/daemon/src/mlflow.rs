//! The loopback endpoint through which stages reach the cluster's MLflow server.
//!
//! A stage's address ends in a secret that names its worker. The agent tunnels each request to the
//! leader over its own authenticated connection, so the stage holds no token and trusts no CA.

mod error;
mod listener;
mod logged_points;
mod request_body;
mod tunnel;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{Request, Uri};
use axum::response::{IntoResponse as _, Response};
use runyard_proto::agent::TrackRequestHead;
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use tokio::sync::Semaphore;

pub(crate) use listener::{MlflowListener, serve};

use error::EndpointError;
use request_body::RequestBody;

use crate::client::CoordinatorClient;
use crate::metrics::MlflowRecord;
use crate::state_dir::AgentPaths;
use crate::tasks::TaskSpawner;
use crate::worker::{MlflowAccess, WorkerHandle, WorkerRegistry};

/// Maximum concurrent requests of all workers. Others wait.
pub(crate) const REQUESTS_MAX: usize = 256;

/// The parts of the agent needed to serve stages' MLflow requests.
#[derive(Debug)]
pub(crate) struct MlflowContext {
    pub(crate) paths: AgentPaths,
    pub(crate) access: Arc<MlflowAccess>,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) tasks: TaskSpawner,
    /// Has [`REQUESTS_MAX`] permits.
    pub(crate) request_permits: Arc<Semaphore>,
}

/// Answers one request. The client's own credentials, which are meant for another server, are
/// ignored and not passed on.
async fn respond(ctx: &MlflowContext, request: Request<Body>) -> Response {
    let (parts, body) = request.into_parts();
    let mut body = RequestBody::new(body);
    let response = forward(ctx, &parts, &mut body).await;
    // A client that is still sending would see a reset instead of the response.
    body.discard_rest().await;
    response.unwrap_or_else(EndpointError::into_response)
}

async fn forward(
    ctx: &MlflowContext,
    request: &Parts,
    body: &mut RequestBody,
) -> Result<Response, EndpointError> {
    let at_ms = wall_ms();
    let (worker, path_and_query) = authenticate(ctx, &request.uri).ok_or(EndpointError::Expired)?;
    let content_type = request.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let head = TrackRequestHead {
        project: worker.key.attempt.task.project.to_string(),
        worker: worker.key.to_string(),
        method: request.method.to_string(),
        path_and_query: path_and_query.to_owned(),
        content_type: content_type.unwrap_or_default().to_owned(),
        ..TrackRequestHead::default()
    };

    // The semaphores are never closed.
    let worker_permit = worker.mlflow_requests.clone().acquire_owned().await.ok();
    let permits = [worker_permit, ctx.request_permits.clone().acquire_owned().await.ok()];
    if path_and_query.starts_with("/api/2.0/mlflow-artifacts/") {
        return tunnel::transfer_artifact(ctx, &head, body, permits).await;
    }

    let call = tunnel::call(ctx, &worker.uncommitted_points, &head, body).await?;
    if request.method != "GET" && !has_only_system_metrics(&call.request) {
        worker.mlflow_writes.fetch_add(1, Ordering::Relaxed);
    }
    // The leader says whether the request logged metrics to a top-level MLflow run of this task.
    if call.head.is_task_metrics {
        let record = logged_points::from_request(&call.request, at_ms).ok_or_else(|| {
            EndpointError::BadRequest("the agent cannot read the metrics in this request".into())
        })?;
        append_record(worker.folder(&ctx.paths), record).await?;
    } else if request.uri.path().ends_with("/runs/create")
        && let Some(record) = logged_points::from_created_run(&call.request, &call.response, at_ms)
    {
        // The record only names the curves and helps to detect duplicates, so a failure is ignored.
        let _ = append_record(worker.folder(&ctx.paths), record).await;
    } else if request.uri.path().ends_with("/runs/update")
        && worker.spec().objective_rule.is_some()
        && let Some(record) = logged_points::from_run_update(&call.request, at_ms)
    {
        // After a resume, this tells a trial's next fold from the rest of this run.
        append_record(worker.folder(&ctx.paths), record).await?;
    }

    Ok(tunnel::http_response(&call.head, call.response.into()))
}

/// MLflow logs system metrics on a timer, even while the training hangs.
fn has_only_system_metrics(request: &[u8]) -> bool {
    const PREFIX: &str = "system/";
    let text = std::str::from_utf8(request).ok().filter(|text| text.contains(PREFIX));
    let batch = text.and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
    batch.as_ref().and_then(|batch| batch["metrics"].as_array()).is_some_and(|metrics| {
        metrics
            .iter()
            .all(|metric| metric["key"].as_str().is_some_and(|key| key.starts_with(PREFIX)))
    })
}

/// Returns the running worker whose secret the path starts with, and the rest of the path and query.
fn authenticate<'a>(ctx: &MlflowContext, uri: &'a Uri) -> Option<(Arc<WorkerHandle>, &'a str)> {
    let path = uri.path_and_query()?.as_str().strip_prefix('/')?;
    let (secret, rest) = path.split_at(path.find('/')?);
    let worker = ctx.registry.find_by_unique_name(ctx.access.secret_verifier(secret)?)?;
    (!worker.is_finished()).then_some((worker, rest))
}

/// Appends a record to the worker's MLflow inbox, from which it is merged into its metric series.
async fn append_record(folder: PathBuf, record: MlflowRecord) -> Result<(), EndpointError> {
    let appended = blocking(move || record.append(&folder)).await;
    appended.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(|error| {
        EndpointError::Unavailable(format!("failed to store the metrics on the node: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_with_a_training_metric_is_not_only_system_metrics() {
        assert!(has_only_system_metrics(br#"{"metrics": [{"key": "system/cpu"}]}"#));
        assert!(!has_only_system_metrics(br#"{"metrics": [{"key": "system/cpu"}, {"key": "a"}]}"#));
    }
}
