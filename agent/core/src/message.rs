//! The inputs and effects of the agent's state machine.

use runyard_types::{Outcome, WorkerKey};

/// The position of a desired set in the cluster's history. Sets are applied only in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DesiredSetVersion {
    /// Incremented when the cluster is restored.
    pub generation: u64,
    /// Index of the Raft log entry that the set was derived from.
    pub index: u64,
}

/// The complete desired state of this node: workers to run and workers to stop.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredSet {
    pub version: DesiredSetVersion,
    pub workers: Vec<DesiredWorker>,
    pub tombstones: Vec<Tombstone>,
}

/// A worker that should run on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredWorker {
    pub key: WorkerKey,
    /// Whether the worker may start once prepared: it has no gang, or its whole gang is prepared.
    pub may_start: bool,
    /// Whether the worker has already started on this node.
    pub started: bool,
    /// The worker on this node whose resources this one waits for. Until that worker is released,
    /// this one may be prepared but not started.
    pub predecessor: Option<WorkerKey>,
    /// Lease duration for an exclusive stage: how long the worker may run after the send time of an
    /// acknowledged heartbeat.
    pub lease_ms: Option<u64>,
}

/// An order to stop a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tombstone {
    pub key: WorkerKey,
    pub reason: String,
    /// Grace period between SIGTERM and SIGKILL.
    pub grace_ms: u64,
}

/// A worker whose directory existed when the agent started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredWorker {
    pub key: WorkerKey,
    pub step: RecoveredStep,
}

/// The state in which a recovered worker was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveredStep {
    /// The shim is alive, or left processes that still have to be cleaned up.
    Running,
    /// The worker ran and no process remains, but its result has not been collected.
    Ended,
    /// The result was collected before the restart.
    Finished(Outcome),
}

/// An event that drives the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoreInput {
    /// The workers found by the startup scan.
    Recovered(Vec<RecoveredWorker>),
    /// A session with the cluster began. Its first desired set arrives later.
    Connected,
    /// The cluster acknowledged a heartbeat that was sent at `sent_ms` on the boot-time clock.
    HeartbeatAcked { sent_ms: u64 },
    /// A desired set arrived.
    Desired(DesiredSet),
    /// The worker is ready to start. `port` is that of a replica or of a gang's first worker,
    /// otherwise 0.
    Prepared { key: WorkerKey, port: u16 },
    /// The worker could not be prepared or started; none of its processes is running.
    NotStarted { key: WorkerKey, outcome: Outcome },
    /// The worker's shim is running.
    Started { key: WorkerKey },
    /// The worker ended but left a process that cannot be killed. Its result can be collected
    /// regardless.
    Wedged { key: WorkerKey },
    /// The worker ran and none of its processes remains.
    Ended { key: WorkerKey },
    /// The worker's outputs are in the store, or there are none to upload.
    Published { key: WorkerKey, outcome: Outcome },
    /// The worker's whole log is in the store, and that was acknowledged.
    LogSealed { key: WorkerKey },
    /// The worker ended long ago and its log is no longer wanted.
    Expired { key: WorkerKey },
}

/// An action that the caller must execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoreEffect {
    /// Persist this version, so that no older set is applied after a restart.
    Persist(DesiredSetVersion),
    /// Prepare the worker's environment and workspace.
    Prepare(WorkerKey),
    /// Cancel the preparation, and send `NotStarted` once it has ended.
    CancelPrepare(WorkerKey),
    /// Send a heartbeat now: an exclusive worker will start when it is acknowledged.
    SendHeartbeat,
    /// Let an exclusive worker run until `until_ms` on the boot-time clock, and no longer.
    ExtendLease { key: WorkerKey, until_ms: u64 },
    /// Start the worker's shim.
    Start(WorkerKey),
    /// Watch the worker's processes until `Ended`, and ship its log until `LogSealed`.
    Follow(WorkerKey),
    /// Ask the worker's shim to stop it.
    Stop { key: WorkerKey, grace_ms: u64 },
    /// Collect the worker's result and upload its outputs. If `stopped`, it was asked to stop and
    /// has no outputs.
    Publish { key: WorkerKey, stopped: bool },
    /// The worker was asked to stop while publishing: finish as quickly as possible.
    ExpeditePublish(WorkerKey),
    /// Report to the cluster that the worker's log is complete; this node has none of it.
    CloseLog(WorkerKey),
    /// Send the cluster whatever it lacks of a log that it has already acknowledged, until `LogSealed`.
    ResendLog(WorkerKey),
    /// Remove the worker's remaining files.
    Remove(WorkerKey),
    /// Report the worker's status to the cluster.
    Report { key: WorkerKey, status: WorkerStatus },
    /// Report the local workers that the desired set does not list. Replaces the previous list.
    Orphans(Vec<WorkerKey>),
}

/// The reported status of a worker. The phase only advances, and an outcome never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerStatus {
    pub phase: ReportedPhase,
    pub port: u16,
    /// Present in the phases `Finished` and `Released`.
    pub outcome: Option<Outcome>,
}

/// A worker's lifecycle phase, as reported to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReportedPhase {
    Preparing,
    Prepared,
    Running,
    Publishing,
    /// The worker has a result, but some of its processes remain.
    Finished,
    /// The worker has a result, and none of its processes remains.
    Released,
}
