//! The gateway's state for one deployment: its revisions, the traffic split and the rollback
//! target.
//!
//! A *latch* is the stored record of a rollback that this gateway made itself. The *watch* tests a
//! revision's responses for regressions.
//!
//! A revision in rollout is *stalled* if it turns requests away and completes none. *Hidden errors*
//! are those that no client saw, because a retry succeeded or the request was mirrored.

mod split;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use http::HeaderValue;
use runyard_transport::NodeTls;
use runyard_types::{DeploymentName, ProjectName};
use tokio::sync::{Notify, Semaphore, watch};

use crate::capture::{CaptureQueue, CaptureTarget};
use crate::health::HealthTiming;
use crate::keys::KeyRing;
use crate::latch::{LatchError, LatchStore, RollbackLatch};
use crate::options::GatewayOptions;
use crate::recent_responses::{RecentResponses, ServedResponse};
use crate::replica::{HealthLimits, ReplicaState};
use crate::revision::{Revision, RevisionCounters, STALLED_DETAIL};
use crate::rng::AtomicRng;
use crate::route::{ReplicaReport, RevisionReport, Route};
use crate::route_store::RouteStore;
use crate::traffic_split::{FULL_WEIGHT, TrafficSplit};
use crate::usage::UsageMeter;
use crate::watch::{RoutingTicket, Watch};
use crate::whole_body::RoutedBodyMemory;

/// Grace period before an idle revision counts as drained. By then, a request routed just before
/// the traffic moved is counted as in flight.
const SELECTION_GRACE: Duration = Duration::from_millis(100);
/// Maximum number of a deployment's preflights that wait for a replica's answer.
const PREFLIGHTS_MAX: usize = 8;

/// State shared by all deployments of a gateway.
#[derive(Debug)]
pub(crate) struct GatewayContext {
    pub(crate) rng: AtomicRng,
    pub(crate) latches: LatchStore,
    pub(crate) routes: RouteStore,
    pub(crate) capture_queue: Arc<CaptureQueue>,
    pub(crate) usage: UsageMeter,
    pub(crate) health_timing: HealthTiming,
    node_tls: Option<NodeTls>,
    /// Applies to revisions that set no `timeout`.
    response_timeout: Duration,
    /// Counts changes that should be reported immediately.
    pub(crate) changes: watch::Sender<u64>,
}

impl GatewayContext {
    /// Loads the latches and routes that an earlier gateway has stored. Blocks.
    pub(crate) fn open(options: &GatewayOptions, seed: u64) -> Result<Self, LatchError> {
        Ok(Self {
            rng: AtomicRng::new(seed),
            latches: LatchStore::open(&options.state_dir)?,
            routes: RouteStore::open(&options.state_dir, &options.boot_id),
            capture_queue: Arc::default(),
            usage: UsageMeter::default(),
            health_timing: options.health_timing,
            node_tls: options.node_tls.clone(),
            response_timeout: options.response_timeout,
            changes: watch::Sender::new(0),
        })
    }

    pub(crate) fn notify_changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) project: ProjectName,
    pub(crate) name: DeploymentName,
    pub(crate) gateway_context: Arc<GatewayContext>,
    recent_responses: Mutex<RecentResponses>,
    pub(crate) watch: Watch,
    pub(crate) keys: ArcSwap<KeyRing>,
    /// `None` unless the deployment captures its traffic.
    pub(crate) capture: ArcSwapOption<CaptureTarget>,
    /// Feedback has had a label while there was no `capture`.
    pub(crate) has_logged_lost_label: AtomicBool,
    /// Limits the requests that reach a replica without a key.
    pub(crate) preflight_permits: Semaphore,
    pub(crate) body_memory: RoutedBodyMemory,
    /// The current traffic split. Read by every request, and written only while `state` is locked.
    split: ArcSwap<TrafficSplit>,
    pub(crate) split_published: Notify,
    state: Mutex<DeploymentState>,
}

