//! Management of the [local stores](crate::stores): listing, pruning and eviction.

mod disk_usage;
mod eviction;
mod frameworks;
mod inventory;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use disk_usage::largest_disk_users;
pub(crate) use eviction::{enforce_limits, free_disk_space};
pub(crate) use inventory::handle_cache_request;

use crate::state_dir::AgentPaths;
use crate::stores::LocalStores;
use crate::worker::WorkerRegistry;

/// The stores, their limits, and the workers whose entries must not be evicted.
#[derive(Debug)]
pub(crate) struct CacheContext {
    pub(crate) paths: AgentPaths,
    pub(crate) stores: Arc<LocalStores>,
    pub(crate) registry: Arc<WorkerRegistry>,
    /// See [`crate::AgentConfig::cache_bytes`].
    pub(crate) bytes_max: Option<u64>,
    /// See [`crate::AgentConfig::cache_age`].
    pub(crate) age_max: Option<Duration>,
}
