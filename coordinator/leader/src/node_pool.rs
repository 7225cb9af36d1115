//! Pools: the nodes that an autoscaler (`runyard nodes autoscale`) starts while work waits.
//!
//! A *job* is the hosts that it requested together, and the *shape* is what one of its nodes offers.
//! The autoscaler keeps both and reports them every second, so they are soft state.

use std::collections::BTreeMap;

use runyard_proto::v1::PoolJob;
use runyard_scheduler::{Device, InputSpace, Node};
use runyard_state::entity::{self, NodeDevice};
use runyard_types::{Arch, ByteSize, CpuMilli, POOL_LABEL, Taint, TaskKey};
use serde::{Deserialize, Serialize};

/// The label that has the autoscaler's name for a node's host.
pub const HOST_LABEL: &str = "autoscale-host";
/// The label that has the seconds for which a node stays without work.
pub const IDLE_LABEL: &str = "autoscale-idle-seconds";
/// The part of a node's lifetime that may have passed when it gets its first task.
const JOIN_MS: u64 = 15_000;

/// Returns how long a pool's node stays without work. Its token says so, because a user's start
/// command may not pass on the agent's flags.
pub fn idle_seconds(node: &entity::Node) -> Option<u64> {
    node.join_binding.labels.get(IDLE_LABEL)?.parse().ok()
}

/// An autoscaler's last report.
#[derive(Debug, Clone, Default)]
pub struct NodePool {
    pub name: String,
    pub max_nodes: usize,
    /// Oldest first.
    pub jobs: Vec<PoolJob>,
    /// `None` until a node has joined.
    pub shape: Option<NodeShape>,
    /// The time from a node's start to its end time, if the provider says so.
    pub lifetime_ms: Option<u64>,
    /// Why the last job failed, or empty.
    pub problem: String,
    /// The index in `jobs` of the arriving job that each waiting task could use.
    pub awaited_jobs: BTreeMap<TaskKey, usize>,
}

impl NodePool {
    /// Returns the number of hosts that count against the limit.
    pub(crate) fn host_count(&self) -> usize {
        self.jobs.iter().map(|job| job.hosts.len()).sum()
    }

    /// Describes the job that has been requested for `task`, if any.
    pub fn request_for(&self, task: &TaskKey) -> Option<String> {
        self.jobs.get(*self.awaited_jobs.get(task)?).map(|job| self.describe_job(job))
    }

    /// Describes the arriving jobs and the last failure.
    pub fn notes(&self) -> Vec<String> {
        let arriving = self.jobs.iter().filter(|job| job.is_arriving);
        arriving.map(|job| self.describe_job(job)).chain(self.describe_problem()).collect()
    }

    fn describe_job(&self, job: &PoolJob) -> String {
        format!("pool {} has requested {}", self.name, job.description)
    }

    pub(crate) fn describe_problem(&self) -> Option<String> {
        (!self.problem.is_empty()).then(|| format!("pool {}: {}", self.name, self.problem))
    }

    /// Returns the scheduler's view of a node that has just joined. Without a shape, it is larger than
    /// any real one.
    pub(crate) fn new_node(&self) -> Node {
        let mut node = self.shape.as_ref().map_or_else(oversized_node, NodeShape::to_node);
        let lifetime_ms = self.lifetime_ms.or(node.ends_in_ms);
        node.ends_in_ms = lifetime_ms.map(|ms| ms.saturating_sub(JOIN_MS));
        node.labels.insert(POOL_LABEL.to_owned(), self.name.clone());
        node
    }
}

fn oversized_node() -> Node {
    let memory = ByteSize(1 << 40);
    let device = |index: u32| Device { uuid: index.to_string(), memory, ..Device::default() };
    Node {
        cpu: CpuMilli(1_024_000),
        memory: ByteSize(1 << 44),
        devices: (0..64).map(device).collect(),
        has_containers: true,
        ..Node::default()
    }
}

/// What a node of a pool offers, as its agent has reported it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeShape {
    cpu: CpuMilli,
    memory: ByteSize,
    devices: Vec<NodeDevice>,
    disk: Option<ByteSize>,
    networks: Vec<String>,
    mounts: Vec<String>,
    has_containers: bool,
    arch: Option<Arch>,
    taints: Vec<Taint>,
    labels: BTreeMap<String, String>,
    lifetime_ms: Option<u64>,
}

impl NodeShape {
    /// Describes `node`, without what operators have set on it. `disk` is the size of its agent's disk.
    pub(crate) fn of(node: &entity::Node, disk: Option<ByteSize>) -> Self {
        Self {
            cpu: node.cpu,
            memory: node.memory,
            devices: node.devices.clone(),
            disk,
            networks: node.networks.clone(),
            mounts: node.mounts.clone(),
            has_containers: !node.container_runtime.is_empty(),
            arch: Arch::of_platform(&node.platform),
            taints: node.agent_taints.iter().cloned().collect(),
            labels: node.labels.clone(),
            lifetime_ms: node.ends_at.map(|ends_at| ends_at.since(node.joined_at).0),
        }
    }

    fn to_node(&self) -> Node {
        let devices = self.devices.iter().map(|device| Device {
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory: device.memory,
            versions: device.versions,
            ..Device::default()
        });
        let input_space = self.disk.map(|disk| InputSpace {
            free: disk,
            capacity: Some(disk),
            processes_share: true,
            containers_share: true,
            ..InputSpace::default()
        });
        Node {
            cpu: self.cpu,
            memory: self.memory,
            devices: devices.collect(),
            input_space,
            networks: self.networks.clone(),
            mounts: self.mounts.clone(),
            has_containers: self.has_containers,
            arch: self.arch,
            taints: self.taints.clone(),
            labels: self.labels.clone(),
            ends_in_ms: self.lifetime_ms,
            ..Node::default()
        }
    }
}
