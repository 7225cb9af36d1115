//! The gateway's state for one replica.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::connection_pool::ConnectionPool;
use crate::route::Replica;

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) spec: Replica,
    /// The number of requests. Changed only under the lock of the revision's request slots.
    pub(crate) in_flight: AtomicU32,
    pub(crate) connection_pool: ConnectionPool,
    /// When the replica left the route, and its drain timeout.
    removal: OnceLock<(Instant, Duration)>,
    /// The replica passed its readiness checks, and no connection to it has failed since.
    ready: AtomicBool,
    was_ever_ready: AtomicBool,
    /// Wakes the replica's prober when a connection has failed.
    pub(crate) reprobe: Notify,
    /// Stops the replica's prober.
    pub(crate) stop_probing: CancellationToken,
}

impl ReplicaState {
    pub(crate) fn new(spec: Replica) -> Self {
        Self {
            spec,
            in_flight: AtomicU32::new(0),
            connection_pool: ConnectionPool::default(),
            removal: OnceLock::new(),
            ready: AtomicBool::new(false),
            was_ever_ready: AtomicBool::new(false),
            reprobe: Notify::new(),
            stop_probing: CancellationToken::new(),
        }
    }

    pub(crate) fn requests_in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Records that the replica gets no more requests, and stops its prober.
    pub(crate) fn start_draining(&self, drain_timeout: Duration) {
        self.removal.get_or_init(|| (Instant::now(), drain_timeout));
        self.stop_probing.cancel();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.removal.get().is_some()
    }

    /// Returns whether the replica is routed or draining. Once false, it stays false.
    pub(crate) fn is_in_use(&self, now: Instant) -> bool {
        self.removal.get().is_none_or(|(since, drain_timeout)| {
            self.requests_in_flight() > 0 && now - *since < *drain_timeout
        })
    }

    /// Returns whether the replica has ever been ready and is not in `tried`.
    pub(crate) fn is_untried_and_was_ready(&self, tried: &[Arc<Self>]) -> bool {
        self.was_ever_ready() && !tried.iter().any(|candidate| std::ptr::eq(&**candidate, self))
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    pub(crate) fn was_ever_ready(&self) -> bool {
        self.was_ever_ready.load(Ordering::Acquire)
    }

    pub(crate) fn set_ready(&self) {
        self.was_ever_ready.store(true, Ordering::Release);
        self.ready.store(true, Ordering::Release);
    }

    /// Marks the replica as unready after a connection failure, until it passes another probe.
    /// Returns whether it was ready before.
    pub(crate) fn mark_unready(&self) -> bool {
        let was_ready = self.ready.swap(false, Ordering::AcqRel);
        if was_ready {
            self.reprobe.notify_one();
        }
        was_ready
    }
}
