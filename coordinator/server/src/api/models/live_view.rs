//! Reads the stored report on a deployment's live quality and drift.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use runyard_blobs::BlobStore;
use runyard_proto::v1::{LiveDrift, LiveQuality, LiveReport};
use runyard_state::entity::Deployment;
use runyard_support::wall_ms;
use runyard_transport::task::blocking;

/// A store that is slow or down must not hide the rest of the deployment.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the latest report on the serving model.
pub(super) async fn report(store: &Arc<BlobStore>, deployment: &Deployment) -> Option<LiveReport> {
    let look = deployment.look_at_serving_model()?;
    let spec = &deployment.serving_revision()?.spec;

    let (store, project, digest) = (Arc::clone(store), deployment.project.clone(), look.report);
    let read = blocking(move || LiveReport::decode(store.get_blob(&project, &digest).ok()?).ok());
    if let Ok(Ok(Some(report))) = tokio::time::timeout(READ_TIMEOUT, read).await {
        return Some(report);
    }

    let reason = "the report cannot be read from the blob store now; try again";
    Some(LiveReport {
        computed_ms: wall_ms(),
        dataset: look.basis.dataset.to_string(),
        dataset_version: look.basis.version,
        model: spec.model.to_string(),
        model_version: spec.model_version,
        quality: Some(LiveQuality { unavailable_reason: reason.into(), ..Default::default() }),
        drift: Some(LiveDrift { unavailable_reason: reason.into(), ..Default::default() }),
        ..Default::default()
    })
}
