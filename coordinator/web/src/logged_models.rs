//! Lists the models that an MLflow run has logged. Their files are not among the run's artifacts.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::{Path, Query, State};
use runyard_requests::http_error::API_VERSION;
use runyard_requests::{grpc_status, names};
use runyard_tracking::LoggedModelStatus;
use serde_json::json;

use crate::api::ProjectQuery;
use crate::context::WebContext;
use crate::json::JsonResult;

/// Maximum number of models in a response. Autologging may log one per epoch.
const MODELS_MAX: usize = 1_000;

/// Returns the newest models of the MLflow run, and how many it has.
pub(crate) async fn list(
    State(ctx): State<WebContext>,
    Path(run_id): Path<String>,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let tracking = ctx.tracking.project(&names::parse_project(&scope.project)?);
    let snapshot = tracking.snapshot().await.map_err(grpc_status::tracking_status)?;
    let run = snapshot.run(&run_id).map_err(grpc_status::tracking_status)?;

    let mut models: Vec<_> = snapshot
        .models()
        .filter(|model| !model.is_deleted() && model.source_run_id.as_ref() == Some(&run.id))
        .collect();
    models.sort_by_key(|model| Reverse(model.created_ms));

    let items = models.iter().take(MODELS_MAX).map(|model| {
        let is_ready = model.status == LoggedModelStatus::Ready;
        json!({ "id": model.id, "name": model.name, "is_ready": is_ready })
    });
    let items: Vec<_> = items.collect();
    Ok(Json(json!({ "api_version": API_VERSION, "items": items, "total": models.len() })))
}
