//! One revision's monitor, and how each of the deployment's requests counts for it.
//!
//! While the revision shares the traffic with an older one, the two are compared directly. Once it
//! serves alone, it is compared with the monitor's *baseline*: earlier samples of the older one.
//! The route's `baseline_*` fields are separate: they give an older revision's number and its
//! reported counts of requests and errors.

use std::time::Duration;

use runyard_evaluation::watch::{
    EventCount, FeedbackSums, RevisionMonitor, SampleRole, SignalKey, WatchValue,
};

use super::bursts::BurstFilter;
use super::coverage::{Coverage, TRAFFIC_MIN};
use super::observation::{EndedRequest, ResponseSample, RoutingTicket, SampleAdmission};
use super::outage::{OutageTest, StreakScores};
use super::replica_history::ReplicaHistory;
use crate::outcome::RequestEnding;
use crate::route::{Replica, Route, RouteRevision, WatchSignal};

/// The weight of either side of a mirrored request.
const MIRROR_WEIGHT: f64 = 0.5;

/// The watch's part of a revision's report.
#[derive(Debug, Default)]
pub(crate) struct WatchReport {
    /// The sequential test's evidence that the revision has more errors than its predecessor.
    pub(crate) e_value: f64,
    /// The alarm's reason, or empty if there is none.
    pub(crate) alarm: String,
    pub(crate) fails_nearly_all: bool,
    pub(crate) epoch: u32,
    pub(crate) successes: u64,
    pub(crate) step_successes: u64,
    pub(crate) signals: Vec<WatchSignal>,
    pub(crate) feedback: Option<FeedbackSums>,
}

#[derive(Debug)]
pub(super) struct WatchedRevision {
    pub(super) monitor: RevisionMonitor,
    pub(super) outage: OutageTest,
    pub(super) replicas: ReplicaHistory,
    pub(super) bursts: BurstFilter,
    coverage: Coverage,
    outage_reason: Option<String>,
    crash_loop_reason: Option<String>,
    alarm: Option<Alarm>,
    step: u32,
    /// The route's `watch_epoch`. A change clears the alarm and restarts the tests.
    epoch: u32,
    /// The revision is the route's rollback target, so it has none itself.
    is_fallback: bool,
    /// The route gives it all traffic. A canary that only stands in for an unreachable revision
    /// must not freeze its baseline, which happens once a revision serves alone.
    is_rolled_out: bool,
    /// The revision with whose errors this one's are compared, or 0 if there is none.
    pub(super) predecessor: u32,
}

#[derive(Debug)]
struct Alarm {
    reason: String,
    is_outage: bool,
}

/// Returns the revision with whose errors a revision's are compared, or 0 if there is none.
pub(super) fn predecessor(route: &Route, spec: &RouteRevision) -> u32 {
    if (1..spec.number).contains(&route.fallback_revision) {
        route.fallback_revision
    } else {
        spec.baseline_revision
    }
}

impl WatchedRevision {
    pub(super) fn new(
        monitor: RevisionMonitor,
        outage: OutageTest,
        epoch: u32,
        predecessor: Option<&Self>,
    ) -> Self {
        let mut coverage = Coverage::default();
        if let Some(old) = predecessor {
            coverage.found_fields.clone_from(&old.coverage.found_fields);
        }

        Self {
            monitor,
            outage,
            replicas: ReplicaHistory::default(),
            bursts: BurstFilter::default(),
            coverage,
            outage_reason: None,
            crash_loop_reason: None,
            alarm: None,
            step: 0,
            epoch,
            is_fallback: false,
            is_rolled_out: false,
            predecessor: 0,
        }
    }

    pub(super) fn number(&self) -> u32 {
        self.monitor.spec().revision
    }

    pub(super) fn counts_scores_as_errors(&self) -> bool {
        self.monitor.spec().settings.counts_scores_as_errors()
    }

    pub(super) fn update(&mut self, route: &Route, spec: &RouteRevision) {
        self.is_fallback = route.fallback_revision == spec.number;
        self.is_rolled_out = self.is_fallback || spec.weight_permille >= 1_000;
        self.predecessor = predecessor(route, spec);

        self.monitor.set_gateways(route.gateway_count);
        let errors = EventCount { events: spec.baseline_errors, total: spec.baseline_requests };
        self.monitor.set_reported_errors(errors, spec.traffic.sticky_header.is_some());
        self.outage.is_predecessor_broken = spec.baseline_errors > spec.baseline_requests / 2;
        self.outage.track.is_proven = spec.is_proven;
        self.replicas.update(spec);

        if std::mem::replace(&mut self.step, spec.step) != spec.step {
            self.coverage.step_successes = 0;
        }
        if std::mem::replace(&mut self.epoch, spec.watch_epoch) != spec.watch_epoch {
            self.monitor.restart(&self.monitor.baseline());
            self.outage.restart();
            self.replicas.forget_crashes();
            (self.outage_reason, self.crash_loop_reason, self.alarm) = (None, None, None);
        }
    }

