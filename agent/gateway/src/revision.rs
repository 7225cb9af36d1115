//! The gateway's state for one revision: replicas, readiness and request counters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use runyard_transport::NodeTls;
use tokio::sync::Semaphore;

use crate::answer_window::AnswerWindow;
use crate::latency_buckets::{LATENCY_BUCKETS_MS, latency_bucket};
use crate::replica::ReplicaState;
use crate::route::{RouteRevision, to_duration, to_ms};
use crate::slots::ReplicaSlots;
use crate::tokens::TokenCounts;

/// Maximum number of mirrored requests in progress for one revision.
const MIRRORED_MAX: usize = 128;
/// How long a revision in rollout may be stalled before it is reported as not ready.
const STALL_GRACE: Duration = Duration::from_secs(10);
pub(crate) const STALLED_DETAIL: &str =
    "all replicas are at `max-concurrency` and complete no request; check the server's log";

#[derive(Debug)]
pub(crate) struct Revision {
    pub(crate) number: u32,
    spec: ArcSwap<RouteRevision>,
    /// The replicas, the requests in flight to each, and the queue of waiting requests.
    /// No other lock is taken while this one is held.
    slots: Mutex<ReplicaSlots>,
    /// Limits the mirrored requests in progress.
    pub(crate) mirror_permits: Arc<Semaphore>,
    pub(crate) counters: RevisionCounters,
    status: Mutex<RevisionReadiness>,
    /// No other lock is taken while this one is held.
    answers: Mutex<AnswerWindow>,
}

#[derive(Debug, Default)]
pub(crate) struct RevisionCounters {
    pub(crate) errors: AtomicU64,
    /// The errors that no client saw, because a retry succeeded or the request was mirrored.
    pub(crate) hidden_errors: AtomicU64,
    /// The clients' requests that did not end well although they are no errors, such as a 4xx.
    pub(crate) other_failures: AtomicU64,
    latency: [AtomicU64; LATENCY_BUCKETS_MS.len() + 1],
    /// No other lock is taken while this one is held.
    tokens: Mutex<TokenCounts>,
}

impl RevisionCounters {
    pub(crate) fn tokens(&self) -> MutexGuard<'_, TokenCounts> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn count_latency(&self, latency: Duration) {
        self.latency[latency_bucket(latency)].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn latency_histogram(&self) -> Vec<u64> {
        self.latency.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RevisionReadiness {
    /// All replicas have been ready at the same time at least once, or the route says so.
    pub(crate) has_been_ready: bool,
    /// The revision was unready or stalled for its whole readiness timeout.
    pub(crate) failed: bool,
    /// Why the revision is not ready or has failed; empty if there is nothing to report.
    pub(crate) detail: String,
    /// Since when the revision has had replicas without being ready. The readiness timeout counts
    /// from here.
    pub(crate) unready_since: Option<Instant>,
    /// Since when the revision has had no share of the traffic.
    pub(crate) idle_since: Option<Instant>,
}

impl Revision {
    pub(crate) fn new(spec: &RouteRevision) -> Self {
        Self {
            number: spec.number,
            spec: ArcSwap::from_pointee(spec.clone()),
            slots: Mutex::new(ReplicaSlots::new(Instant::now())),
            mirror_permits: Arc::new(Semaphore::new(MIRRORED_MAX)),
            counters: RevisionCounters::default(),
            status: Mutex::default(),
            answers: Mutex::default(),
        }
    }

    pub(crate) fn readiness(&self) -> MutexGuard<'_, RevisionReadiness> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn answers(&self) -> MutexGuard<'_, AnswerWindow> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn slots(&self) -> MutexGuard<'_, ReplicaSlots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the revision's settings from the latest route that contained it.
    pub(crate) fn spec(&self) -> Guard<Arc<RouteRevision>> {
        self.spec.load()
    }

    /// Applies a route, or the revision's removal from it. Returns the newly added replicas.
    pub(crate) fn update(
        &self,
        spec: Option<&RouteRevision>,
        drain_timeout: Duration,
        tls: Option<&NodeTls>,
    ) -> Vec<Arc<ReplicaState>> {
        if let Some(spec) = spec.filter(|spec| **spec != **self.spec()) {
            self.spec.store(Arc::new(spec.clone()));
        }
        self.slots().update(spec, drain_timeout, tls)
    }

    /// Returns the readiness timeout, if there is one.
    pub(crate) fn readiness_timeout(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.spec().readiness_probe.timeout_ms))
            .filter(|timeout| !timeout.is_zero())
    }

