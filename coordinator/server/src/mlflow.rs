//! Connects the MLflow routes to this coordinator.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use runyard_mlflow::MlflowContext;
use serde_json::json;

use crate::context::ServerContext;

/// Returns the routes for users' MLflow clients.
pub(crate) fn router(ctx: &ServerContext) -> Router {
    runyard_mlflow::router(&context(ctx)).layer(from_fn(refuse_uri_without_project))
}

/// Explains a tracking URI that ends in `/mlflow`. Its calls would be read as those of a project `api`.
async fn refuse_uri_without_project(request: Request, next: Next) -> Response {
    if !request.uri().path().starts_with("/mlflow/api/2.0/") {
        return next.run(request).await;
    }
    let message = "MLFLOW_TRACKING_URI names no project; use https://HOST:PORT/mlflow/PROJECT";
    let error = json!({ "error_code": "ENDPOINT_NOT_FOUND", "message": message });
    (StatusCode::NOT_FOUND, Json(error)).into_response()
}

/// Returns the subset of handles that makes up an [`MlflowContext`].
pub(crate) fn context(ctx: &ServerContext) -> MlflowContext {
    MlflowContext {
        replicated: ctx.replicated.clone(),
        store: Arc::clone(&ctx.store),
        tracking: ctx.tracking.clone(),
        auth: ctx.auth_context(),
    }
}
