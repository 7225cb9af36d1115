//! One attempt at serving a request. It holds one of a replica's concurrency slots while it exists,
//! and gets exactly one outcome.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use http::{HeaderMap, HeaderValue, StatusCode};
use runyard_capture::openai::reports_tokens;
use runyard_types::RequestCounts;

use crate::capture::Recording;
use crate::deployment::Deployment;
use crate::health::{Activity, RequestClass};
use crate::outcome::RequestEnding;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::tokens::TokenMeter;
use crate::usage::Caller;
use crate::watch::{BodyReader, Observation, RequestEnd};

/// How often a request may be sent, to whichever replicas.
const TRIES_MAX: u8 = 3;

/// An attempt to serve a request on one replica. If it is dropped without an ending, the client has
/// abandoned it.
#[derive(Debug)]
pub(crate) struct RequestAttempt {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) revision: Arc<Revision>,
    pub(crate) replica: Arc<ReplicaState>,
    /// The record for the watch, which compares revisions statistically. `None` if the watch must
    /// not see the attempt, because it was not routed at random.
    pub(crate) observation: Option<Observation>,
    pub(crate) class: RequestClass,
    /// The slot was acquired for a [poll](crate::poll).
    pub(crate) is_poll: bool,
    /// How often the request may still be sent after the current try.
    pub(crate) spare_tries: u8,
    /// No client sees an error of this attempt, because it is mirrored or will be retried.
    pub(crate) is_hidden_from_client: bool,
    /// The deployment had a shadow revision when the request was admitted.
    pub(crate) may_be_mirrored: bool,
    /// The replica has yet to accept the connection.
    pub(crate) is_connecting: bool,
    /// `None` unless the response is a stream of events or a completion, or its fields are sampled.
    body_reader: Option<Box<BodyReader>>,
    /// Set if the request is captured, once it is clear that the client gets this response.
    pub(crate) recording: Option<Box<Recording>>,
    /// Who is charged with `usage`. Set like `recording`.
    pub(crate) caller: Option<Caller>,
    usage: RequestCounts,
    /// When the request began to wait for a replica. Reported latencies count from here.
    pub(crate) arrived: Instant,
    /// When it got the slot. Timeouts and the watch count from here, because a wait for a GPU says
    /// nothing about the revision.
    pub(crate) started: Instant,
    /// When the response ended, if the clock has been read for that.
    ended: Option<Instant>,
    ending: RequestEnding,
    /// `ending` has been recorded, and is final.
    is_recorded: bool,
}

impl RequestAttempt {
    /// Takes over the slot that was acquired on `replica`.
    pub(crate) fn begin(
        deployment: &Arc<Deployment>,
        revision: Arc<Revision>,
        replica: Arc<ReplicaState>,
        class: RequestClass,
        started: Instant,
    ) -> Self {
        Self {
            deployment: Arc::clone(deployment),
            revision,
            replica,
            observation: None,
            class,
            is_poll: false,
            spare_tries: TRIES_MAX - 1,
            is_hidden_from_client: false,
            may_be_mirrored: false,
            is_connecting: false,
            body_reader: None,
            recording: None,
            caller: None,
            usage: RequestCounts { requests: 1, ..RequestCounts::default() },
            arrived: started,
            started,
            ended: None,
            ending: RequestEnding::Abandoned,
            is_recorded: false,
        }
    }

    /// Records the head of the response to a request for `path`.
    pub(crate) fn record_response_head(
        &mut self,
        path: &str,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        if !self.is_poll {
            self.revision.counters.count_latency(self.arrived.elapsed());
        }
        if let Some(observation) = &mut self.observation {
            observation.record_head(status);
        }
        if status.is_success() {
            let has_tokens = self.class == RequestClass::Write && reports_tokens(path);
            let tokens = has_tokens.then(TokenMeter::default);
            self.body_reader = BodyReader::if_needed(headers, self.observation.as_mut(), tokens);
        } else if status.is_redirection() {
            self.class = RequestClass::Trivial;
        }
    }

