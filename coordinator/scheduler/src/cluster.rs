//! The snapshot of the fleet that a pass reads.

use std::collections::BTreeMap;

use runyard_types::{Arch, ByteSize, CpuMilli, DeviceVersions, NodeName, ProjectName, Taint};

/// The network of a node that names none.
pub const DEFAULT_NETWORK: &str = "default";

/// All nodes that the state knows, whatever their condition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    pub nodes: BTreeMap<NodeName, Node>,
    /// Of projects that may not have any number of GPUs.
    pub gpu_quotas: BTreeMap<ProjectName, GpuQuota>,
}

/// How many GPUs a project has and may have at one time, wherever they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GpuQuota {
    pub held: u32,
    /// Those of them that are not given back by themselves: replicas of deployments have them.
    pub served: u32,
    pub most: u32,
}

/// Whether new work may be put on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Availability {
    #[default]
    Open,
    /// An operator closed it; the text is the operator's reason, possibly empty.
    Cordoned(String),
    /// It takes nothing new and is being emptied.
    Draining(String),
    /// Its agent says that nothing new should run there, and why.
    Unwell(String),
    /// Silent for a while; its attempts are unknown.
    Unreachable,
    /// Silent for so long that its attempts may be placed again elsewhere.
    Lost,
    /// Back after a silence; its devices wait until it has reconciled.
    Reconciling,
}

/// A host with an agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    /// Held by workers not yet released; may exceed `cpu` where the inventory shrank.
    pub cpu_used: CpuMilli,
    pub memory_used: ByteSize,
    pub devices: Vec<Device>,
    pub availability: Availability,
    /// The network labels over which it reaches its neighbours. If empty, those are its neighbours that name none either, and
    /// are behind the same NAT, or none.
    pub networks: Vec<String>,
    /// The address that it has outside, if it is behind NAT.
    pub behind: Option<String>,
    /// Why no gang spans it, by the network that is wanted; under no name where none is.
    pub apart: BTreeMap<String, String>,
    /// Host paths that it gives to stages, with all below them.
    pub mounts: Vec<String>,
    /// It has podman or docker.
    pub containers: bool,
    /// `None` where nobody knows.
    pub arch: Option<Arch>,
    /// Each keeps away what does not tolerate it.
    pub taints: Vec<Taint>,
    /// What it is known by.
    pub labels: BTreeMap<String, String>,
    /// How long it will still be there; `None`: it stays.
    pub left_ms: Option<u64>,
    /// How long until it is closed for a while, and has to be empty; `None`: nobody means to.
    pub closes_ms: Option<u64>,
    /// Who has `cpu_used` and `memory_used`: only for the reasons, and left empty where nobody asks for them.
    pub tenants: Vec<WorkerAllocation>,
}

/// A worker and what it holds of a node beside devices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerAllocation {
    /// The worker or attempt.
    pub name: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
}

impl Node {
    /// The address that it has outside, if it is behind NAT and names no network: nothing else is known of who reaches it.
    pub(crate) fn unnamed_nat(&self) -> Option<&str> {
        self.behind.as_deref().filter(|_| self.networks.is_empty())
    }

    /// The network of those that name none: each NAT has one of its own behind it.
    pub fn unnamed_network(&self) -> &str {
        self.behind.as_deref().unwrap_or(DEFAULT_NETWORK)
    }
}

/// A GPU, given to one worker at a time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    pub uuid: String,
    pub model: String,
    pub memory: ByteSize,
    pub versions: DeviceVersions,
    /// The worker or attempt that has it until its release; `None` if free.
    pub holder: Option<String>,
    /// Why it is not offered although nobody of ours has it: unhealthy, wedged, a foreign process.
    pub withheld: Option<String>,
}

impl Device {
    /// May be given to a worker now.
    pub fn is_free(&self) -> bool {
        self.holder.is_none() && self.withheld.is_none()
    }
}
