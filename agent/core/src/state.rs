//! The state of the agent's state machine.
//!
//! A *set* is a desired set: the leader's full list of the workers that this node should run.

use std::collections::BTreeMap;

use runyard_types::{Outcome, WorkerKey};

use crate::{DesiredSetVersion, ReportedPhase, WorkerStatus};

/// The agent's state machine: tracks the workers of one node and the last desired set applied.
#[derive(Debug, Clone)]
pub struct AgentCore {
    pub(crate) applied_version: DesiredSetVersion,
    /// Whether a set has been applied since startup. Until then, no worker counts as unlisted.
    pub(crate) has_desired_set: bool,
    /// Whether a set has been applied in the current session.
    pub(crate) has_desired_set_in_session: bool,
    /// Send time of the latest heartbeat acknowledged in this session.
    pub(crate) acked_heartbeat_ms: Option<u64>,
    pub(crate) workers: BTreeMap<WorkerKey, TrackedWorker>,
    pub(crate) orphans: Vec<WorkerKey>,
}

/// The core's state for one worker.
#[derive(Debug, Clone)]
pub(crate) struct TrackedWorker {
    pub(crate) step: LifecycleStep,
    /// The port of a replica's server or of a gang's rendezvous, or 0 if there is none.
    pub(crate) port: u16,
    pub(crate) may_start: bool,
    /// The worker whose resources this one waits for, according to the last applied set.
    pub(crate) predecessor: Option<WorkerKey>,
    /// Lease duration; see [`crate::DesiredWorker`]. Unknown for a recovered worker until a set
    /// lists it.
    pub(crate) lease_ms: Option<u64>,
    /// The stop reason and grace period in ms, if the worker was asked to stop.
    pub(crate) stop_request: Option<(String, u64)>,
    /// Whether the last applied set lists the worker.
    pub(crate) is_desired: bool,
    /// Whether the worker's whole log is in the store.
    pub(crate) is_log_sealed: bool,
    /// The worker ran, but its log is gone from this node. The log is closed only once no set lists
    /// the worker. If it were closed earlier, the end of the attempt would reopen it, because a log
    /// without an exit record may still grow.
    pub(crate) defers_log_close: bool,
}

/// A worker's position in its lifecycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LifecycleStep {
    Preparing,
    Prepared,
    /// The start was requested; the worker may already be running.
    Starting,
    Running,
    /// The result is being collected. `all_exited` means that no process remains.
    Publishing {
        all_exited: bool,
    },
    /// The worker has a result, but one of its processes cannot be killed.
    Finished(Outcome),
    /// The worker has a result, and its resources are free.
    Released(Outcome),
}

impl AgentCore {
    /// Creates a core that ignores sets older than `applied_version`, the version persisted before the
    /// restart.
    pub fn new(applied_version: DesiredSetVersion) -> Self {
        Self {
            applied_version,
            has_desired_set: false,
            has_desired_set_in_session: false,
            acked_heartbeat_ms: None,
            workers: BTreeMap::new(),
            orphans: Vec::new(),
        }
    }

    /// Returns the highest desired-set version applied.
    pub fn applied_version(&self) -> DesiredSetVersion {
        self.applied_version
    }

    /// Returns each local worker with its status.
    pub fn workers(&self) -> impl Iterator<Item = (&WorkerKey, WorkerStatus)> {
        self.workers.iter().map(|(key, worker)| (key, worker.status()))
    }

    /// Returns whether the resources that `key` waits for are free. The whole chain of predecessors
    /// is checked, because a released predecessor either held the same resources or was itself
    /// waiting for them. If the coordinator sends a cycle, no worker in it starts.
    pub(crate) fn has_free_resources(&self, key: &WorkerKey) -> bool {
        let mut current = key;
        let mut is_free = false;
        for _ in 0..=self.workers.len() {
            // A predecessor that is no longer tracked ended long before its directory was removed.
            let predecessor =
                self.workers.get(current).and_then(|worker| worker.predecessor.as_ref());
            let Some((predecessor, worker)) =
                predecessor.and_then(|key| self.workers.get_key_value(key))
            else {
                is_free = true;
                break;
            };
            if !worker.is_released() {
                return false;
            }
            current = predecessor;
        }

        // A worker abandoned before an agent restart stays listed until the leader learns of its
        // end. Meanwhile a successor may be using its resources.
        let is_active_successor = |(other, worker): (&WorkerKey, &TrackedWorker)| {
            worker.occupies_resources() && self.waits_behind(other, key)
        };
        is_free && !self.workers.iter().any(is_active_successor)
    }

    /// Returns whether `key` is queued behind `other`, directly or transitively.
    fn waits_behind(&self, key: &WorkerKey, other: &WorkerKey) -> bool {
        let predecessor_of =
            |current: &&WorkerKey| self.workers.get(*current)?.predecessor.as_ref();
        let chain = std::iter::successors(predecessor_of(&key), predecessor_of);
        chain.take(self.workers.len()).any(|predecessor| predecessor == other)
    }

    /// Returns the status of a worker, if it is tracked.
    pub fn status(&self, key: &WorkerKey) -> Option<WorkerStatus> {
        self.workers.get(key).map(TrackedWorker::status)
    }
}

impl TrackedWorker {
    pub(crate) fn new(step: LifecycleStep) -> Self {
        Self {
            step,
            port: 0,
            may_start: false,
            predecessor: None,
            lease_ms: None,
            stop_request: None,
            is_desired: false,
            is_log_sealed: false,
            defers_log_close: false,
        }
    }

    pub(crate) fn status(&self) -> WorkerStatus {
        let (phase, outcome) = match &self.step {
            LifecycleStep::Preparing => (ReportedPhase::Preparing, None),
            LifecycleStep::Prepared | LifecycleStep::Starting => (ReportedPhase::Prepared, None),
            LifecycleStep::Running => (ReportedPhase::Running, None),
            LifecycleStep::Publishing { .. } => (ReportedPhase::Publishing, None),
            LifecycleStep::Finished(outcome) => (ReportedPhase::Finished, Some(outcome.clone())),
            LifecycleStep::Released(outcome) => (ReportedPhase::Released, Some(outcome.clone())),
        };
        WorkerStatus { phase, port: self.port, outcome }
    }

    /// Returns whether the worker has processes or is about to start.
    fn occupies_resources(&self) -> bool {
        !matches!(
            self.step,
            LifecycleStep::Preparing | LifecycleStep::Prepared | LifecycleStep::Released(_)
        )
    }

    pub(crate) fn is_released(&self) -> bool {
        matches!(self.step, LifecycleStep::Released(_))
    }
}
