//! One revision's monitor, and how each of the deployment's requests counts for it.
//!
//! While the revision shares the traffic with an older one, the two are compared directly. Once it
//! serves alone, it is compared with the monitor's *baseline*: earlier samples of the older one.
//! The route's `baseline_*` fields are separate: they give an older revision's number and its
//! reported counts of requests and errors.

use std::time::Duration;

use runyard_evaluation::watch::{
    EventCount, RevisionMonitor, SampleRole, SignalKey, WatchSignal, WatchValue,
};

use super::observation::{ResponseSample, RoutingTicket, SampleAdmission};
use crate::route::{Route, RouteRevision};

/// The weight of either side of a mirrored request.
pub(super) const MIRROR_WEIGHT: f64 = 0.5;

/// The watch's part of a revision's report.
#[derive(Debug, Default)]
pub(crate) struct WatchReport {
    /// The sequential test's evidence that the revision has more errors than its predecessor.
    pub(crate) e_value: f64,
    /// The alarm's reason, or empty if there is none.
    pub(crate) alarm: String,
    pub(crate) epoch: u32,
    pub(crate) signals: Vec<WatchSignal>,
}

#[derive(Debug)]
pub(super) struct WatchedRevision {
    pub(super) monitor: RevisionMonitor,
    pub(super) alarm: Option<String>,
    /// The route's `watch_epoch`. A change clears the alarm and restarts the tests.
    epoch: u32,
    /// The revision is the route's rollback target, so it has none itself.
    is_fallback: bool,
    /// The route gives it all traffic. A canary that only stands in for an unreachable revision
    /// must not freeze its baseline, which happens once a revision serves alone.
    is_rolled_out: bool,
    /// The revision with whose errors this one's are compared, or 0 if there is none.
    predecessor: u32,
    /// The number of responses without readable JSON, and the latest cause.
    unreadable: (u64, &'static str),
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
    pub(super) fn new(monitor: RevisionMonitor, epoch: u32) -> Self {
        Self {
            monitor,
            alarm: None,
            epoch,
            is_fallback: false,
            is_rolled_out: false,
            predecessor: 0,
            unreadable: (0, ""),
        }
    }

    pub(super) fn number(&self) -> u32 {
        self.monitor.spec().revision
    }

    pub(super) fn tests_feedback(&self) -> bool {
        self.monitor.spec().settings.feedback.is_some()
    }

    pub(super) fn update(&mut self, route: &Route, spec: &RouteRevision) {
        self.is_fallback = route.fallback_revision == spec.number;
        self.is_rolled_out = self.is_fallback || spec.weight_permille >= 1_000;
        self.predecessor = predecessor(route, spec);

        self.monitor.set_gateways(route.gateway_count);
        let errors = EventCount { events: spec.baseline_errors, total: spec.baseline_requests };
        self.monitor.set_reported_errors(errors, spec.traffic.sticky_header.is_some());

        if std::mem::replace(&mut self.epoch, spec.watch_epoch) != spec.watch_epoch {
            self.monitor.restart(&self.monitor.baseline());
            self.alarm = None;
        }
    }

    /// Returns whether a test has crossed its threshold, and an alarm or a rollback may still have
    /// to follow.
    pub(super) fn needs_action(&self) -> bool {
        self.monitor.crossing().is_some() && !(self.is_fallback && self.alarm.is_some())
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
            (self.value_role(ticket, sample.fields_admission), &sample.field_reader)
        {
            if let Some(problem) = reader.problem() {
                let (count, _) = self.unreadable;
                self.unreadable = (count + 1, problem);
            }
            for (path, value) in reader.values() {
                self.monitor.observe(role, SignalKey::Field(path), value);
            }
        }
    }

    pub(super) fn report(&self) -> WatchReport {
        let mut signals = self.monitor.signals();
        if let (count @ 1.., cause) = self.unreadable {
            let prefix = SignalKey::Field("").name();
            for signal in signals.iter_mut().filter(|signal| signal.name.starts_with(&prefix)) {
                signal.detail += &format!("; unreadable responses: {count} ({cause})");
            }
        }

        let alarm = self.alarm.clone().unwrap_or_default();
        WatchReport { e_value: self.monitor.error_e_value(), alarm, epoch: self.epoch, signals }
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