    /// Returns the most serious reason for a rollback or an alarm, if there is one.
    pub(super) fn crossing(&self) -> Option<&str> {
        let reason = self.outage_reason.as_deref().or(self.crash_loop_reason.as_deref());
        reason.or_else(|| self.monitor.crossing())
    }

    /// Returns whether a test has crossed its threshold, and an alarm or a rollback may still have
    /// to follow.
    pub(super) fn needs_action(&self) -> bool {
        self.crossing().is_some() && !(self.is_fallback && self.has_current_alarm())
    }

    /// Reports a crossing as an alarm. Returns its reason if the alarm is new.
    pub(super) fn raise_alarm(&mut self) -> Option<String> {
        let reason = self.crossing().filter(|_| !self.has_current_alarm())?.to_owned();
        self.alarm =
            Some(Alarm { reason: reason.clone(), is_outage: self.outage_reason.is_some() });
        Some(reason)
    }

    /// Records a request that this revision served. `beside` describes its predecessor's failures.
    pub(super) fn record_request(
        &mut self,
        request: &EndedRequest,
        replica: &Replica,
        beside: StreakScores,
    ) {
        let number = self.number();
        if request.ending == RequestEnding::Disconnected {
            self.check_crash_loop(replica);
        }
        if request.profile.is_health_check {
            return;
        }

        self.coverage.record_request(request, &self.outage.known.expected);
        if request.ending == RequestEnding::Success {
            self.outage.record_success(request);
        } else if !request.is_orphan
            && let Some(outage) = self.outage.record_failure(request, beside)
        {
            self.outage_reason.get_or_insert_with(|| format!("revision {number} {outage}"));
        }
    }

    /// Records a redirect, which is neither a success nor a failure.
    pub(super) fn record_redirect(&mut self, request: &EndedRequest, replica: &Replica) {
        self.replicas.record_answer(request, replica);
        if !request.profile.is_health_check {
            self.coverage.record_redirect(request.profile.kind, &self.outage.known.expected);
        }
    }

    pub(super) fn check_crash_loop(&mut self, replica: &Replica) {
        if self.crash_loop_reason.is_none() {
            self.crash_loop_reason = self.replicas.crash_loop(replica, self.number());
        }
    }

    /// Returns this revision's share of the traffic that it splits with its predecessor, or `None`
    /// if the request does not compare the two.
    pub(super) fn split_weight(&self, ticket: &RoutingTicket) -> Option<f64> {
        self.weight_against(ticket, self.predecessor)
    }

    pub(super) fn observe_outcome(
        &mut self,
        ticket: &RoutingTicket,
        admission: SampleAdmission,
        is_error: bool,
    ) {
        if let Some(role) = self.role(ticket, admission, self.predecessor) {
            self.monitor.observe_outcome(role, is_error);
        }
    }

    /// Records a request that did not end well and is admitted to the split test.
    pub(super) fn observe_failure(&mut self, ticket: &RoutingTicket) {
        let admission = SampleAdmission { for_split_test: true, for_baseline: false };
        if let Some(role) = self.role(ticket, admission, self.predecessor) {
            self.monitor.observe_failure(role);
        }
    }

    pub(super) fn observe_score(
        &mut self,
        ticket: &RoutingTicket,
        admission: SampleAdmission,
        score: f64,
    ) {
        if let Some(role) = self.value_role(ticket, admission) {
            self.monitor.observe(role, SignalKey::Feedback, &WatchValue::Number(score));
        }
    }

    pub(super) fn observe_response(
        &mut self,
        ticket: &RoutingTicket,
        sample: &ResponseSample,
        latency: Duration,
    ) {
        if let Some(role) = self.value_role(ticket, sample.timing_admission) {
            let first_byte = sample.first_byte.unwrap_or(latency);
            for (key, time) in [(SignalKey::Latency, latency), (SignalKey::FirstByte, first_byte)] {
                self.monitor.observe(role, key, &WatchValue::Number(time.as_secs_f64() * 1e3));
            }
        }

        if let (Some(role), Some(reader)) =
            (self.value_role(ticket, sample.fields_admission), &sample.fields)
        {
            self.coverage.record_fields(reader);
            for (path, value) in reader.values() {
                self.monitor.observe(role, SignalKey::Field(path), value);
            }
        }
    }

