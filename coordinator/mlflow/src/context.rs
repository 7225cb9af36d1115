//! The handles that the MLflow calls need from the coordinator.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_replication::ReplicatedState;
use runyard_requests::auth::context::AuthContext;
use runyard_tracking::TrackingStore;

/// The handles of the MLflow routes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MlflowContext {
    pub replicated: ReplicatedState,
    pub store: Arc<BlobStore>,
    pub tracking: TrackingStore,
    pub auth: AuthContext,
}
