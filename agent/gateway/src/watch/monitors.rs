//! The monitors of one deployment's revisions.
//!
//! A monitor's tests compare a revision with its predecessor: in a split test while both get
//! traffic, and against a stored baseline afterwards. A test has crossed once its evidence exceeds
//! its threshold. The sampler admits only independent observations, so a user gets one turn per test.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use runyard_evaluation::watch::{MonitorSpec, RevisionMonitor, SampleKind, WatchSampler};
use runyard_types::{DeploymentName, ProjectName};

use super::baseline_store::BaselineStore;
use super::fields::FieldReader;
use super::observation::{
    MirrorDraw, MirrorLink, Observation, RequestEnding, ResponseSample, RoutingTicket,
    SampleAdmission,
};
use super::watched_revision::{MIRROR_WEIGHT, WatchReport, WatchedRevision, predecessor};
use crate::route::{Route, RouteRevision};
use crate::traffic_split::TrafficShares;

#[derive(Debug)]
pub(crate) struct Watch {
    /// The deployment's name in the store.
    key: String,
    store: Arc<BaselineStore>,
    /// Some revision watches times or fields. Otherwise a request takes the lock only at its end.
    samples_responses: AtomicBool,
    state: Mutex<WatchState>,
}

#[derive(Debug, Default)]
struct WatchState {
    revisions: Vec<WatchedRevision>,
    sampler: WatchSampler,
    /// The start of the sampler's clock.
    clock_origin: Option<Instant>,
    /// The fields that any revision watches, so that an old revision is sampled for its successor.
    field_paths: Arc<[String]>,
}