    /// Returns how long a replica may take to start its response.
    pub(crate) fn response_timeout(&self, default: Duration) -> Duration {
        self.spec().traffic.timeout.map_or(default, to_duration)
    }

    /// Updates the readiness state after a change of the replicas.
    pub(crate) fn refresh_readiness(&self, now: Instant) {
        let spec = self.spec();
        let ready = self.ready_replicas() as usize;
        let total = spec.replicas.len();

        let mut status = self.readiness();
        status.has_been_ready |= spec.is_past_startup;
        if total == 0 && self.queues_while_starting() {
            (status.failed, status.detail) = (false, "scaled to zero".into());
        } else if total == 0 {
            status.detail = "no replica is scheduled yet".into();
        } else if ready == total {
            status.has_been_ready = true;
            if !status.failed {
                status.detail.clear();
            }
        }

        if total == 0 || status.has_been_ready && ready > 0 {
            status.unready_since = None;
        } else if status.unready_since.is_none() {
            status.unready_since = Some(now);
        }
    }

    /// Marks the revision as failed if its readiness timeout has expired. Returns whether it newly
    /// failed.
    pub(crate) fn fail_if_readiness_timed_out(&self, now: Instant) -> bool {
        let Some(timeout) = self.readiness_timeout() else { return false };
        let mut status = self.readiness();
        if status.failed || status.unready_since.is_none_or(|since| now - since < timeout) {
            return false;
        }

        status.failed = true;
        let detail = if status.detail.is_empty() { "no response yet" } else { &status.detail };
        status.detail = format!("not ready within {}: {detail}", to_ms(timeout));
        true
    }

    /// Returns whether the revision is in rollout, turns requests away and completes none. The
    /// stable revision takes those requests, so no error would stop the rollout.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let grace =
            self.readiness_timeout().map_or(STALL_GRACE, |timeout| timeout.min(STALL_GRACE));
        self.spec().is_rolling_out && self.slots().stalled_for(now) >= grace
    }

    /// Marks the revision as failed if it has been stalled for its readiness timeout. Returns
    /// whether it newly failed.
    pub(crate) fn fail_if_stalled(&self, now: Instant) -> bool {
        let Some(timeout) = self.readiness_timeout() else { return false };
        let mut status = self.readiness();
        if status.failed || !self.spec().is_rolling_out || self.slots().stalled_for(now) < timeout {
            return false;
        }

        status.failed = true;
        status.detail = format!("stalled for {}: {STALLED_DETAIL}", to_ms(timeout));
        true
    }

    /// Returns whether the revision is past its start and has a ready replica.
    pub(crate) fn is_ready(&self) -> bool {
        self.readiness().has_been_ready && self.ready_replicas() > 0
    }

    pub(crate) fn ready_replicas(&self) -> u32 {
        self.slots().replicas().iter().filter(|replica| replica.is_ready()).count() as u32
    }

    /// Returns whether the revision and one of its current replicas have been ready, which lets it
    /// take requests as a last resort.
    pub(crate) fn was_ever_ready(&self) -> bool {
        self.readiness().has_been_ready
            && self.slots().replicas().iter().any(|replica| replica.was_ever_ready())
    }

    /// Returns whether requests wait for this revision while it has no ready replica.
    pub(crate) fn queues_while_starting(&self) -> bool {
        let spec = self.spec();
        spec.autoscaled && spec.is_past_startup
    }

    /// Returns whether the revision keeps its share of the traffic: it is ready, or it is scaled to
    /// zero or starting from there. A revision whose replicas have crashed loses its share.
    pub(crate) fn keeps_traffic_share(&self) -> bool {
        self.is_ready()
            || self.queues_while_starting() && !self.spec().is_rolling_out && !self.was_ever_ready()
    }

    /// Returns whether the revision can take a request that has failed on the replicas in `tried`.
    pub(crate) fn can_retry(&self, tried: &[Arc<ReplicaState>]) -> bool {
        let slots = self.slots();
        slots.is_starting() || slots.replicas().iter().any(|it| it.is_untried_and_was_ready(tried))
    }
}
