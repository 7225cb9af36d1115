//! A simulated host: what survives its agent, and what survives its power.

use std::collections::BTreeMap;

use runyard_agent_core::DesiredSetVersion;
use runyard_proto::agent::SavedCheckpoint;
use runyard_proto::v1::Output;
use runyard_types::WorkerKey;

/// What is on the host's disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostDisk {
    pub(crate) seen: DesiredSetVersion,
    pub(crate) session: u64,
    pub(crate) folders: BTreeMap<WorkerKey, SimWorkerDir>,
}

/// A worker's folder.
#[derive(Debug, Clone, Default)]
pub(crate) struct SimWorkerDir {
    /// Its outputs were published: that is kept, so that it is not done twice.
    pub(crate) published: bool,
}

/// A stage's process, with the shim that belongs to it.
#[derive(Debug, Clone)]
pub(crate) struct SimProcess {
    pub(crate) alive: bool,
    pub(crate) end: ProcessExit,
    pub(crate) began_at: u64,
    pub(crate) ended_at: u64,
    /// What it leaves, if it succeeds.
    pub(crate) outputs: Vec<Output>,
    /// The newest of its checkpoints, and how many are kept; 0 if it saves none.
    pub(crate) saved: Vec<SavedCheckpoint>,
    pub(crate) keeps: u32,
    /// Bytes of output in all.
    pub(crate) bytes: u64,
    /// Its folder is gone, with what was not sealed of its log.
    pub(crate) wiped: bool,
    /// It ran before, and the folder of that was lost before anybody heard of it.
    pub(crate) cut: bool,
    /// It began before the group began anew, which may not know of it.
    pub(crate) is_old: bool,
    /// Of an exclusive stage: when its shim ends it, by the host's clock.
    pub(crate) until: Option<u64>,
}

/// How a process ended, or is going to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    Success,
    Failure,
    /// By a signal that a tombstone asked for.
    Stopped,
    /// By its shim, when its lease was over.
    Lease,
    /// With the host's power.
    PowerCut,
}
