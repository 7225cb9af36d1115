//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_blobs::LocalStore;
use runyard_leader::soft_state::Live;
use runyard_pki::identity::Group;
use runyard_replication::Truth;

use super::blob_migration::Moving;
use super::raft_transport::Links;
use crate::admission::Load;
use crate::admission::disks::Disks;
use crate::audit::Audit;
use crate::auth::failure_limiter::Guesses;

/// The handles that membership, request routing and cluster administration use.
#[derive(Debug, Clone)]
pub(crate) struct ClusterContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    pub(crate) store: Arc<LocalStore>,
    pub(crate) group: Arc<Group>,
    /// Who asked this coordinator for what.
    pub(crate) audit: Arc<Audit>,
    /// The way to the other coordinators, where there may be any.
    pub(crate) links: Option<Links>,
    /// What it takes on at once.
    pub(crate) admission: Arc<Load>,
    /// What its disks have left.
    pub(crate) disks: Arc<Disks>,
    /// Wrong tokens that it was shown.
    pub(crate) auth_failures: Arc<Guesses>,
    /// The way of its blobs to a folder that others share.
    pub(crate) blob_migration: Arc<Moving>,
}
