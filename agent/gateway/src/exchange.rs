//! One attempt at serving a request. It holds one of a replica's concurrency slots while it exists,
//! and its outcome is recorded at most once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use http::{HeaderMap, HeaderValue, StatusCode};

use crate::deployment::Deployment;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::watch::{Observation, RequestEnding};

/// An attempt to serve a request on one replica. If it is dropped without an outcome, the client
/// has disconnected and it counts as neither success nor failure.
#[derive(Debug)]
pub(crate) struct RequestAttempt {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) revision: Arc<Revision>,
    pub(crate) replica: Arc<ReplicaState>,
    /// The record for the watch, which compares revisions statistically. `None` if the watch must
    /// not see the attempt, because it was not routed at random.
    pub(crate) observation: Option<Observation>,
    /// No client sees an error of this attempt, because it is mirrored or will be retried.
    pub(crate) is_hidden_from_client: bool,
    started: Instant,
    /// Set once the outcome has been recorded.
    is_error: Option<bool>,
}

impl RequestAttempt {
    /// Takes over the slot that was acquired on `replica`.
    pub(crate) fn begin(
        deployment: &Arc<Deployment>,
        revision: Arc<Revision>,
        replica: Arc<ReplicaState>,
        started: Instant,
    ) -> Self {
        Self {
            deployment: Arc::clone(deployment),
            revision,
            replica,
            observation: None,
            is_hidden_from_client: false,
            started,
            is_error: None,
        }
    }

    /// Records the head of the response.
    pub(crate) fn record_response_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.revision.counters.count_latency(self.started.elapsed());
        if let Some(observation) = &mut self.observation {
            observation.record_head(status, headers);
        }
    }

    /// Lets the response with this request ID receive feedback.
    pub(crate) fn accept_feedback(&self, id: &HeaderValue, is_error: bool) {
        let routing_ticket = self.observation.as_ref().map(Observation::ticket);
        self.deployment.record_response(id, &self.revision, routing_ticket, is_error);
    }

    /// Takes the replica out of rotation until it passes another probe.
    pub(crate) fn mark_unreachable(&self, problem: &str) {
        if self.replica.mark_unready() {
            self.revision.readiness().detail = format!("{}: {problem}", self.replica.spec.task);
            self.deployment.on_readiness_changed();
        }
    }

    /// Records an error. The attempt remains in flight.
    pub(crate) fn record_error(&mut self) {
        self.record_outcome(/* is_error */ true);
    }

    /// Records the outcome and ends the attempt.
    pub(crate) fn finish(mut self, is_error: bool) {
        self.record_outcome(is_error);
    }

    fn record_outcome(&mut self, is_error: bool) {
        if self.is_error.is_some() {
            return;
        }

        self.is_error = Some(is_error);
        // Count first, because the watch may roll back and report the affected requests.
        if is_error {
            let counters = &self.revision.counters;
            counters
                .hidden_errors
                .fetch_add(u64::from(self.is_hidden_from_client), Ordering::Relaxed);
            counters.errors.fetch_add(1, Ordering::Relaxed);
        }
        self.observe(if is_error { RequestEnding::Failed } else { RequestEnding::Complete });
    }

    fn observe(&mut self, ending: RequestEnding) {
        if let Some(observation) = self.observation.take() {
            self.deployment.observe(observation, ending);
        }
    }
}

impl Drop for RequestAttempt {
    fn drop(&mut self) {
        self.observe(RequestEnding::Abandoned);
        let is_complete = self.is_error == Some(false);
        let now = Instant::now();
        let is_drained = self.revision.slots().release(&self.replica, is_complete, now);
        if is_drained {
            self.deployment.notify_changed();
        }
    }
}