    pub(super) fn report(&self) -> WatchReport {
        let is_feedback_optional = self.monitor.spec().settings.is_feedback_optional;
        let mut signals = self.monitor.signals();
        signals.retain(|it| {
            !(is_feedback_optional && it.samples == 0 && it.name == SignalKey::Feedback.name())
        });

        WatchReport {
            e_value: self.monitor.error_e_value(),
            alarm: self.alarm.as_ref().map(|alarm| alarm.reason.clone()).unwrap_or_default(),
            fails_nearly_all: self.predecessor != 0
                && self.alarm.as_ref().is_some_and(|alarm| alarm.is_outage),
            epoch: self.epoch,
            successes: self.coverage.proving_successes,
            step_successes: self.coverage.step_successes,
            signals: signals.into_iter().map(|it| self.complete_signal(it)).collect(),
            feedback: self.monitor.feedback_sums(),
        }
    }

    /// Adds what only the gateway knows to the monitor's report of a signal.
    fn complete_signal(&self, signal: runyard_evaluation::watch::WatchSignal) -> WatchSignal {
        let (mut detail, mut evidence) = (signal.detail, signal.evidence);
        let fields = self.monitor.spec().settings.fields.iter();
        let key = [SignalKey::Latency, SignalKey::FirstByte, SignalKey::Feedback]
            .into_iter()
            .chain(fields.map(|field| SignalKey::Field(&field.path)))
            .find(|key| key.name() == signal.name);

        let outcomes = self.coverage.outcomes;
        if let (Some(SignalKey::Field(_)), (count @ 1.., cause)) = (key, self.coverage.unreadable) {
            detail += &format!("; unreadable responses: {count} ({cause})");
        } else if key.is_none() && outcomes.client_error + outcomes.abandoned > 0 {
            detail +=
                &format!("; {} of {} requests ended well", outcomes.success, outcomes.total());
        }
        if key.is_none() && (self.outage_reason.is_some() || self.crash_loop_reason.is_some()) {
            evidence = 1.0;
        }

        let unanswered = self.outage.unanswered_requests() + self.coverage.expected_redirects;
        let blind_reason = match key {
            Some(key) => self.coverage.blind_reason(key, signal.samples),
            // A revision that hangs gives few independent failures, and must not pass meanwhile.
            None => (outcomes.success == 0 && unanswered >= TRAFFIC_MIN)
                .then(|| "no request has ended well; check the server's log".into()),
        };
        let blind_reason = blind_reason.unwrap_or_default();
        WatchSignal { name: signal.name, samples: signal.samples, evidence, detail, blind_reason }
    }

    /// Returns whether there is an alarm that no outage supersedes.
    fn has_current_alarm(&self) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| alarm.is_outage || self.outage_reason.is_none())
    }

    /// Returns how a time, field or score counts. Unlike errors, these are always compared with the
    /// revision that the monitor was created against.
    fn value_role(&self, ticket: &RoutingTicket, admission: SampleAdmission) -> Option<SampleRole> {
        self.role(ticket, admission, self.monitor.spec().old_revision)
    }

    /// Returns how a request counts in the comparison with `old_revision`, or `None` if a third
    /// revision served it.
    fn role(
        &self,
        ticket: &RoutingTicket,
        admission: SampleAdmission,
        old_revision: u32,
    ) -> Option<SampleRole> {
        let is_new = ticket.revision == self.number();
        if !is_new && ticket.revision != old_revision {
            return None;
        }

        let serves_alone = self.is_rolled_out && ticket.shares.share_of(self.number()) >= 1.0;
        let weight =
            if admission.for_split_test { self.weight_against(ticket, old_revision) } else { None };
        Some(SampleRole {
            is_new,
            weight,
            for_baseline: admission.for_baseline && (!is_new || serves_alone),
        })
    }

    fn weight_against(&self, ticket: &RoutingTicket, old_revision: u32) -> Option<f64> {
        if let Some(mirror) = ticket.mirror.filter(|mirror| mirror.shadow_revision == self.number())
        {
            return mirror.is_compared.then_some(MIRROR_WEIGHT);
        }

        let new_share = ticket.shares.share_of(self.number());
        let old_share = ticket.shares.share_of(old_revision);
        (new_share > 0.0 && new_share < 1.0 && old_share > 0.0)
            .then(|| new_share / (new_share + old_share))
    }
}
