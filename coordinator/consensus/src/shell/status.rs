//! The status that a running peer reports.

use std::{
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{
    core::{CoreStatus, RaftRole},
    disk_admission::DiskState,
    ids::{PeerId, PeerIdentity},
    members::Members,
};

/// A peer's status at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// The peer's identity.
    pub identity: PeerIdentity,
    /// The peer's role in the cluster.
    pub role: RaftRole,
    /// The current Raft term.
    pub term: u64,
    /// The highest locally durable term, which is safe to report to others.
    pub durable_term: u64,
    /// The current leader, if known.
    pub leader: Option<PeerId>,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index applied locally.
    pub applied: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    /// Index of the last locally durable entry.
    pub last_durable: u64,
    /// Index of the newest snapshot, or 0 if there is none.
    pub snapshot_index: u64,
    /// The latest membership that this peer knows to be committed.
    pub members: Arc<Members>,
    /// The disk's free-space state.
    pub disk: DiskState,
    /// Whether the log found at startup has been replayed.
    pub ready: bool,
    /// Whether this peer has stopped, after a shutdown or a fatal error.
    pub stopped: bool,
    /// Anomalies repaired at startup.
    pub repair_notes: Vec<String>,
}

impl RaftStatus {
    pub(super) fn set_core(&mut self, core: CoreStatus) {
        self.role = core.role;
        self.term = core.term;
        self.durable_term = core.durable_term;
        self.leader = core.leader;
        self.commit = core.commit;
        self.applied = core.applied;
        self.last_index = core.last_index;
        self.last_durable = core.last_durable;
        self.members = core.members;
    }
}

/// The status, shared between the threads that update it and its readers.
#[derive(Debug, Clone)]
pub(super) struct SharedStatus(Arc<(Mutex<RaftStatus>, Condvar)>);

impl SharedStatus {
    pub(super) fn new(status: RaftStatus) -> Self {
        Self(Arc::new((Mutex::new(status), Condvar::new())))
    }

    pub(super) fn get(&self) -> RaftStatus {
        let (status, _) = &*self.0;
        status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Updates the status, and wakes waiters if `ready` or `stopped` changed.
    pub(super) fn update(&self, change: impl FnOnce(&mut RaftStatus)) {
        let (status, readiness_changed) = &*self.0;
        let mut status = status.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = (status.ready, status.stopped);
        change(&mut status);
        if previous != (status.ready, status.stopped) {
            readiness_changed.notify_all();
        }
    }

    /// Waits until the peer is ready or stopped, or the timeout expires. Returns whether it is
    /// ready and running.
    pub(super) fn wait_ready(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let (status, readiness_changed) = &*self.0;
        let mut status = status.lock().unwrap_or_else(PoisonError::into_inner);
        while !status.ready && !status.stopped {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }
            let result = readiness_changed.wait_timeout(status, remaining);
            status = result.unwrap_or_else(PoisonError::into_inner).0;
        }
        status.ready && !status.stopped
    }
}
