//! The gateway's state for one replica.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::route::Replica;

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) replica: Replica,
    pub(crate) in_flight: AtomicU64,
    /// The replica passed its readiness checks, and no connection to it has failed since.
    ready: AtomicBool,
    was_ready: AtomicBool,
    /// Wakes the replica's prober when a connection has failed.
    pub(crate) doubted: Notify,
    /// Stops the replica's prober.
    pub(crate) gone: CancellationToken,
}

impl ReplicaState {
    pub(crate) fn new(replica: Replica) -> Self {
        Self {
            replica,
            in_flight: AtomicU64::new(0),
            ready: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
            doubted: Notify::new(),
            gone: CancellationToken::new(),
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    pub(crate) fn was_ready(&self) -> bool {
        self.was_ready.load(Ordering::Acquire)
    }

    pub(crate) fn set_ready(&self) {
        self.was_ready.store(true, Ordering::Release);
        self.ready.store(true, Ordering::Release);
    }

    /// Marks the replica as unready after a connection failure, until it passes another probe.
    /// Returns whether it was ready before.
    pub(crate) fn mark_replica_unready(&self) -> bool {
        let was = self.ready.swap(false, Ordering::AcqRel);
        if was {
            self.doubted.notify_one();
        }
        was
    }
}
