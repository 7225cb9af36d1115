//! The state of a simulated host: processes, which survive an agent crash, and the disk, which
//! survives a power cut.

use std::collections::BTreeMap;

use runyard_agent_core::DesiredSetVersion;
use runyard_proto::agent::SavedCheckpoint;
use runyard_proto::v1::Output;
use runyard_types::WorkerKey;

use crate::trial::SimTraining;

/// The contents of the host's disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostDisk {
    pub(crate) seen: DesiredSetVersion,
    pub(crate) session: u64,
    pub(crate) folders: BTreeMap<WorkerKey, SimWorkerDir>,
}

/// A worker's directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct SimWorkerDir {
    /// Whether the outputs were published; persisted so that they are not published twice.
    pub(crate) published: bool,
}

/// A stage's process and its shim.
#[derive(Debug, Clone)]
pub(crate) struct SimProcess {
    pub(crate) alive: bool,
    pub(crate) end: ProcessExit,
    pub(crate) began_at: u64,
    pub(crate) ended_at: u64,
    /// The outputs that it produces if it succeeds.
    pub(crate) outputs: Vec<Output>,
    /// Set if it belongs to a trial of a sweep.
    pub(crate) training: Option<SimTraining>,
    /// The newest checkpoints. `keeps` is how many are retained, or 0 if the process saves none.
    pub(crate) saved: Vec<SavedCheckpoint>,
    pub(crate) keeps: u32,
    /// Total bytes of log output.
    pub(crate) bytes: u64,
    /// Whether its directory was lost, along with the unsealed part of its log.
    pub(crate) wiped: bool,
    /// Whether it ran before and that run's directory was lost before the run was reported.
    pub(crate) cut: bool,
    /// Whether it predates a re-bootstrap, so that the cluster may not know of it.
    pub(crate) is_old: bool,
    /// For an exclusive stage, the lease deadline on the host's clock, at which the shim stops it.
    pub(crate) until: Option<u64>,
}

/// How a process ended or will end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    Success,
    Failure,
    /// Stopped by a signal because of a tombstone.
    Stopped,
    /// Stopped by its shim when its lease expired.
    Lease,
    /// Killed by a power cut.
    PowerCut,
}
