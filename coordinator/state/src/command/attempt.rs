//! Attempts of tasks: where they run, how they go on and how they end.

use std::collections::BTreeSet;

use runyard_types::{
    AttemptKey, Cause, Digest, ExitReport, NodeName, Outcome, TaskKey, TimestampMs, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::entity::{DeviceUse, TaskResult};

/// Where an attempt of a task is to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub task: TaskKey,
    /// In order of rank.
    pub workers: Vec<WorkerPlacement>,
    /// The attempt on the same node for whose room it waits there; it takes none of its own.
    #[serde(default)]
    pub after: Option<AttemptKey>,
}

/// Where one worker is to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPlacement {
    pub node: NodeName,
    /// UUIDs.
    pub devices: Vec<String>,
}

/// Forward steps of a node's workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportWorkers {
    pub node: NodeName,
    pub items: Vec<(WorkerKey, WorkerStep)>,
}

/// A forward step of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerStep {
    Prepared {
        port: u16,
    },
    Running {
        port: u16,
    },
    /// It has a result, which `FinishAttempt` carries once all have one.
    Finished,
    /// Nothing of it is left.
    Released,
    Wedged {
        reason: String,
    },
    /// It leaves devices idle for longer than its stage's rule allows; an empty reason: no longer.
    Idle {
        reason: String,
    },
}

/// The one way in which an attempt ends with a result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FinishAttempt {
    pub attempt: AttemptKey,
    pub outcome: Outcome,
    pub exit: Option<ExitReport>,
    /// The rank of the worker whose end was the attempt's.
    #[serde(default)]
    pub decisive: Option<u32>,
    /// Roots whose chunks were all found in the store.
    pub result: TaskResult,
    /// End of each worker's log, by rank.
    pub log_ends: Vec<u64>,
    /// What it made of its devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used: Vec<DeviceUse>,
}

/// An attempt on a lost node was waited for long enough: another may take its place, until its node is back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseAttempt {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Asks an attempt to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopAttempt {
    pub attempt: AttemptKey,
    pub cause: Cause,
    pub reason: String,
    /// Only while it waits for the room of another; the task is queued again, and that was no try.
    #[serde(default)]
    pub give_back: bool,
}

/// Asks an attempt to leave its place to others: it may save a checkpoint first, and goes on elsewhere. That is no retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictAttempt {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Asks attempts to leave their places to a task that waits and goes before them. All of them leave, or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preempt {
    pub task: TaskKey,
    /// Where it is to go: they are kept for it until then.
    pub nodes: BTreeSet<NodeName>,
    pub victims: BTreeSet<AttemptKey>,
}

/// A worker's checkpoint, or its part of one, is in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveCheckpoint {
    pub worker: WorkerKey,
    /// Its name below the stage's folder of checkpoints.
    pub step: String,
    /// When it was complete, by the clock of its node.
    pub saved_at: TimestampMs,
    /// The tree in which it lies by its name. All its chunks were found in the store.
    pub root: Digest,
    pub bytes: u64,
}

/// What an attempt was to go on from can't be had. The next one goes on from the checkpoint before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseCheckpoint {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Makes a part of a worker's log or metrics the store's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSegment {
    pub node: NodeName,
    pub worker: WorkerKey,
    pub channel: SealChannel,
    pub from: u64,
    pub to: u64,
    /// The blob that lists all segments, this one included.
    pub manifest: Option<Digest>,
    pub complete: bool,
}

/// What of a worker is sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SealChannel {
    Log,
    Metrics,
}
