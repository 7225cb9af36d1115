//! The snapshot of the fleet that is the input to a scheduling pass.

use std::collections::BTreeMap;

use runyard_types::{
    Arch, ByteSize, CpuMilli, DeviceVersions, NodeName, ProjectName, Resources, Taint,
};

use crate::{InputSpace, SharingSnapshot};

/// The network of a node that has no network labels.
pub const DEFAULT_NETWORK: &str = "default";

/// All nodes in the replicated state, regardless of availability, and the GPU quotas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    pub nodes: BTreeMap<NodeName, Node>,
    /// Quotas of the projects that have a GPU limit.
    pub gpu_quotas: BTreeMap<ProjectName, GpuQuota>,
    /// The requests of the workers that hold GPUs. Together with the queue, they predict which
    /// requests will come. This affects which node is chosen, never whether one fits.
    pub running: Vec<RunningWorkers>,
    /// Who has used the fleet and who uses it now, for fair share.
    pub sharing: SharingSnapshot,
}

/// A number of running workers that made the same request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningWorkers {
    pub resources: Resources,
    pub count: usize,
}

/// A project's current GPU usage and its limit on concurrent GPUs, across all nodes. All
/// amounts are in thousandths of a GPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GpuQuota {
    pub held: u64,
    /// The part of `held` used by deployment replicas, which do not finish and release their GPUs.
    pub held_by_replicas: u64,
    pub limit: u64,
}

/// Whether new work may be placed on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Availability {
    #[default]
    Open,
    /// An operator cordoned the node. Holds the operator's reason, which may be empty.
    Cordoned(String),
    /// The node accepts no new work and is being drained.
    Draining(String),
    /// The agent reports that the node should get no new work. Holds the reason.
    Unhealthy(String),
    /// The agent has been silent for a while, so the state of its attempts is unknown.
    Unreachable,
    /// The agent has been silent for so long that its attempts may be rescheduled elsewhere.
    Lost,
    /// The agent is silent because the node's job has ended.
    Gone,
    /// The agent has reconnected. Its devices are unavailable until it has reconciled.
    Reconciling,
}

/// A host that runs an agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    /// CPU allocated to workers that have not been released. May exceed `cpu` if the inventory has
    /// shrunk.
    pub cpu_used: CpuMilli,
    pub memory_used: ByteSize,
    pub devices: Vec<Device>,
    pub availability: Availability,
    /// Labels of the networks over which the node reaches other nodes. If empty, it reaches the
    /// nodes that also have no labels and are behind the same NAT (or, like it, behind none).
    pub networks: Vec<String>,
    /// The node's external address, if it is behind NAT.
    pub nat_address: Option<String>,
    /// Why the node cannot be part of a multi-node gang, by requested network. The empty key
    /// applies to gangs that request no network.
    pub gang_exclusions: BTreeMap<String, String>,
    /// Host paths that stages may mount, including everything below them.
    pub mounts: Vec<String>,
    /// `None` if the agent does not report it. Any input is then assumed to fit.
    pub input_space: Option<InputSpace>,
    /// Whether the node has Podman or Docker.
    pub has_containers: bool,
    /// The CPU architecture, or `None` if unknown.
    pub arch: Option<Arch>,
    /// Taints, each of which excludes the tasks that do not tolerate it.
    pub taints: Vec<Taint>,
    /// Labels by which tasks can select the node.
    pub labels: BTreeMap<String, String>,
    /// Time until the host goes away, as at the end of a Slurm job. `None` if it stays.
    pub ends_in_ms: Option<u64>,
    /// Time until the next maintenance window, when the node must be empty. `None` if none is
    /// scheduled.
    pub maintenance_in_ms: Option<u64>,
    /// The workers that account for `cpu_used` and `memory_used`. Used only in wait reasons, and
    /// left empty if those are not requested.
    pub allocations: Vec<WorkerAllocation>,
}

/// The CPU and memory allocated to one worker on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerAllocation {
    /// The name of the worker or attempt.
    pub name: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
}

impl Node {
    /// Returns the external address if the node is behind NAT and has no network labels. The
    /// address is then the only indication of which nodes can reach it.
    pub(crate) fn unlabelled_nat_address(&self) -> Option<&str> {
        if self.networks.is_empty() { self.nat_address.as_deref() } else { None }
    }

    /// Returns the network to assume if the node has no network labels. Each NAT counts as a
    /// separate network.
    pub fn implicit_network(&self) -> &str {
        self.nat_address.as_deref().unwrap_or(DEFAULT_NETWORK)
    }
}

/// A GPU or a MIG instance. It is allocated whole to one worker, or in shares to several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    pub uuid: String,
    pub model: String,
    pub memory: ByteSize,
    pub versions: DeviceVersions,
    /// The worker or attempt that holds the whole device until it is released.
    pub holder: Option<String>,
    /// The workers that hold parts of the device. Empty if there is a `holder`.
    pub shares: Vec<DeviceShare>,
    /// Why the device is unavailable even if no worker holds it: it is unhealthy, wedged or in use
    /// by a foreign process.
    pub withheld_reason: Option<String>,
}

/// The part of a device that one worker holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceShare {
    /// The name of the worker or attempt.
    pub holder: String,
    pub thousandths: u32,
}

impl Device {
    /// Returns whether the device is a MIG instance, which is a part of a GPU.
    pub(crate) fn is_mig_instance(&self) -> bool {
        self.uuid.starts_with("MIG-")
    }

    /// Returns whether the whole device can be allocated now.
    pub fn is_free(&self) -> bool {
        self.holder.is_none() && self.shares.is_empty() && self.withheld_reason.is_none()
    }
}
