//! Commands for nodes: reports from agents and requests from operators.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    ByteSize, CpuMilli, Digest, DurationMs, NodeName, Taint, TimestampMs, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::entity::{Eligibility, Liveness, NodeDevice, NodeReachability, NodeSelector};

/// Registers a node and consumes its join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinNode {
    pub name: NodeName,
    /// The hash of the public key in the node's certificate.
    pub fingerprint: Digest,
    /// The join token's ID.
    pub token: String,
    pub secret_hash: Digest,
}

/// Records that an agent opened a session, and updates its node's inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHello {
    pub name: NodeName,
    pub boot_id: String,
    /// Increases with each session that the agent opens.
    pub session_counter: u64,
    pub version: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub devices: Vec<NodeDevice>,
    pub labels: BTreeMap<String, String>,
    pub networks: Vec<String>,
    /// Describes how the node isolates its workers.
    pub isolation: String,
    /// The address at which other nodes reach this one.
    pub address: String,
    /// The address of the node's gateway, or empty if it runs none.
    pub gateway: String,
    /// The gateway's base URL, or empty if that is `http://` followed by `gateway`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub gateway_url: String,
    #[serde(rename = "reach", default, skip_serializing_if = "NodeReachability::is_plain")]
    pub reachability: NodeReachability,
    pub platform: String,
    /// The directories under which `mount:` inputs are allowed.
    pub mounts: Vec<String>,
    /// The node's container runtime, or empty if it has none.
    #[serde(rename = "containers", default, skip_serializing_if = "String::is_empty")]
    pub container_runtime: String,
    /// The node's end time, if its host is temporary.
    #[serde(rename = "until", default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<TimestampMs>,
    /// Taints, each of which excludes the tasks that do not tolerate it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<Taint>,
    /// Whether the agent supports prefetching, that is, holding a worker until the one whose
    /// resources it inherits is gone.
    #[serde(rename = "chains", default)]
    pub supports_prefetch: bool,
    /// A health problem because of which the node should get no new work.
    #[serde(rename = "trouble", default)]
    pub health_problem: Option<String>,
    /// The workers for which the agent has a directory.
    pub workers: Vec<WorkerKey>,
}

/// Records that the leader has lost or regained contact with a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLiveness {
    pub node: NodeName,
    pub liveness: Liveness,
}

/// Sets the complete list of a node's orphans: workers that the state does not know, for example
/// after a restore from an older state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetOrphans {
    pub node: NodeName,
    pub orphans: Vec<WorkerKey>,
}

/// Asks an orphaned worker to stop, at an operator's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOrphan {
    pub node: NodeName,
    pub worker: WorkerKey,
    pub reason: String,
    pub principal: String,
}

/// Removes a node. Its certificate is no longer accepted, and its name can be reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub node: NodeName,
    /// Whether to remove the node even if it is not lost or still has workers. Its workers are
    /// abandoned.
    pub force: bool,
    pub principal: String,
}

/// Opens, cordons or drains a node at an operator's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetEligibility {
    pub node: NodeName,
    pub eligibility: Eligibility,
    pub reason: String,
    pub principal: String,
}

/// Drains a node: nothing new is placed on it, and its running attempts are moved off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainNode {
    pub node: NodeName,
    /// How long attempts that would lose work may keep running before they are evicted. `None`
    /// means no timeout.
    #[serde(rename = "patience")]
    pub timeout: Option<DurationMs>,
    pub reason: String,
    pub principal: String,
}

/// Adds or removes operator taints on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaintNode {
    pub node: NodeName,
    /// Taints to add. Each replaces an existing taint with the same key.
    pub add: BTreeSet<Taint>,
    /// Keys of the taints to remove.
    pub remove: BTreeSet<String>,
    pub principal: String,
}

/// Adds or removes operator labels on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelNode {
    pub node: NodeName,
    pub add: BTreeMap<String, String>,
    /// Keys of the labels to remove.
    pub remove: BTreeSet<String>,
    pub principal: String,
}

/// Schedules a maintenance window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanMaintenance {
    #[serde(rename = "whom")]
    pub selector: NodeSelector,
    pub from: TimestampMs,
    #[serde(rename = "lasts")]
    pub duration: DurationMs,
    /// How long before the window draining starts. From then on nothing new is placed, and attempts
    /// that save checkpoints are evicted. All others are evicted when the window starts.
    #[serde(rename = "lead")]
    pub drain_lead_time: DurationMs,
    pub reason: String,
    pub principal: String,
    /// The interval between the starts of a recurring window, or `None` for a one-off window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<DurationMs>,
}

/// Cancels a scheduled maintenance window, or ends a current one early.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelMaintenance {
    pub number: u64,
    pub principal: String,
}

/// Records the host health that an agent reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHealth {
    pub node: NodeName,
    /// Why the node should get no new work, or `None` if it is healthy.
    #[serde(rename = "trouble")]
    pub health_problem: Option<String>,
    /// Whether the host is shutting down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
}

/// Records the result of connectivity probes between a node and its neighbours.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUnreachableNodes {
    pub node: NodeName,
    /// Why the node cannot join multi-node gangs, keyed by network as in `Node::gang_exclusions`. Empty if
    /// all probes succeeded.
    #[serde(rename = "apart")]
    pub gang_exclusions: BTreeMap<String, String>,
}

/// Records the devices that an agent currently reports, with their health.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDevices {
    pub node: NodeName,
    pub devices: Vec<NodeDevice>,
}
