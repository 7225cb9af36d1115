//! What the leader remembers about gateways and load, beyond their reports on revisions.

use std::collections::{BTreeMap, BTreeSet};

use runyard_scheduler::Demand;
use runyard_types::{AttemptKey, DeploymentName, DurationMs, NodeName, ProjectName, TaskKey};

/// Identifies a revision by project, deployment and number.
pub type RevisionKey = (ProjectName, DeploymentName, u32);

#[derive(Debug, Default)]
pub(crate) struct ServingMemory {
    /// The addresses of the replicas that each gateway routes to or still has requests on.
    pub(crate) replicas_in_use: BTreeMap<NodeName, BTreeSet<String>>,
    /// For each autoscaled revision, when it last needed each number of replicas, on the elapsed
    /// clock.
    pub(crate) replica_needs: BTreeMap<RevisionKey, BTreeMap<u32, DurationMs>>,
    pub(crate) downtimes: BTreeMap<(ProjectName, DeploymentName), DowntimeMeter>,
    pub(crate) last_starts: BTreeMap<RevisionKey, LastStart>,
    pub(crate) turn_queue: TurnQueue,
}

/// What one pass of the rule for turns leaves for the next, and for the scheduler.
#[derive(Debug, Clone, Default)]
pub(crate) struct TurnQueue {
    /// When only holders began to be in each claim's way, on the elapsed clock.
    pub(crate) waiting_since: BTreeMap<TaskKey, DurationMs>,
    pub(crate) granted: BTreeSet<TaskKey>,
    /// The replicas that may preempt for their waiting requests, and to which no holder yields.
    pub(crate) awaited: BTreeSet<TaskKey>,
    /// The attempts that overdue tasks were granted.
    pub(crate) protected: BTreeSet<AttemptKey>,
}

impl TurnQueue {
    /// Puts the granted claims ahead of all other `demands`.
    pub(crate) fn put_granted_first(&self, demands: &mut [Demand]) {
        for demand in demands.iter_mut().filter(|demand| self.granted.contains(&demand.key)) {
            (demand.priority, demand.lends_reservation) = (i32::MAX, false);
        }
    }

    /// Forgets all claims, because nothing is queued.
    pub(crate) fn clear_claims(&mut self) {
        *self = Self { protected: std::mem::take(&mut self.protected), ..Self::default() };
    }
}

/// When an autoscaled revision's newest replica became ready, on the elapsed clock, and how long that took.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastStart {
    pub(crate) ready_replicas: u32,
    pub(crate) ready_at: DurationMs,
    pub(crate) duration_ms: u64,
}

/// How long this leader has seen a deployment down and up.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DowntimeMeter {
    pub(crate) observed_at: Option<DurationMs>,
    /// Adds up across the short uptimes of a crash loop.
    pub(crate) down_ms: u64,
    pub(crate) up_ms: u64,
    /// How long a deployment that scales to zero has been waiting for a replica.
    pub(crate) waited_ms: u64,
    /// The current downtime began with a requested stop, and nothing has gone wrong since.
    pub(crate) is_planned: bool,
    /// A replica has been ready in the current uptime.
    pub(crate) has_been_usable: bool,
    /// Since a replica was last ready, requests have failed in the wait for a turn, and no replica
    /// has failed. It is `None` if this leader has seen neither kind of failure.
    pub(crate) has_only_waited: Option<bool>,
    /// The serving revision whose ready replicas failed all recent requests, if none has been served
    /// since. Its outage does not end when clients give up.
    pub(crate) failing_revision: Option<u32>,
}

impl ServingMemory {
    /// Records that a revision needs `needed` replicas now, and returns the most that it needed
    /// within `window`. A new leader assumes that the `current` number has just been needed.
    pub(crate) fn record_need_and_get_peak(
        &mut self,
        key: RevisionKey,
        current: u32,
        needed: u32,
        now: DurationMs,
        window: DurationMs,
    ) -> u32 {
        let history =
            self.replica_needs.entry(key).or_insert_with(|| BTreeMap::from([(current, now)]));
        history.retain(|count, needed_at| {
            *count > needed && now.0.saturating_sub(needed_at.0) < window.0
        });
        history.insert(needed, now);
        history.keys().copied().max().unwrap_or(needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn need_rises_at_once_and_falls_only_after_the_window() {
        let key = (ProjectName::default_project(), "shop".parse().expect("a name"), 1);
        let mut memory = ServingMemory::default();
        let times_and_needs = [(0, 0), (1, 5), (5, 3), (10, 0), (11, 0), (15, 0)];
        let peaks = times_and_needs.map(|(now, needed)| {
            memory.record_need_and_get_peak(key.clone(), 2, needed, DurationMs(now), DurationMs(10))
        });
        assert_eq!(peaks, [2, 5, 5, 5, 3, 0]);
    }
}
