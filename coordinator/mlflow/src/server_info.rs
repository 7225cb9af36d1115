//! Tells the client which optional features it may use: none.

use serde_json::json;

use crate::error::MlflowResult;
use crate::response::reply;
use crate::route::{MlflowRoute, route};

pub(crate) fn routes() -> Vec<MlflowRoute> {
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