impl Watch {
    pub(crate) fn new(
        project: &ProjectName,
        name: &DeploymentName,
        store: &Arc<BaselineStore>,
    ) -> Self {
        let key = format!("{project}/{name}");
        let store = Arc::clone(store);
        Self { key, store, samples_responses: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Applies a new route, or its removal.
    pub(crate) fn update(&self, route: Option<&Route>) {
        let mut state = self.lock();
        // Between two revisions that cannot run together, the old one's samples are still needed.
        if route.is_some_and(|route| route.revisions.is_empty()) {
            return;
        }

        if let Some(route) = route {
            route.revisions.iter().for_each(|spec| self.update_revision(&mut state, route, spec));
        }
        let is_routed = |number| {
            route.is_some_and(|route| route.revisions.iter().any(|spec| spec.number == number))
        };
        state.revisions.retain(|watched| is_routed(watched.number()));
        self.store.retain(&self.key, is_routed);

        let all_settings =
            || state.revisions.iter().map(|watched| &watched.monitor.spec().settings);
        let is_timed =
            all_settings().any(|settings| settings.latency.or(settings.first_byte).is_some());
        let field_paths: BTreeSet<String> = all_settings()
            .flat_map(|settings| &settings.fields)
            .map(|field| field.path.clone())
            .collect();
        self.samples_responses.store(is_timed || !field_paths.is_empty(), Ordering::Relaxed);
        state.field_paths = field_paths.into_iter().collect();
    }

    /// Starts observing a request that was drawn with `shares` and is about to be sent. It is
    /// selected for sampling now, so that the selection cannot depend on its duration.
    pub(crate) fn begin_observation(
        &self,
        revision: u32,
        shares: &Arc<TrafficShares>,
        user: Option<u64>,
    ) -> Observation {
        let ticket =
            RoutingTicket { revision, shares: Arc::clone(shares), user_hash: user, mirror: None };
        if !self.samples_responses.load(Ordering::Relaxed) {
            return Observation { ticket, mirror_link: None, sample: None };
        }

        let mut state = self.lock();
        let is_informative = true;
        let timing = state.admit(SampleKind::Timing, &ticket, is_informative);
        let fields = (!state.field_paths.is_empty())
            .then(|| state.admit(SampleKind::Fields, &ticket, is_informative));
        Observation {
            ticket,
            mirror_link: None,
            sample: state.sample(timing, fields.unwrap_or_default()),
        }
    }

    /// Starts observing the copy of a request whose response has not begun. A coin toss decides
    /// whether the copy or the original is compared.
    pub(crate) fn begin_copy_observation(
        &self,
        original: &mut Observation,
        shadow: u32,
    ) -> Observation {
        let is_copy_compared = random().is_multiple_of(2);
        original.ticket.mirror =
            Some(MirrorDraw { shadow_revision: shadow, is_compared: !is_copy_compared });
        let mirror = Some(MirrorDraw { shadow_revision: shadow, is_compared: is_copy_compared });
        let ticket = RoutingTicket { revision: shadow, mirror, ..original.ticket.clone() };
        let [link, original_link] = MirrorLink::pair().map(Some);
        original.mirror_link = original_link;
        let mut copy = Observation { ticket, mirror_link: link, sample: None };

        if self.samples_responses.load(Ordering::Relaxed) {
            let compared_sample =
                if is_copy_compared { &mut copy.sample } else { &mut original.sample };
            let (mut timing, mut fields) = compared_sample
                .as_ref()
                .map(|sample| (sample.timing_admission, sample.fields_admission))
                .unwrap_or_default();
            let mut state = self.lock();
            let now_ms = state.now_ms();
            let no_user = None;
            timing.for_split_test =
                state.sampler.admit_to_split(SampleKind::Timing, no_user, MIRROR_WEIGHT, now_ms);
            fields.for_split_test = !state.field_paths.is_empty();
            *compared_sample = state.sample(timing, fields);
        }
        copy
    }

    /// Records the end of a request. Returns the revisions whose tests have crossed.
    pub(crate) fn finish_observation(
        &self,
        observation: Observation,
        ending: RequestEnding,
    ) -> Vec<u32> {
        let Observation { mut ticket, mirror_link: link, sample } = observation;
        let has_client_left = ending == RequestEnding::Abandoned && !ticket.is_mirrored_copy();
        if let (Some(mirror), Some(link)) = (&mut ticket.mirror, link) {
            // `finish` returns whether this side of the mirrored pair may still be compared.
            mirror.is_compared &= !has_client_left && link.finish();
        }

        let is_error = ending == RequestEnding::Failed;
        let sample = if is_error { None } else { sample };
        let response = sample.map(|mut sample| {
            let latency = sample.started.elapsed();
            match &mut sample.field_reader {
                Some(reader) if ending == RequestEnding::Complete => reader.parse_buffer(),
                incomplete => *incomplete = None,
            }
            (sample, latency)
        });

        let mut state = self.lock();
        let outcome = (ending != RequestEnding::Abandoned)
            .then(|| state.admit(SampleKind::Outcome, &ticket, is_error));
        self.feed_monitors(&mut state, |watched| {
            if let Some(admission) = outcome {
                watched.observe_outcome(&ticket, admission, is_error);
            }
            if let Some((sample, latency)) = &response {
                watched.observe_response(&ticket, sample, *latency);
            }
        })
    }

    /// Records that a request was refused because its revision was full. In a split test, that
    /// counts as an error of an old revision. Otherwise the canary would serve more than its share
    /// of the observed requests, and so have more than its share of the errors.
    pub(crate) fn record_refusal(
        &self,
        revision: u32,
        shares: &Arc<TrafficShares>,
        user: Option<u64>,
    ) {
        let ticket =
            RoutingTicket { revision, shares: Arc::clone(shares), user_hash: user, mirror: None };
        let mut state = self.lock();
        let is_error = true;
        let for_split_test = state.admit_to_split(SampleKind::Outcome, &ticket, is_error);
        for watched in state.revisions.iter_mut().filter(|watched| watched.number() != revision) {
            watched.observe_outcome(
                &ticket,
                SampleAdmission { for_split_test, for_baseline: false },
                is_error,
            );
        }
    }

    /// Records feedback. Returns the revisions whose tests have crossed.
    pub(crate) fn record_score(&self, ticket: &RoutingTicket, score: f64) -> Vec<u32> {
        let mut state = self.lock();
        let is_informative = true;
        let admission = state.admit(SampleKind::Score, ticket, is_informative);
        // A bad score and a failed request share their user's one turn in the error test.
        let is_bad = score <= 0.0;
        let tests_errors = state
            .revisions
            .iter()
            .any(|watched| watched.split_weight(ticket).is_some() && !watched.tests_feedback());
        let for_split_test = is_bad
            && tests_errors
            && state.admit_to_split(SampleKind::Outcome, ticket, is_informative);

        self.feed_monitors(&mut state, |watched| match watched.monitor.spec().settings.feedback {
            Some(_) => watched.observe_score(ticket, admission, score),
            None => watched.observe_outcome(
                ticket,
                SampleAdmission { for_split_test, ..admission },
                is_bad,
            ),
        })
    }

    /// Returns whether a score is an error of the revision.
    pub(crate) fn is_error_score(&self, revision: u32, score: f64) -> bool {
        score <= 0.0 && self.lock().find(revision).is_none_or(|watched| !watched.tests_feedback())
    }

    /// Returns the explanation if a test of the revision has crossed its threshold.
    pub(crate) fn crossing_reason(&self, revision: u32) -> Option<String> {
        self.lock().find(revision)?.monitor.crossing().map(str::to_owned)
    }

    /// Reports a crossing as an alarm. Returns its explanation if the alarm is new.
    pub(crate) fn raise_alarm(&self, revision: u32) -> Option<String> {
        let mut state = self.lock();
        let watched = state.find(revision).filter(|watched| watched.alarm.is_none())?;
        watched.alarm = watched.monitor.crossing().map(str::to_owned);
        watched.alarm.clone()
    }

    pub(crate) fn report(&self, revision: u32) -> WatchReport {
        // An e-value measures the evidence against the revision; 1 means none.
        let unwatched = WatchReport { e_value: 1.0, ..WatchReport::default() };
        self.lock().find(revision).map_or(unwatched, |watched| watched.report())
    }

    fn update_revision(&self, state: &mut WatchState, route: &Route, spec: &RouteRevision) {
        if state.find(spec.number).is_none() {
            let (revision, old_revision) = (spec.number, spec.baseline_revision);
            let monitor_spec = MonitorSpec { revision, old_revision, settings: spec.watch.clone() };
            let old = state.find(predecessor(route, spec)).map(|old| &old.monitor);
            let mut monitor = RevisionMonitor::new(monitor_spec, route.gateway_count, old);
            if let Some(baseline) = self.store.get(&self.key, revision) {
                monitor.restart(&baseline);
            }
            state.revisions.push(WatchedRevision::new(monitor, spec.watch_epoch));
            // A new rollout reassigns the users.
            state.sampler = WatchSampler::default();
        }

        if let Some(watched) = state.find(spec.number) {
            watched.update(route, spec);
        }
    }

    fn feed_monitors(
        &self,
        state: &mut WatchState,
        observe: impl Fn(&mut WatchedRevision),
    ) -> Vec<u32> {
        let mut crossed = Vec::new();
        for watched in &mut state.revisions {
            observe(watched);
            if let Some(baseline) = watched.monitor.take_changed_baseline() {
                self.store.set(&self.key, watched.number(), baseline);
            }
            if watched.needs_action() {
                crossed.push(watched.number());
            }
        }
        crossed
    }

    fn lock(&self) -> MutexGuard<'_, WatchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchState {
    fn find(&mut self, revision: u32) -> Option<&mut WatchedRevision> {
        self.revisions.iter_mut().find(|watched| watched.number() == revision)
    }

    /// Asks the sampler about an observation. One that is not informative in a split test, such as
    /// a success, does not use up its user's turn there.
    fn admit(
        &mut self,
        kind: SampleKind,
        ticket: &RoutingTicket,
        is_informative: bool,
    ) -> SampleAdmission {
        let may_count_for_baseline = !ticket.is_mirrored_copy();
        if ticket.user_hash.is_none() && kind != SampleKind::Timing {
            return SampleAdmission { for_split_test: true, for_baseline: may_count_for_baseline };
        }

        let now_ms = self.now_ms();
        SampleAdmission {
            for_split_test: self.admit_to_split(kind, ticket, is_informative),
            for_baseline: may_count_for_baseline
                && self.sampler.admit_to_baseline(kind, ticket.user_hash, now_ms),
        }
    }

    fn admit_to_split(
        &mut self,
        kind: SampleKind,
        ticket: &RoutingTicket,
        is_informative: bool,
    ) -> bool {
        // Which side of a mirrored request is compared does not depend on its user.
        let user = if is_informative && ticket.mirror.is_none() { ticket.user_hash } else { None };
        let weight = self.revisions.iter().find_map(|watched| watched.split_weight(ticket));
        weight.is_some_and(|weight| {
            let now_ms = self.now_ms();
            self.sampler.admit_to_split(kind, user, weight, now_ms)
        })
    }

    fn sample(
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
                started: Instant::now(),
                first_byte: None,
                field_reader: reader,
            })
        })
    }

    fn now_ms(&mut self) -> f64 {
        self.clock_origin.get_or_insert_with(Instant::now).elapsed().as_secs_f64() * 1e3
    }
}

/// Returns a random number. Every `RandomState` has different keys.
fn random() -> u64 {
    RandomState::new().hash_one(())
}
