//! The gateway's state for one deployment: its revisions, the traffic split and the rollback
//! target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use runyard_types::{DeploymentName, ProjectName};
use tokio::sync::watch;

use crate::canary::CanaryMonitor;
use crate::feedback::RecentResponses;
use crate::latch::{LatchStore, RollbackLatch};
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::route::{RevisionReport, Route};
use crate::traffic_split::{AtomicRng, TrafficSplit};

/// Grace period before an idle revision counts as drained. By then, a request routed just before
/// the traffic moved is counted as in flight.
const SELECTION_GRACE: Duration = Duration::from_millis(100);
/// The weight of a revision that gets every request.
const ALL: u32 = 1_000;

/// State shared by all deployments of a gateway.
#[derive(Debug)]
pub(crate) struct GatewayContext {
    pub(crate) draws: AtomicRng,
    pub(crate) latches: LatchStore,
    /// Counts changes that should be reported immediately: readiness, failures and rollbacks.
    pub(crate) changes: watch::Sender<u64>,
}

#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) project: ProjectName,
    pub(crate) name: DeploymentName,
    pub(crate) shared: Arc<GatewayContext>,
    pub(crate) recent: Mutex<RecentResponses>,
    /// The current traffic split. Read by every request, and written only while `state` is locked.
    choice: ArcSwap<TrafficSplit>,
    state: Mutex<DeploymentState>,
}

#[derive(Debug, Default)]
pub(crate) struct DeploymentState {
    pub(crate) revisions: BTreeMap<u32, RevisionEntry>,
    serving: u32,
    latched_by_route: u32,
    pub(crate) latch: Option<RollbackLatch>,
    drain: Duration,
    /// Error monitors for the canary revisions and the fallback revision.
    pub(crate) watches: BTreeMap<u32, CanaryMonitor>,
}

#[derive(Debug)]
pub(crate) struct RevisionEntry {
    pub(crate) revision: Arc<Revision>,
    weight: u32,
    /// The revision is no longer in the route, and is kept only until it has drained.
    pub(crate) leaving: bool,
    /// The previous revision's errors and requests, according to the route.
    pub(crate) baseline: (u64, u64),
}

impl DeploymentState {
    /// Returns the revision that traffic falls back to.
    ///
    /// If the route still names a rolled-back revision as serving, the route is stale and the
    /// latch's target wins. The exception is a route that no longer contains that target, because a
    /// bad revision is better than none.
    pub(crate) fn serving(&self) -> u32 {
        let is_there = |number| self.revisions.get(&number).is_some_and(|entry| !entry.leaving);
        match &self.latch {
            Some(latch)
                if self.serving > latch.to
                    && self.serving <= latch.revision
                    && is_there(latch.to) =>
            {
                latch.to
            }
            _ => self.serving,
        }
    }

    /// Returns whether a revision is newer than every rollback, and may therefore get traffic
    /// besides the serving one.
    fn is_open(&self, number: u32) -> bool {
        let latched = self.latch.as_ref().map_or(0, |latch| latch.revision);
        number > latched.max(self.latched_by_route)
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
        let (recent, choice) = (Mutex::default(), ArcSwap::default());
        Self { project, name, shared, recent, choice, state }
    }

    pub(crate) fn choice(&self) -> Arc<TrafficSplit> {
        self.choice.load_full()
    }

    /// Applies a new route, or its removal. Returns the newly added replicas.
    pub(crate) fn update(&self, route: Option<&Route>) -> Vec<(Arc<Revision>, Arc<ReplicaState>)> {
        let mut new = Vec::new();
        let mut state = self.lock();
        for entry in state.revisions.values_mut() {
            entry.weight = 0;
            entry.leaving = true;
        }
        if let Some(route) = route {
            state.serving = route.serving;
            state.latched_by_route = route.latch;
            state.drain = Duration::from_millis(route.drain_ms);
            for spec in &route.revisions {
                let entry = state.revisions.entry(spec.number).or_insert_with(|| RevisionEntry {
                    revision: Arc::new(Revision::new(spec)),
                    weight: 0,
                    leaving: false,
                    baseline: (0, 0),
                });
                (entry.weight, entry.leaving) = (spec.weight_permille.min(ALL), false);
                entry.baseline = (spec.baseline_errors, spec.baseline_requests);
                let replicas = entry.revision.set_replicas(&spec.replicas);
                new.extend(replicas.into_iter().map(|r| (Arc::clone(&entry.revision), r)));
            }
        }
        let (drain, now) = (state.drain, Instant::now());
        state.revisions.retain(|_, entry| {
            let keep = !entry.leaving || !is_drained(&entry.revision, drain, now);
            if !keep {
                entry.revision.stop_probing();
            }
            keep
        });
        self.rearrange(&mut state);
        new
    }

    /// Stops the readiness probes of all replicas.
    pub(crate) fn stop_probing(&self) {
        self.lock().revisions.values().for_each(|entry| entry.revision.stop_probing());
    }

