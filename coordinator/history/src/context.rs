//! The handles that this crate needs from the coordinator.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_replication::ReplicatedState;

use crate::read_model::store::ReadModel;

/// The handles that archive lookups and the read model updater use.
#[derive(Debug, Clone)]
pub struct HistoryContext {
    pub replicated: ReplicatedState,
    pub store: Arc<BlobStore>,
    pub read_model: Arc<ReadModel>,
}
