//! This crate's context on a test peer.

use std::sync::Arc;

use runyard_leader::soft_state::LeaderSoftState;
use runyard_mlflow::tracking;
use runyard_requests::audit::AuditLog;
use runyard_test_peer::PeerHandles;

use crate::context::{LogReaderContext, SessionContext};

pub(crate) type TestPeer = runyard_test_peer::TestPeer<SessionContext>;

impl From<PeerHandles> for SessionContext {
    fn from(PeerHandles { replicated, store, identity, dir }: PeerHandles) -> Self {
        Self {
            tracking: tracking::open(&replicated, &store),
            replicated,
            soft_state: Arc::new(LeaderSoftState::new()),
            store,
            identity,
            audit: Arc::new(AuditLog::open(dir.join("audit")).expect("a thread")),
            log_tails: Arc::default(),
            check_reports: Arc::default(),
            cache_reports: Arc::default(),
            exec_tunnels: Arc::default(),
            fingerprint_lookups: Arc::default(),
            auth_failures: Arc::default(),
            counters: Arc::default(),
        }
    }
}

impl SessionContext {
    pub(crate) fn log_reader_context(&self) -> LogReaderContext {
        LogReaderContext {
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            log_tails: Arc::clone(&self.log_tails),
        }
    }
}
