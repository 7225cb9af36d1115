//! This crate's context on a test peer.

use std::sync::Arc;

use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_mlflow::tracking;
use runyard_requests::audit::AuditLog;
use runyard_test_peer::PeerHandles;

use crate::context::ControllerContext;

pub(crate) type TestPeer = runyard_test_peer::TestPeer<ControllerContext>;

impl From<PeerHandles> for ControllerContext {
    fn from(PeerHandles { replicated, store, identity, dir }: PeerHandles) -> Self {
        Self {
            tracking: tracking::open(&replicated, &store),
            replicated,
            soft_state: Arc::new(LeaderSoftState::new()),
            store,
            identity,
            audit: Arc::new(AuditLog::open(dir.join("audit")).expect("a thread")),
            check_reports: Arc::default(),
            fingerprint_lookups: Arc::default(),
            connectivity: Arc::default(),
            capture_writer: Arc::default(),
            counters: Arc::default(),
            read_model: Arc::new(ReadModel::open(&dir.join("read-model"))),
        }
    }
}