#[derive(Debug, Default)]
pub(crate) struct DeploymentState {
    pub(crate) revisions: BTreeMap<u32, RevisionEntry>,
    /// The route's fallback revision, which [`Self::fallback_revision`] may override.
    fallback_by_route: u32,
    /// According to the route, revisions up to this number were rolled back.
    rolled_back_through: u32,
    /// The latest rollback that this gateway made itself.
    pub(crate) latch: Option<RollbackLatch>,
    drain_timeout: Duration,
}

#[derive(Debug)]
pub(crate) struct RevisionEntry {
    pub(crate) revision: Arc<Revision>,
    weight: u32,
    /// The revision is no longer in the route, and is kept only until it has drained.
    pub(crate) is_draining: bool,
}

impl DeploymentState {
    /// Returns the revision that traffic falls back to.
    ///
    /// If the route still names a rolled-back revision as fallback, the route is stale and the
    /// latch's target wins. The exception is a route that no longer contains that target, because a
    /// bad revision is better than none.
    pub(crate) fn fallback_revision(&self) -> u32 {
        let is_routed =
            |number| self.revisions.get(&number).is_some_and(|entry| !entry.is_draining);
        match &self.latch {
            Some(latch)
                if self.fallback_by_route > latch.fallback
                    && self.fallback_by_route <= latch.revision
                    && is_routed(latch.fallback) =>
            {
                latch.fallback
            }
            _ => self.fallback_by_route,
        }
    }

    /// Returns whether a revision is newer than every rollback, and may therefore get traffic
    /// besides the fallback revision.
    pub(crate) fn is_newer_than_rollbacks(&self, number: u32) -> bool {
        let latched = self.latch.as_ref().map_or(0, |latch| latch.revision);
        number > latched.max(self.rolled_back_through)
    }
}

impl Deployment {
    pub(crate) fn new(
        project: ProjectName,
        name: DeploymentName,
        shared: Arc<GatewayContext>,
    ) -> Self {
        let latch = shared.latches.get(&project, &name);
        let state = Mutex::new(DeploymentState { latch, ..DeploymentState::default() });
        let watch = Watch::new(&project, &name, &shared.latches.baselines);
        let (recent_responses, keys, split) = Default::default();
        Self {
            project,
            name,
            gateway_context: shared,
            recent_responses,
            watch,
            keys,
            capture: ArcSwapOption::empty(),
            has_logged_lost_label: AtomicBool::new(false),
            preflight_permits: Semaphore::new(PREFLIGHTS_MAX),
            body_memory: RoutedBodyMemory::default(),
            split,
            split_published: Notify::new(),
            state,
        }
    }

    /// Records which revision served a request, so that the response can receive feedback.
    pub(crate) fn record_response(
        &self,
        id: &HeaderValue,
        revision: &Arc<Revision>,
        ticket: Option<RoutingTicket>,
        is_error: bool,
    ) {
        let response = ServedResponse { revision: Arc::clone(revision), ticket, is_error };
        self.recent_responses().push(id.as_bytes(), response);
    }

    pub(crate) fn recent_responses(&self) -> MutexGuard<'_, RecentResponses> {
        self.recent_responses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn traffic_split(&self) -> Guard<Arc<TrafficSplit>> {
        self.split.load()
    }

    /// Waits for an update in progress, which removes replicas before it publishes the new split.
    pub(crate) fn wait_for_route_update(&self) {
        drop(self.lock());
    }

