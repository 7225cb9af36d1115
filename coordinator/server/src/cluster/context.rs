//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::failure_limiter::AuthFailureLimiter;
use runyard_tracking::TrackingStore;

use super::blob_migration::BlobMigration;
use super::raft_transport::PeerTransport;
use crate::health::disks::DiskMonitor;

/// The handles that membership, request routing and cluster administration use.
#[derive(Debug, Clone)]
pub(crate) struct ClusterContext {
    pub(crate) replicated: ReplicatedState,
    pub(crate) soft_state: Arc<LeaderSoftState>,
    pub(crate) store: Arc<BlobStore>,
    /// What MLflow clients have logged.
    pub(crate) tracking: TrackingStore,
    pub(crate) identity: Arc<ClusterIdentity>,
    /// This coordinator's audit log.
    pub(crate) audit: Arc<AuditLog>,
    /// The transport to the other coordinators; `None` if there can be none.
    pub(crate) peer_transport: Option<PeerTransport>,
    /// Limits on concurrent work.
    pub(crate) admission: Arc<AdmissionControl>,
    /// Free space on this coordinator's disks.
    pub(crate) disks: Arc<DiskMonitor>,
    /// Rate limiter for invalid tokens.
    pub(crate) auth_failures: Arc<AuthFailureLimiter>,
    /// The migration of blobs to a shared directory.
    pub(crate) blob_migration: Arc<BlobMigration>,
}
