//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_blobs::LocalStore;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;

use super::blob_migration::BlobMigration;
use super::raft_transport::PeerTransport;
use crate::admission::AdmissionControl;
use crate::admission::disks::DiskMonitor;
use crate::audit::AuditLog;
use crate::auth::failure_limiter::AuthFailureLimiter;

/// The handles that membership, request routing and cluster administration use.
#[derive(Debug, Clone)]
pub(crate) struct ClusterContext {
    pub(crate) replicated: ReplicatedState,
    pub(crate) live: Arc<LeaderSoftState>,
    pub(crate) store: Arc<LocalStore>,
    pub(crate) group: Arc<ClusterIdentity>,
    /// Who asked this coordinator for what.
    pub(crate) audit: Arc<AuditLog>,
    /// The way to the other coordinators, where there may be any.
    pub(crate) links: Option<PeerTransport>,
    /// What it takes on at once.
    pub(crate) admission: Arc<AdmissionControl>,
    /// What its disks have left.
    pub(crate) disks: Arc<DiskMonitor>,
    /// Wrong tokens that it was shown.
    pub(crate) auth_failures: Arc<AuthFailureLimiter>,
    /// The way of its blobs to a folder that others share.
    pub(crate) blob_migration: Arc<BlobMigration>,
}