    /// Records a part of the response's body.
    pub(crate) fn record_data(&mut self, data: &[u8]) {
        if let Some(observation) = &mut self.observation {
            observation.record_data();
        }
        if let Some(recording) = &mut self.recording {
            recording.record_data(data);
        }

        let Some(reader) = &mut self.body_reader else { return };
        reader.read(data);
        if reader.has_error_event() {
            self.record_failure(RequestEnding::ServerError);
        }
    }

    /// Records that the replica has continued its response after a pause. A stream is work even if
    /// a read has started it.
    pub(crate) fn record_progress(&self, is_stream: bool) {
        if !self.is_recorded {
            self.replica.record_activity(match self.class {
                RequestClass::Read if is_stream => Activity::PROGRESS,
                class => Activity::of(RequestEnding::Success, class),
            });
        }
    }

    /// Returns whether the response is a stream that has announced its end.
    pub(crate) fn has_final_event(&self) -> bool {
        self.body_reader.as_ref().is_some_and(|reader| reader.has_final_event())
    }

    /// Lets the response with this request ID receive feedback.
    pub(crate) fn accept_feedback(&self, id: &HeaderValue, is_error: bool) {
        let routing_ticket = self.observation.as_ref().map(Observation::ticket);
        self.deployment.record_response(id, &self.revision, routing_ticket, is_error);
    }

    /// Takes the replica out of rotation until it passes another probe.
    pub(crate) fn mark_unreachable(&self, problem: &str) {
        if self.replica.mark_unreachable() {
            self.revision.readiness().detail = format!("{}: {problem}", self.replica.spec.task);
            self.deployment.on_readiness_changed();
        }
    }

    /// Records that the attempt has failed, whatever follows. It remains in flight.
    pub(crate) fn record_failure(&mut self, ending: RequestEnding) {
        if !self.is_recorded {
            self.ending = ending;
            self.record_ending(Instant::now());
        }
    }

    /// Ends the attempt after the whole response has passed.
    pub(crate) fn finish_response(mut self, now: Instant) {
        self.ended = Some(now);
        let has_error_event = self.body_reader.as_mut().is_some_and(|reader| {
            reader.finish(self.observation.as_mut());
            reader.has_error_event()
        });
        let ending =
            if has_error_event { RequestEnding::ServerError } else { RequestEnding::Success };
        self.finish(ending);
    }

    /// Ends the attempt. A failure that was recorded earlier takes precedence over `ending`.
    pub(crate) fn finish(mut self, ending: RequestEnding) {
        if !self.is_recorded {
            self.ending = ending;
        }
    }

    fn record_ending(&mut self, now: Instant) {
        self.is_recorded = true;
        if let Some(tokens) = self.body_reader.take().and_then(|reader| reader.tokens) {
            self.revision.counters.tokens().add(&tokens, self.arrived);
            self.usage = tokens.counts();
        }

        // Count first, because the watch may roll back and report the affected requests.
        let is_failure = self.ending != RequestEnding::Success && !self.is_poll;
        if is_failure && self.ending.is_error() {
            let counters = &self.revision.counters;
            counters
                .hidden_errors
                .fetch_add(u64::from(self.is_hidden_from_client), Ordering::Relaxed);
            counters.errors.fetch_add(1, Ordering::Relaxed);
        } else if is_failure && !self.is_hidden_from_client {
            self.revision.counters.other_failures.fetch_add(1, Ordering::Relaxed);
        }

        self.replica.record_activity(Activity::of(self.ending, self.class));

        if let Some(observation) = self.observation.take() {
            let end = RequestEnd {
                ending: self.ending,
                replica: &self.replica.spec,
                is_replica_reachable: !self.is_connecting && self.replica.is_reachable(),
                at: now,
            };
            self.deployment.observe(observation, end);
        }
    }
}

impl Drop for RequestAttempt {
    fn drop(&mut self) {
        let now = self.ended.unwrap_or_else(Instant::now);
        if !self.is_recorded {
            self.record_ending(now);
        }
        if let Some(mut recording) = self.recording.take() {
            recording.record_ending(self.ending);
        }

        if let Some(caller) = self.caller.take() {
            self.deployment.gateway_context.usage.add(caller, self.usage);
        }

        let is_drained =
            self.revision.slots().release(&self.replica, self.ending, self.is_poll, now);
        if is_drained {
            self.deployment.notify_changed();
        }
    }
}
