//! Tells the client which optional features it may use: none.

use serde_json::json;

use super::error::MlflowResult;
use super::response::reply;
use super::route::{MlflowRoute, route};

pub(super) fn routes() -> Vec<MlflowRoute> {
    vec![route("GET mlflow/server-info", get)]
}

async fn get() -> MlflowResult {
    reply(json!({
        "store_type": "Runyard",
        "artifact_serving_enabled": true,
        "workspaces_enabled": false,
        "multipart_uploads_enabled": false,
        "multipart_downloads_enabled": false,
        "artifacts_presigned_only": false,
    }))
}
