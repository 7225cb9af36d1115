//! Commands that place, advance, stop and finish attempts.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_types::{
    AttemptKey, Cause, Digest, ExitReport, NodeName, Outcome, TaskKey, TimestampMs, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::entity::{DeviceUse, HangDiagnosis, MetricSummary, TaskResult};

/// The nodes and devices for a task's next attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub task: TaskKey,
    /// The workers, in rank order.
    pub workers: Vec<WorkerPlacement>,
    /// The attempt on the same node whose allocation this one will inherit. Such a *prefetched*
    /// attempt is prepared in advance, and takes no resources of its own.
    #[serde(rename = "after", default)]
    pub predecessor: Option<AttemptKey>,
}

/// The node and devices for one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPlacement {
    pub node: NodeName,
    /// Device UUIDs.
    pub devices: Vec<String>,
}

/// Reports the progress of a node's workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportWorkers {
    pub node: NodeName,
    pub items: Vec<(WorkerKey, WorkerStep)>,
}

/// A change in a worker's status. `port` is that of a replica's server, or of a gang's rendezvous.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerStep {
    Prepared {
        port: u16,
    },
    Running {
        port: u16,
    },
    /// The worker has a result. `FinishAttempt` carries the results once all workers have one.
    Finished,
    /// The worker is gone and its resources are free.
    Released,
    /// The worker's processes cannot be killed.
    Wedged {
        reason: String,
    },
    /// The worker has left devices idle for longer than its stage allows. An empty reason clears
    /// the condition.
    Idle {
        reason: String,
    },
}

/// Records that no process of an attempt with GPUs remains, although it has no result yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordExit {
    pub attempt: AttemptKey,
    /// Whether other tasks may have its GPUs, CPUs and memory now. If not, a later command may say so.
    pub frees_allocation: bool,
}

/// Ends an attempt with a result. No other command records an attempt's result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FinishAttempt {
    pub attempt: AttemptKey,
    pub outcome: Outcome,
    pub exit: Option<ExitReport>,
    /// The rank of the worker whose exit determined the attempt's outcome.
    #[serde(rename = "decisive", default)]
    pub decisive_rank: Option<u32>,
    /// The result. All chunks of its output trees have been verified to be in the blob store.
    pub result: TaskResult,
    /// The end offset of each worker's log, by rank.
    pub log_ends: Vec<u64>,
    /// Utilization of the attempt's devices.
    #[serde(rename = "used", default, skip_serializing_if = "Vec::is_empty")]
    pub device_usage: Vec<DeviceUse>,
}

/// Declares that the timeout for an attempt on a lost node has expired. The attempt may be replaced
/// until its node returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseAttempt {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Asks an attempt to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopAttempt {
    pub attempt: AttemptKey,
    pub cause: Cause,
    pub reason: String,
    /// Whether to requeue the task without counting a try. Valid only while the attempt is
    /// prefetched and still waiting.
    #[serde(rename = "give_back", default)]
    pub requeue: bool,
}

/// Records that no worker of an attempt makes progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHang {
    pub attempt: AttemptKey,
    pub diagnosis: HangDiagnosis,
    /// If set, the attempt is stopped, and ends with this cause.
    pub stop: Option<Cause>,
}

/// Evicts an attempt. It may save a checkpoint first, and its task resumes elsewhere. This does not
/// count as a retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictAttempt {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Records that attempts were placed on resources that are reserved for a queued task, which may
/// therefore preempt them. It follows their `Place` in the same entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LendReservation {
    pub task: TaskKey,
    pub borrowers: BTreeSet<AttemptKey>,
}

/// Preempts attempts in favour of a queued task. Either all victims are asked to stop or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preempt {
    pub task: TaskKey,
    /// The nodes that are reserved for the task until it is placed.
    pub nodes: BTreeSet<NodeName>,
    pub victims: BTreeSet<AttemptKey>,
}

/// Records that a worker's checkpoint, or its part of one, is in the blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveCheckpoint {
    pub worker: WorkerKey,
    /// The checkpoint's name within the stage's checkpoint directory.
    pub step: String,
    /// When the checkpoint was completed, by the node's clock.
    pub saved_at: TimestampMs,
    /// The tree that contains the checkpoint under its name. All its chunks have been verified to
    /// be in the blob store.
    pub root: Digest,
    pub bytes: u64,
    /// What the task has reported so far. It comes with the first worker's newest checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Arc<MetricSummary>>,
}

/// Reports that the checkpoint that an attempt was to resume from is unavailable. The next attempt
/// resumes from the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseCheckpoint {
    pub attempt: AttemptKey,
    pub reason: String,
}

/// Records that a segment of a worker's log or metrics has been sealed into the blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSegment {
    pub node: NodeName,
    pub worker: WorkerKey,
    pub channel: SealChannel,
    /// The segment's start offset in the stream. `to` is its end.
    pub from: u64,
    pub to: u64,
    /// The manifest that lists all segments, including this one.
    pub manifest: Option<Digest>,
    /// Whether the stream ends with this segment.
    pub complete: bool,
}

/// The worker output stream that a segment belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SealChannel {
    Log,
    Metrics,
}
