//! One attempt at serving a request. It counts as in flight while it exists, and its outcome is
//! recorded at most once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::deployment::Deployment;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::traffic_split::{TrafficShares, TrafficSplit};

/// An attempt to serve a request on one replica. If it is dropped without being settled, the client
/// has disconnected and it counts as neither success nor failure.
#[derive(Debug)]
pub(crate) struct RequestAttempt {
    deployment: Arc<Deployment>,
    pub(crate) revision: Arc<Revision>,
    pub(crate) replica: Arc<ReplicaState>,
    /// The traffic shares when the revision was chosen. `None` for a retry, which the error monitor
    /// must not see because it was not routed at random.
    shares: Option<Arc<TrafficShares>>,
    started: Instant,
    settled: bool,
}

impl RequestAttempt {
    pub(crate) fn begin(
        deployment: &Arc<Deployment>,
        revision: Arc<Revision>,
        replica: Arc<ReplicaState>,
        shares: Option<Arc<TrafficShares>>,
    ) -> Self {
        revision.counters.requests.fetch_add(1, Ordering::Relaxed);
        revision.counters.in_flight.fetch_add(1, Ordering::Relaxed);
        replica.in_flight.fetch_add(1, Ordering::Relaxed);
        let (deployment, started) = (Arc::clone(deployment), Instant::now());
        Self { deployment, revision, replica, shares, started, settled: false }
    }

    /// Records the latency to the first byte of the response.
    pub(crate) fn answered(&self) {
        self.revision.counters.count_latency(self.started.elapsed());
    }

    /// Records an error. The attempt remains in flight.
    pub(crate) fn failed(&mut self) {
        self.count(true);
    }

    pub(crate) fn shares(&self) -> Option<Arc<TrafficShares>> {
        self.shares.clone()
    }

    /// Returns the current traffic split.
    pub(crate) fn choice(&self) -> Arc<TrafficSplit> {
        self.deployment.choice()
    }

    /// Records the outcome and ends the attempt.
    pub(crate) fn settle(mut self, is_error: bool) {
        self.count(is_error);
    }

    fn count(&mut self, is_error: bool) {
        if std::mem::replace(&mut self.settled, true) {
            return;
        }
        if is_error {
            self.revision.counters.errors.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(shares) = &self.shares {
            self.deployment.observe(self.revision.number, shares, is_error);
        }
    }
}

impl Drop for RequestAttempt {
    fn drop(&mut self) {
        self.revision.counters.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.replica.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