    /// Applies a new route, or its removal. Returns the newly added replicas.
    pub(crate) fn update(&self, route: Option<&Route>) -> Vec<(Arc<Revision>, Arc<ReplicaState>)> {
        let mut state = self.lock();
        if let Some(route) = route {
            state.fallback_by_route = route.fallback_revision;
            state.rolled_back_through = route.rolled_back_through;
            state.drain_timeout = Duration::from_millis(route.drain_timeout_ms);
        }

        let queue = &self.gateway_context.capture_queue;
        self.capture.store(route.and_then(|route| CaptureTarget::new(route, queue)).map(Arc::new));

        let specs = route.map_or(&[][..], |route| &route.revisions);
        for spec in specs {
            state.revisions.entry(spec.number).or_insert_with(|| RevisionEntry {
                revision: Arc::new(Revision::new(spec)),
                weight: 0,
                is_draining: false,
            });
        }

        let drain_timeout = state.drain_timeout;
        let now = Instant::now();
        let mut added_replicas = Vec::new();
        for (number, entry) in &mut state.revisions {
            let spec = specs.iter().find(|spec| spec.number == *number);
            entry.weight = spec.map_or(0, |spec| spec.weight_permille.min(FULL_WEIGHT));
            entry.is_draining = spec.is_none();
            let tls = self.gateway_context.node_tls.as_ref();
            let added = entry.revision.update(spec, drain_timeout, tls);
            added_replicas
                .extend(added.into_iter().map(|replica| (Arc::clone(&entry.revision), replica)));
        }

        self.watch.update(route);
        self.publish_split(&mut state);
        state.revisions.retain(|_, entry| {
            !entry.is_draining || !is_drained(&entry.revision, drain_timeout, now)
        });
        added_replicas
    }

    /// Advances the meters and queues, and fails stalled revisions.
    pub(crate) fn tick(&self, now: Instant) {
        let mut has_failed = false;
        for entry in self.lock().revisions.values() {
            entry.revision.slots().tick(now);
            has_failed |= !entry.is_draining && entry.revision.fail_if_stalled(now);
        }
        if has_failed {
            self.on_readiness_changed();
        }
    }

