//! This crate's context on a test peer.

use std::sync::Arc;

use runyard_leader::soft_state::LeaderSoftState;
use runyard_mlflow::tracking;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_test_peer::PeerHandles;
use tokio_util::sync::CancellationToken;

use crate::blob_migration_state::BlobMigration;
use crate::context::ClusterContext;

pub(crate) type TestPeer = runyard_test_peer::TestPeer<ClusterContext>;

impl From<PeerHandles> for ClusterContext {
    fn from(PeerHandles { replicated, store, identity, dir }: PeerHandles) -> Self {
        Self {
            tracking: tracking::open(&replicated, &store),
            replicated,
            soft_state: Arc::new(LeaderSoftState::new()),
            store,
            identity,
            audit: Arc::new(AuditLog::open(dir.join("audit")).expect("a thread")),
            disks: Arc::default(),
            auth_failures: Arc::default(),
            peer_transport: None,
            admission: Arc::new(AdmissionControl::for_memory_limit(u64::MAX)),
            blob_migration: Arc::new(BlobMigration::new(
                dir,
                "127.0.0.1:0".parse().expect("an address"),
                CancellationToken::new(),
            )),
        }
    }
}
