//! The watched revisions of one deployment, and the selection of samples for their tests.
//!
//! The sampler admits only independent observations, so a user gets one turn per test.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Instant;

use runyard_evaluation::watch::{SampleKind, WatchSampler};

use super::fields::FieldReader;
use super::observation::{
    EndedRequest, RequestEnd, ResponseSample, RoutingTicket, SampleAdmission,
};
use super::outage::StreakScores;
use super::replica_history::Recurrence;
use super::watched_revision::WatchedRevision;
use crate::outcome::RequestEnding;

#[derive(Debug, Default)]
pub(super) struct WatchState {
    pub(super) revisions: Vec<WatchedRevision>,
    pub(super) sampler: WatchSampler,
    /// The fields that any revision watches, so that an old revision is sampled for its successor.
    pub(super) field_paths: Arc<[String]>,
}

/// The clock of the tests, in milliseconds.
#[derive(Debug)]
pub(super) struct WatchClock(pub(super) Instant);

impl WatchClock {
    pub(super) fn ms(&self, time: Instant) -> f64 {
        time.saturating_duration_since(self.0).as_secs_f64() * 1e3
    }
}

impl WatchState {
    pub(super) fn find(&mut self, revision: u32) -> Option<&mut WatchedRevision> {
        self.revisions.iter_mut().find(|watched| watched.number() == revision)
    }

    /// Feeds the end of a request to the tests of errors, failures and outages. Returns whether it
    /// is an event of its own, and not part of a replica's incident.
    pub(super) fn record_ending(
        &mut self,
        ticket: &RoutingTicket,
        mut request: EndedRequest,
        end: RequestEnd<'_>,
    ) -> bool {
        if request.is_redirect() {
            self.record_redirect(ticket, &request, end);
            return true;
        }

        let (ending, now_ms) = (request.ending, request.ended_ms);
        let is_failure = ending != RequestEnding::Success;
        let mut error = SampleAdmission::default();
        if !ending.has_client_left() {
            error = self.admit(SampleKind::Outcome, ticket, ending.is_error(), now_ms);
        }
        // Only the gateway hangs up on a copy, and it does not do so on the original.
        let is_cut_copy = request.is_copy && ending.has_client_left();
        let is_split_failure = is_failure
            && !is_cut_copy
            && self.admit_to_split(
                SampleKind::Failure,
                ticket,
                /* is_informative */ true,
                now_ms,
            );

        let beside = if is_failure { self.scores_beside(ticket, &request) } else { None };
        let mut is_excused = false;
        if let Some(server) = self.find(ticket.revision) {
            request.recurrence = server.replicas.end_request(&request, end);
            server.record_request(&request, end.replica, beside.unwrap_or_default());

            let is_event = request.recurrence == Recurrence::NewEvent;
            let is_unserved = server.outage.is_unserved(request.profile.kind);
            error.for_baseline = error.for_baseline
                && is_event
                && server.bursts.admit_to_rate(&request, is_unserved);
            is_excused = is_failure && !(is_event && server.bursts.admit_to_split(&request));
        }

        for watched in &mut self.revisions {
            // Only the new revision is excused. The old revision has more traffic and would be
            // excused more often, which would raise the new revision's share of the failures.
            let counts_in_split = !is_excused || watched.number() != ticket.revision;
            let for_split_test = error.for_split_test && counts_in_split;
            let admission = SampleAdmission { for_split_test, ..error };
            watched.observe_outcome(ticket, admission, ending.is_error());
            if is_split_failure && counts_in_split {
                watched.observe_failure(ticket);
            }
        }
        request.recurrence == Recurrence::NewEvent
    }

    /// Passes the kinds of request that each revision answers well on to its successor.
    pub(super) fn pass_on_kinds(&mut self) {
        for index in 0..self.revisions.len() {
            let predecessor = self.revisions[index].predecessor;
            if let Some(old) = self.find(predecessor) {
                let kinds = old.outage.known.for_successor().to_vec();
                self.revisions[index].outage.expect(&kinds);
            }
        }
    }

    /// Asks the sampler about an observation. If it is not informative in a split test, such as
    /// a success, it does not use up its user's turn there.
    pub(super) fn admit(
        &mut self,
        kind: SampleKind,
        ticket: &RoutingTicket,
        is_informative: bool,
        now_ms: f64,
    ) -> SampleAdmission {
        let may_count_for_baseline = !ticket.is_mirrored_copy();
        if ticket.user_hash.is_none() && kind != SampleKind::Timing {
            return SampleAdmission { for_split_test: true, for_baseline: may_count_for_baseline };
        }

        SampleAdmission {
            for_split_test: self.admit_to_split(kind, ticket, is_informative, now_ms),
            for_baseline: may_count_for_baseline
                && self.sampler.admit_to_baseline(kind, ticket.user_hash, now_ms),
        }
    }

    pub(super) fn admit_to_split(
        &mut self,
        kind: SampleKind,
        ticket: &RoutingTicket,
        is_informative: bool,
        now_ms: f64,
    ) -> bool {
        // Which side of a mirrored request is compared does not depend on its user.
        let user = if is_informative && ticket.mirror.is_none() { ticket.user_hash } else { None };
        // A warm-up suspends the times of both revisions, because the test relies on their shares.
        let mut tested = self.revisions.iter().filter(|watched| {
            kind != SampleKind::Timing || !watched.replicas.is_any_warming_up(now_ms)
        });
        let weight = tested.find_map(|watched| watched.split_weight(ticket));
        weight.is_some_and(|weight| self.sampler.admit_to_split(kind, user, weight, now_ms))
    }

    pub(super) fn sample(
        &self,
        timing: SampleAdmission,
        fields: SampleAdmission,
    ) -> Option<Box<ResponseSample>> {
        (timing.is_used() || fields.is_used()).then(|| {
            let reader =
                fields.is_used().then(|| FieldReader::new(Arc::clone(&self.field_paths), random()));
            Box::new(ResponseSample {
                timing_admission: timing,
                fields_admission: fields,
                first_byte: None,
                field_reader: reader,
                fields: None,
            })
        })
    }

    /// Records a redirect, which counts only among the requests of an error rate: the route's rate
    /// of the old revision includes redirects too. It must not use up a sticky user's turn.
    fn record_redirect(
        &mut self,
        ticket: &RoutingTicket,
        request: &EndedRequest,
        end: RequestEnd<'_>,
    ) {
        let Some(server) = self.find(ticket.revision) else { return };
        server.record_redirect(request, end.replica);

        let for_baseline =
            ticket.user_hash.is_none() && !request.is_copy && !server.bursts.is_paused(request);
        let admission = SampleAdmission { for_split_test: false, for_baseline };
        for watched in &mut self.revisions {
            watched.observe_outcome(ticket, admission, /* is_error */ false);
        }
    }

    /// Returns the streaks of the predecessor of a request's revision, if it gets the same traffic.
    fn scores_beside(
        &mut self,
        ticket: &RoutingTicket,
        request: &EndedRequest,
    ) -> Option<StreakScores> {
        let predecessor = self.find(ticket.revision)?.predecessor;
        let old = self.find(predecessor).filter(|_| ticket.shares.share_of(predecessor) > 0.0)?;
        Some(old.outage.scores(request.profile.kind))
    }
}

/// Returns a random number. Every `RandomState` has different keys.
pub(super) fn random() -> u64 {
    RandomState::new().hash_one(())
}
