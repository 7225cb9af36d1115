//! The gateway's state for one replica.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use hyper_util::client::legacy::Client;
use runyard_transport::NodeTls;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::connection_pool::ConnectionPool;
use crate::dial::Dialer;
use crate::health::{Activity, HealthRecord};
use crate::request_body::AttemptBody;
use crate::route::{Replica, ReplicaReport, to_ms};
use crate::threads::THREADS_MAX;

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) spec: Replica,
    /// The number of requests. Changed only under the lock of the revision's request slots.
    pub(crate) in_flight: AtomicU32,
    pub(crate) dialer: Dialer,
    pub(crate) connection_pool: ConnectionPool,
    /// The clients for gRPC calls, one for each thread.
    pub(crate) http2_clients: [OnceLock<Client<Dialer, AttemptBody>>; THREADS_MAX],
    /// When the replica left the route, and its drain timeout.
    removal: OnceLock<(Instant, Duration)>,
    added_at: Instant,
    /// The replica is in the rotation.
    ready: AtomicBool,
    /// No request has failed to connect since the replica last passed a check.
    reachable: AtomicBool,
    was_ever_ready: AtomicBool,
    /// The [`Activity`] that `health` has yet to see.
    activity: AtomicU8,
    health: Mutex<HealthRecord>,
    /// Wakes the replica's prober when a request has failed.
    pub(crate) reprobe: Notify,
    /// Stops the replica's prober.
    pub(crate) stop_probing: CancellationToken,
}

/// The times after which a replica counts as unhealthy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HealthLimits {
    /// For becoming ready at first.
    pub(crate) start: Option<Duration>,
    /// For failing its checks afterwards.
    pub(crate) failure: Duration,
    /// For answering a request.
    pub(crate) response: Duration,
}

impl ReplicaState {
    pub(crate) fn new(spec: Replica, tls: Option<NodeTls>) -> Self {
        Self {
            dialer: Dialer::new(&spec.address, spec.path.clone(), tls),
            spec,
            in_flight: AtomicU32::new(0),
            connection_pool: ConnectionPool::default(),
            http2_clients: Default::default(),
            removal: OnceLock::new(),
            added_at: Instant::now(),
            ready: AtomicBool::new(false),
            reachable: AtomicBool::new(false),
            was_ever_ready: AtomicBool::new(false),
            activity: AtomicU8::new(0),
            health: Mutex::default(),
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

    pub(crate) fn is_reachable(&self) -> bool {
        self.reachable.load(Ordering::Acquire)
    }

    pub(crate) fn set_ready(&self) {
        self.was_ever_ready.store(true, Ordering::Release);
        self.reachable.store(true, Ordering::Release);
        self.ready.store(true, Ordering::Release);
    }

    /// Takes the replica out of the rotation. Returns whether it was in it.
    pub(crate) fn mark_failing(&self) -> bool {
        self.ready.swap(false, Ordering::AcqRel)
    }

    /// Takes the replica out of the rotation after a connection failure. Returns whether that is
    /// a change.
    pub(crate) fn mark_unreachable(&self) -> bool {
        let has_changed = self.reachable.swap(false, Ordering::AcqRel) | self.mark_failing();
        if has_changed {
            self.reprobe.notify_one();
        }
        has_changed
    }

    /// Records what a request has done. Only the first of each kind since the last check writes.
    pub(crate) fn record_activity(&self, activity: Activity) {
        if Activity(self.activity.load(Ordering::Relaxed)).contains(activity) {
            return;
        }

        self.activity.fetch_or(activity.0, Ordering::Relaxed);
        if activity.contains(Activity::ERROR) {
            self.reprobe.notify_one();
        }
    }

    /// Returns the health record, after adding the latest activity to it.
    pub(crate) fn health(&self, now: Instant) -> MutexGuard<'_, HealthRecord> {
        let mut health = self.health.lock().unwrap_or_else(PoisonError::into_inner);
        // In this order, a request that is just ending shows in at least one of the two.
        let has_requests = self.requests_in_flight() > 0;
        health.observe(Activity(self.activity.swap(0, Ordering::Relaxed)), has_requests, now);
        health
    }

    /// Returns whether a probe has passed or failed.
    pub(crate) fn has_been_probed(&self) -> bool {
        self.was_ever_ready() || !self.health(Instant::now()).problem.is_empty()
    }

    pub(crate) fn report(&self, limits: HealthLimits, now: Instant) -> ReplicaReport {
        let health = self.health(now);
        let busy = health.is_busy(limits.failure, limits.response, now);
        let missed_start =
            limits.start.filter(|limit| !self.was_ever_ready() && now - self.added_at >= *limit);

        let problem = if health.problem.is_empty() { "no response yet" } else { &health.problem };
        let unhealthy = match missed_start {
            Some(limit) => format!("not ready within {}: {problem}", to_ms(limit)),
            None if !busy && health.has_failed_for(limits.failure, now) => problem.to_owned(),
            None => String::new(),
        };
        let (task, attempt) = (self.spec.task.clone(), self.spec.attempt);
        let unreachable = health.is_unreachable();
        let not_ready = if self.was_ever_ready() { String::new() } else { health.problem.clone() };
        let ready = self.is_ready();
        ReplicaReport { task, attempt, ready, not_ready, unhealthy, busy, unreachable }
    }
}