    /// Returns whether the deployment has no revisions left.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().revisions.is_empty()
    }

    /// Recomputes the traffic split after a replica became ready or unready.
    pub(crate) fn on_readiness_changed(&self) {
        self.publish_split(&mut self.lock());
        self.notify_changed();
    }

    pub(crate) fn notify_changed(&self) {
        self.gateway_context.notify_changed();
    }

    /// Recomputes the traffic split and publishes it atomically.
    pub(crate) fn publish_split(&self, state: &mut DeploymentState) {
        let now = Instant::now();
        let fallback = state.fallback_revision();
        for entry in state.revisions.values().filter(|entry| !entry.is_draining) {
            let revision = &entry.revision;
            revision.refresh_readiness(now);
            let should_serve = revision.number == fallback || entry.weight >= FULL_WEIGHT;
            if should_serve && revision.is_ready() && !revision.is_stalled(now) {
                // The revision may have missed its readiness deadline, but it is meant to serve and
                // is now ready.
                let mut status = revision.readiness();
                if std::mem::take(&mut status.failed) {
                    status.detail.clear();
                }
            }
        }

        let split = Arc::new(state.compute_split());
        self.split.store(Arc::clone(&split));
        self.split_published.notify_waiters();
        for (number, entry) in &state.revisions {
            entry.revision.slots().wake_all();
            let mut status = entry.revision.readiness();
            status.idle_since =
                if split.has_traffic(*number) { None } else { status.idle_since.or(Some(now)) };
        }
    }

    /// Counts a request that no replica could take, for the revision with the largest weight.
    pub(crate) fn count_unavailable(&self) {
        let state = self.lock();
        if let Some(entry) = state.revisions.values().max_by_key(|entry| entry.weight) {
            entry.revision.slots().outcomes.unavailable += 1;
            entry.revision.answers().at(Instant::now()).unavailable += 1;
        }
    }

    /// Explains why no revision can serve requests.
    pub(crate) fn unavailable_reason(&self) -> String {
        let state = self.lock();
        let parts = state.revisions.iter().filter(|(_, entry)| !entry.is_draining).map(
            |(revision_number, entry)| {
                let detail = entry.revision.readiness().detail.clone();
                let detail = if detail.is_empty() { "not ready yet".into() } else { detail };
                format!("revision {revision_number}: {detail}")
            },
        );
        let parts: Vec<String> = parts.collect();
        if parts.is_empty() { "the deployment has no revisions".into() } else { parts.join("; ") }
    }

    pub(crate) fn reports(&self) -> Vec<RevisionReport> {
        let now = Instant::now();
        let state = self.lock();
        let report = |(&number, entry): (&u32, &RevisionEntry)| {
            let revision = &entry.revision;
            let latch = state.latch.as_ref().filter(|latch| {
                latch.revision == number
                    && self.gateway_context.latches.is_latch_reportable(&self.project, &self.name)
            });
            let counters = &revision.counters;
            let (is_ready, is_stalled) = (revision.is_ready(), revision.is_stalled(now));
            let ready_replicas = revision.ready_replicas();
            let watch = self.watch.report(number);
            let drained = is_drained(revision, state.drain_timeout, now);
            let replicas = self.replica_reports(revision, now);
            let recent = revision.answers().sum(now);
            let tokens = *counters.tokens();
            let status = revision.readiness();
            let detail = if is_stalled && !status.failed { STALLED_DETAIL } else { &status.detail };
            let slots = revision.slots();

            RevisionReport {
                project: self.project.clone(),
                deployment: self.name.clone(),
                revision: number,
                ready: is_ready && !is_stalled && !status.failed,
                ready_replicas,
                detail: detail.to_owned(),
                failed: status.failed,
                requests: slots.requests - slots.polls,
                outcomes: slots.outcomes,
                recent,
                watched_successes: watch.successes,
                step_successes: watch.step_successes,
                errors: counters.errors.load(Ordering::Relaxed),
                hidden_errors: counters.hidden_errors.load(Ordering::Relaxed),
                in_flight: slots.in_flight,
                concurrency: slots.concurrency_meter.mean(now).max(slots.queue_len()),
                rejected: slots.rejected,
                drained,
                latency: counters.latency_histogram(),
                tokens,
                e_value: watch.e_value,
                alarm: watch.alarm,
                fails_nearly_all: watch.fails_nearly_all,
                watch_epoch: watch.epoch,
                signals: watch.signals,
                feedback: watch.feedback,
                replicas,
                rolled_back: latch.is_some(),
                rollback_reason: latch.map(|latch| latch.reason.clone()).unwrap_or_default(),
                affected_requests: latch
                    .map_or(0, |latch| latch.affected.max(affected_requests(revision))),
            }
        };
        state.revisions.iter().map(report).collect()
    }

    fn replica_reports(&self, revision: &Revision, now: Instant) -> Vec<ReplicaReport> {
        let limits = HealthLimits {
            start: revision.readiness_timeout(),
            failure: self.gateway_context.health_timing.unhealthy_after,
            response: revision.response_timeout(self.gateway_context.response_timeout),
        };
        let replicas = revision.slots().replicas().to_vec();
        replicas.iter().map(|replica| replica.report(limits, now)).collect()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DeploymentState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the number of requests that did not end well for their client.
pub(crate) fn affected_requests(revision: &Revision) -> u64 {
    let RevisionCounters { errors, hidden_errors, other_failures, .. } = &revision.counters;
    let [errors, hidden_errors, other_failures] =
        [errors, hidden_errors, other_failures].map(|count| count.load(Ordering::Relaxed));
    errors.saturating_sub(hidden_errors) + other_failures
}

fn is_drained(revision: &Revision, drain_timeout: Duration, now: Instant) -> bool {
    let idle_since = revision.readiness().idle_since;
    let in_flight = revision.slots().in_flight;
    idle_since.is_some_and(|since| {
        let idle = now - since;
        in_flight == 0 && idle >= SELECTION_GRACE || idle >= drain_timeout
    })
}

#[cfg(test)]
mod tests;
