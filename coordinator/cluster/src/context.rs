//! The handles that this crate needs from the coordinator.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::failure_limiter::AuthFailureLimiter;
use runyard_tracking::TrackingStore;

use crate::blob_migration_state::BlobMigration;
use crate::local_health::disks::DiskMonitor;
use crate::raft_transport::PeerTransport;

/// The handles that membership, request routing and cluster administration use.
#[derive(Debug, Clone)]
pub struct ClusterContext {
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    pub store: Arc<BlobStore>,
    /// What MLflow clients have logged.
    pub tracking: TrackingStore,
    pub identity: Arc<ClusterIdentity>,
    /// This coordinator's audit log.
    pub audit: Arc<AuditLog>,
    /// The transport to the other coordinators; `None` if there can be none.
    pub peer_transport: Option<PeerTransport>,
    /// Limits on concurrent work.
    pub admission: Arc<AdmissionControl>,
    /// Free space on this coordinator's disks.
    pub disks: Arc<DiskMonitor>,
    /// Rate limiter for invalid tokens.
    pub auth_failures: Arc<AuthFailureLimiter>,
    /// The migration of blobs to a shared directory.
    pub blob_migration: Arc<BlobMigration>,
}
