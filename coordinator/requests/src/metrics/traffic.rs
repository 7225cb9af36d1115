//! Counts the requests to deployments, for `/metrics` and for the last day's charts.
//!
//! A gateway reports totals since its own start, so a sum over gateways falls when one restarts, and
//! a new leader would see a jump. The leader therefore adds up how much each report has grown.

pub mod counts;
pub mod history_file;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_leader::soft_state::RevisionKey;
use runyard_proto::agent::RevisionReport;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Deployment, Revision};
use runyard_types::NodeName;
use serde::{Deserialize, Serialize};

use self::counts::TrafficCounts;

/// The time that one sample of the history covers.
const PERIOD_MS: u64 = 5 * 60_000;
const HISTORY_MS: u64 = 24 * 3_600_000;
/// How long the totals of an ended revision outlast its last report, so that they are scraped.
const ENDED_REVISION_MS: u64 = 10 * 60_000;

/// The traffic of all deployments, as far as this coordinator has seen it while it was the leader.
#[derive(Debug, Default)]
pub struct TrafficMeter(Mutex<MeasuredTraffic>);

#[derive(Debug, Default)]
struct MeasuredTraffic {
    term_started_ms: u64,
    revisions: BTreeMap<RevisionKey, RevisionTraffic>,
    /// The counts of each period with requests, by revision and the period's start.
    history: BTreeMap<(RevisionKey, u64), TrafficCounts>,
    /// Increases whenever requests are added to `history`.
    history_version: u64,
}

#[derive(Debug, Default)]
struct RevisionTraffic {
    /// These never decrease, and outlast a term.
    totals: TrafficCounts,
    /// Each gateway's last report in this term.
    reports: BTreeMap<NodeName, RevisionReport>,
    reported_ms: u64,
}

/// One revision's requests in one period, as they are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredSample {
    revision: RevisionKey,
    start_ms: u64,
    counts: TrafficCounts,
}

impl TrafficMeter {
    /// Forgets what another leader may have counted or stored since this coordinator last led.
    pub fn begin_term(&self, now_ms: u64) {
        let mut measured = self.lock();
        measured.term_started_ms = now_ms;
        measured.history.clear();
        measured.revisions.values_mut().for_each(|traffic| traffic.reports.clear());
    }

    /// Counts the requests that a node's gateway has had since its previous reports.
    pub fn record(&self, state: &State, node: &NodeName, reports: &[RevisionReport], now_ms: u64) {
        let measured = &mut *self.lock();
        for report in reports {
            let Some(key) = revision_key(report) else { continue };
            let Some(revision) = find_revision(state, &key) else { continue };
            let is_new_in_term =
                revision.state.wants_replicas() && revision.created_at.0 > measured.term_started_ms;

            let traffic = measured.revisions.entry(key.clone()).or_default();
            let counts = TrafficCounts::of(report);
            let growth = match traffic.reports.insert(node.clone(), report.clone()) {
                Some(previous) => counts.growth_since(&TrafficCounts::of(&previous)),
                None if is_new_in_term => counts,
                // These requests have no known time, and an earlier leader may have counted them.
                None => TrafficCounts::default(),
            };
            traffic.totals.add(&growth);
            traffic.reported_ms = now_ms;

            if growth != TrafficCounts::default() {
                let start_ms = now_ms - now_ms % PERIOD_MS;
                measured.history.entry((key, start_ms)).or_default().add(&growth);
                measured.history_version += 1;
            }
        }
    }

    /// Returns the counts of each revision that runs or has recently ended.
    pub fn totals(&self) -> Vec<(RevisionKey, TrafficCounts)> {
        self.lock().revisions.iter().map(|(key, traffic)| (key.clone(), traffic.totals)).collect()
    }

    /// Returns a deployment's traffic in the day before `now_ms`.
    pub fn last_day(&self, deployment: &Deployment, now_ms: u64) -> v1::DeploymentTraffic {
        let key = |number| (deployment.project.clone(), deployment.name.clone(), number);
        // Lower numbers belong to a removed deployment of the same name.
        let first = (key(deployment.removed_up_to.saturating_add(1)), 0);

        let mut samples: Vec<v1::TrafficSample> = (self.lock().history)
            .range(first..=(key(u32::MAX), u64::MAX))
            .filter(|((_, start_ms), _)| is_in_last_day(*start_ms, now_ms))
            .map(|(((_, _, revision), start_ms), counts)| v1::TrafficSample {
                start_ms: *start_ms,
                revision: *revision,
                outcomes: counts.outcomes().map(|(name, count)| (name.into(), count)).collect(),
                latency_ms: counts.latency_ms().collect(),
            })
            .collect();
        samples.sort_by_key(|sample| sample.start_ms);
        v1::DeploymentTraffic { period_ms: PERIOD_MS, samples }
    }

    /// Drops old samples, the totals of ended revisions, and the reports of removed nodes.
    fn prune(&self, state: &State, now_ms: u64) {
        let mut measured = self.lock();
        measured.history.retain(|(_, start_ms), _| is_in_last_day(*start_ms, now_ms));
        measured.revisions.retain(|key, traffic| {
            traffic.reports.retain(|node, _| state.nodes.contains_key(node));
            find_revision(state, key).is_some_and(|revision| revision.state.wants_replicas())
                || now_ms.saturating_sub(traffic.reported_ms) < ENDED_REVISION_MS
        });
    }

    fn history_version(&self) -> u64 {
        self.lock().history_version
    }

    fn samples(&self) -> Vec<StoredSample> {
        let measured = self.lock();
        let samples = measured.history.iter().map(|((revision, start_ms), counts)| StoredSample {
            revision: revision.clone(),
            start_ms: *start_ms,
            counts: *counts,
        });
        samples.collect()
    }

    /// Adds the samples of earlier terms to those of this one.
    fn add_samples(&self, samples: Vec<StoredSample>) {
        let mut measured = self.lock();
        for StoredSample { revision, start_ms, counts } in samples {
            measured.history.entry((revision, start_ms)).or_default().add(&counts);
        }
    }

    fn lock(&self) -> MutexGuard<'_, MeasuredTraffic> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn revision_key(report: &RevisionReport) -> Option<RevisionKey> {
    Some((report.project.parse().ok()?, report.deployment.parse().ok()?, report.revision))
}

fn find_revision<'a>(
    state: &'a State,
    (project, name, number): &RevisionKey,
) -> Option<&'a Revision> {
    state.deployment(project, name)?.revision(*number)
}

fn is_in_last_day(start_ms: u64, now_ms: u64) -> bool {
    // A sample far in the future comes from a wrong clock.
    now_ms.abs_diff(start_ms) < HISTORY_MS
}
