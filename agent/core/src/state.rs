//! What the core remembers.

use std::collections::BTreeMap;

use runyard_types::{Outcome, WorkerKey};

use crate::{DesiredSetVersion, ReportedPhase, WorkerStatus};

/// The workers of one node, and the last set that was obeyed.
#[derive(Debug, Clone)]
pub struct AgentCore {
    pub(crate) seen: DesiredSetVersion,
    /// A set was obeyed since the start: until then nothing can be said to be absent.
    pub(crate) has_set: bool,
    /// The same since the present session began.
    pub(crate) is_told: bool,
    /// When the last heartbeat was sent that the group has confirmed in this session.
    pub(crate) heard_ms: Option<u64>,
    pub(crate) workers: BTreeMap<WorkerKey, TrackedWorker>,
    pub(crate) orphans: Vec<WorkerKey>,
}

/// One worker.
#[derive(Debug, Clone)]
pub(crate) struct TrackedWorker {
    pub(crate) step: LifecycleStep,
    pub(crate) port: u16,
    pub(crate) go: bool,
    /// For whose room it waits, as far as the last obeyed set says.
    pub(crate) after: Option<WorkerKey>,
    /// See [`crate::DesiredWorker`]; unknown of one that was found, until a set names it.
    pub(crate) holds_ms: Option<u64>,
    /// Why it was asked to stop, and its grace.
    pub(crate) stop: Option<(String, u64)>,
    /// The last obeyed set names it.
    pub(crate) wanted: bool,
    /// All of its log is in the store.
    pub(crate) sealed: bool,
    /// It ran, and has no log here any more. That is closed when no set names it: the end of its attempt would open it again, for
    /// a log without an exit may have more to come.
    pub(crate) closes_later: bool,
}

/// Where it stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LifecycleStep {
    Preparing,
    Prepared,
    /// The start was asked for; it may run already.
    Starting,
    Running,
    /// `gone`: no process of it is left.
    Publishing {
        gone: bool,
    },
    /// It has its result, and something of it can't be killed.
    Finished(Outcome),
    Released(Outcome),
}

impl AgentCore {
    /// A core that obeys no set below `seen`, which was persisted by an earlier one.
    pub fn new(seen: DesiredSetVersion) -> Self {
        Self {
            seen,
            has_set: false,
            is_told: false,
            heard_ms: None,
            workers: BTreeMap::new(),
            orphans: Vec::new(),
        }
    }

    /// The highest position obeyed.
    pub fn seen(&self) -> DesiredSetVersion {
        self.seen
    }

    /// The workers here and what is told of them.
    pub fn workers(&self) -> impl Iterator<Item = (&WorkerKey, WorkerStatus)> {
        self.workers.iter().map(|(key, worker)| (key, worker.status()))
    }

    /// Whether nothing stands in the room that a worker waits for. Those before it that are gone had the same
    /// room, or waited for it as well; a coordinator that names a circle has nobody started.
    pub(crate) fn has_room(&self, key: &WorkerKey) -> bool {
        let mut at = key;
        let mut is_free = false;
        for _ in 0..=self.workers.len() {
            // Its folder is gone: so was the worker, long before.
            let before = self.workers.get(at).and_then(|worker| worker.after.as_ref());
            let Some((before, worker)) = before.and_then(|key| self.workers.get_key_value(key))
            else {
                is_free = true;
                break;
            };
            if !worker.is_released() {
                return false;
            }
            at = before;
        }
        // One that was given up here before a restart is wanted anew until its end is heard, and another may be in its
        // room.
        let taken = |(other, w): (&WorkerKey, &TrackedWorker)| {
            w.takes_room() && self.waits_behind(other, key)
        };
        is_free && !self.workers.iter().any(taken)
    }

    /// Whether a worker was to wait for another one, or for somebody who was to.
    fn waits_behind(&self, key: &WorkerKey, other: &WorkerKey) -> bool {
        let after = |at: &&WorkerKey| self.workers.get(*at)?.after.as_ref();
        let line = std::iter::successors(after(&key), after);
        line.take(self.workers.len()).any(|before| before == other)
    }

    /// What is told of one worker.
    pub fn status(&self, key: &WorkerKey) -> Option<WorkerStatus> {
        self.workers.get(key).map(TrackedWorker::status)
    }
}

impl TrackedWorker {
    pub(crate) fn new(step: LifecycleStep) -> Self {
        Self {
            step,
            port: 0,
            go: false,
            after: None,
            holds_ms: None,
            stop: None,
            wanted: false,
            sealed: false,
            closes_later: false,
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

    /// Whether something of it is there, or about to be.
    fn takes_room(&self) -> bool {
        !matches!(
            self.step,
            LifecycleStep::Preparing | LifecycleStep::Prepared | LifecycleStep::Released(_)
        )
    }

    pub(crate) fn is_released(&self) -> bool {
        matches!(self.step, LifecycleStep::Released(_))
    }
}