    /// Returns whether the deployment has no revisions left.
    pub(crate) fn is_over(&self) -> bool {
        self.lock().revisions.is_empty()
    }

    /// Recomputes the traffic split after a replica became ready or unready.
    pub(crate) fn readiness_changed(&self) {
        self.rearrange(&mut self.lock());
        self.changed();
    }

    pub(crate) fn changed(&self) {
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Recomputes the traffic split and publishes it atomically.
    pub(crate) fn rearrange(&self, state: &mut DeploymentState) {
        let now = Instant::now();
        let serving = state.serving();
        for (number, entry) in &state.revisions {
            entry.revision.refresh(now);
            if (*number == serving || entry.weight >= ALL) && entry.revision.is_ready() {
                // The revision missed its readiness deadline, but it is meant to serve and is now
                // ready.
                entry.revision.status().failed = false;
            }
        }
        let whole = state.revisions.values().map(|entry| entry.weight).sum::<u32>().max(ALL);
        let others = state.revisions.iter().filter(|(number, entry)| {
            **number != serving && entry.weight > 0 && state.is_open(**number)
        });
        let weighted: Vec<(u32, Arc<Revision>)> = others
            .clone()
            .filter(|(_, entry)| entry.revision.is_ready() && !entry.revision.status().failed)
            .map(|(_, entry)| (entry.weight, Arc::clone(&entry.revision)))
            .collect();
        let fallback = state.revisions.get(&serving).filter(|entry| !entry.leaving);
        // A currently unreachable revision is better than none. Prefer the fallback revision, then
        // the one with the highest weight.
        let last_resort = others
            .filter(|(_, entry)| entry.revision.was_ready())
            .max_by_key(|(_, entry)| entry.weight)
            .map(|(_, entry)| entry);
        let fallback = fallback
            .filter(|entry| {
                entry.revision.is_ready() || weighted.is_empty() && entry.revision.was_ready()
            })
            .or_else(|| last_resort.filter(|_| weighted.is_empty()))
            .map(|entry| Arc::clone(&entry.revision));
        let choice = TrafficSplit::new(weighted, fallback, whole);
        for (number, entry) in &state.revisions {
            let mut status = entry.revision.status();
            status.idle_since =
                if choice.has(*number) { None } else { status.idle_since.or(Some(now)) };
        }
        let watched: BTreeSet<u32> = state
            .revisions
            .iter()
            .filter(|(number, entry)| {
                !entry.leaving && (**number == serving || state.is_open(**number))
            })
            .map(|(number, _)| *number)
            .collect();
        state.watches.retain(|number, _| watched.contains(number));
        for number in watched {
            state.watches.entry(number).or_insert_with(|| CanaryMonitor::new(number));
        }
        self.choice.store(Arc::new(choice));
    }

    /// Explains why no revision can serve requests.
    pub(crate) fn why_not(&self) -> String {
        let state = self.lock();
        let parts = state.revisions.iter().filter(|(_, entry)| !entry.leaving).map(|(n, entry)| {
            let detail = entry.revision.status().detail.clone();
            let detail = if detail.is_empty() { "not ready yet".into() } else { detail };
            format!("revision {n}: {detail}")
        });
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
                    && self.shared.latches.is_latch_reportable(&self.project, &self.name)
            });
            let counters = &revision.counters;
            let is_ready = revision.is_ready();
            let drained = is_drained(revision, state.drain, now);
            let status = revision.status();
            RevisionReport {
                project: self.project.clone(),
                deployment: self.name.clone(),
                revision: number,
                ready: is_ready && !status.failed,
                ready_replicas: revision.ready_replicas(),
                detail: status.detail.clone(),
                failed: status.failed,
                requests: counters.requests.load(Ordering::Relaxed),
                errors: counters.errors.load(Ordering::Relaxed),
                rescued: counters.rescued.load(Ordering::Relaxed),
                in_flight: counters.in_flight.load(Ordering::Relaxed),
                drained,
                latency: counters.latency(),
                e_value: state.watches.get(&number).map_or(1.0, CanaryMonitor::e_value),
                rolled_back: latch.is_some(),
                reason: latch.map(|latch| latch.reason.clone()).unwrap_or_default(),
                affected: latch.map_or(0, |latch| latch.affected.max(affected(revision))),
            }
        };
        state.revisions.iter().map(report).collect()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DeploymentState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the number of requests for which the client saw an error.
pub(crate) fn affected(revision: &Revision) -> u64 {
    let errors = revision.counters.errors.load(Ordering::Relaxed);
    errors.saturating_sub(revision.counters.rescued.load(Ordering::Relaxed))
}

fn is_drained(revision: &Revision, drain: Duration, now: Instant) -> bool {
    let idle_since = revision.status().idle_since;
    let in_flight = revision.counters.in_flight.load(Ordering::Relaxed);
    idle_since.is_some_and(|since| {
        let idle = now - since;
        in_flight == 0 && idle >= SELECTION_GRACE || idle >= drain
    })
}

#[cfg(test)]
mod tests;
