//! What MLflow records about models and versions beyond Runyard's registry, as documents of the tracking store.

use std::collections::BTreeMap;

use runyard_tracking::{ProjectTracking, TrackingError, TrackingSnapshot};
use runyard_types::ModelName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const MODEL_PREFIX: &str = "registered-model/";

/// A model's details. They exist before its first version does.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ModelDetails {
    /// The name as MLflow clients spell it.
    pub(super) name: String,
    pub(super) description: String,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) created_ms: u64,
    pub(super) updated_ms: u64,
}

/// A version's details. A version that did not arrive through MLflow starts without any.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct VersionDetails {
    /// The URI that the version was registered from.
    pub(super) source: String,
    pub(super) run_id: String,
    pub(super) run_link: String,
    pub(super) is_archived: bool,
    /// When a client last set its stage, or 0.
    pub(super) staged_ms: u64,
}

/// Returns the name of the document with a model's details.
pub(super) fn model_document(model: &ModelName) -> String {
    format!("{MODEL_PREFIX}{model}")
}

/// Returns the name of the document with a version's details.
pub(super) fn version_document(model: &ModelName, number: u64) -> String {
    format!("model-version/{model}/{number}")
}

pub(super) fn read<T: DeserializeOwned>(snapshot: &TrackingSnapshot, document: &str) -> Option<T> {
    serde_json::from_value(snapshot.document(document)?).ok()
}

/// Returns the models that have details.
pub(super) fn model_names(snapshot: &TrackingSnapshot) -> impl Iterator<Item = ModelName> {
    let names = snapshot.documents(MODEL_PREFIX);
    names.filter_map(|(name, _)| name.strip_prefix(MODEL_PREFIX)?.parse().ok())
}

/// Atomically replaces a document. `None` stands for no document.
pub(super) async fn update<T: Serialize + DeserializeOwned>(
    tracking: &ProjectTracking,
    document: &str,
    change: impl FnOnce(Option<T>) -> Result<Option<T>, TrackingError> + Send + 'static,
) -> Result<(), TrackingError> {
    let invalid = |error| TrackingError::Internal(format!("invalid details of a model: {error}"));
    let updated = tracking.update_document(document, move |old| {
        let old = old.map(serde_json::from_value).transpose().map_err(invalid)?;
        change(old)?.map(serde_json::to_value).transpose().map_err(invalid)
    });
    updated.await.map(drop)
}
