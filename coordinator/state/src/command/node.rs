//! Nodes: what their agents tell and what operators want of them.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    ByteSize, CpuMilli, Digest, DurationMs, NodeName, Taint, TimestampMs, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::entity::{Eligibility, Liveness, NodeDevice, NodeReachability, NodeSelector};

/// Makes a node known: its join token is used up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinNode {
    pub name: NodeName,
    pub fingerprint: Digest,
    pub token: String,
    pub secret_hash: Digest,
}

/// An agent opened a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHello {
    pub name: NodeName,
    pub boot_id: String,
    pub session_counter: u64,
    pub version: String,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub devices: Vec<NodeDevice>,
    pub labels: BTreeMap<String, String>,
    pub networks: Vec<String>,
    pub isolation: String,
    pub address: String,
    pub gateway: String,
    #[serde(default, skip_serializing_if = "NodeReachability::is_plain")]
    pub reach: NodeReachability,
    pub platform: String,
    pub mounts: Vec<String>,
    /// What runs containers there; empty where nothing does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub containers: String,
    /// When the host goes, if it does not stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<TimestampMs>,
    /// Each keeps away what does not tolerate it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<Taint>,
    /// The agent holds a worker back until the one before it is gone.
    #[serde(default)]
    pub chains: bool,
    /// Why nothing new should run there.
    #[serde(default)]
    pub trouble: Option<String>,
    /// Workers whose folder the agent has.
    pub workers: Vec<WorkerKey>,
}

/// The leader hears, or no longer hears, a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLiveness {
    pub node: NodeName,
    pub liveness: Liveness,
}

/// Workers that a node has and that nobody knows, as after a group was restored from an older state: all of
/// them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetOrphans {
    pub node: NodeName,
    pub orphans: Vec<WorkerKey>,
}

/// An operator asks a worker that nobody knows to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOrphan {
    pub node: NodeName,
    pub worker: WorkerKey,
    pub reason: String,
    pub principal: String,
}

/// Forgets a node: its certificate opens nothing any more, and its name is free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub node: NodeName,
    /// Also one that is heard, or has workers: these are given up.
    pub force: bool,
    pub principal: String,
}

/// An operator opens, cordons or drains a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetEligibility {
    pub node: NodeName,
    pub eligibility: Eligibility,
    pub reason: String,
    pub principal: String,
}

/// An operator wants a node empty: nothing more is placed there, and what runs there leaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainNode {
    pub node: NodeName,
    /// How long those may go on that would lose their work; for ever, if `None`.
    pub patience: Option<DurationMs>,
    pub reason: String,
    pub principal: String,
}

/// An operator puts taints on a node, or takes them off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaintNode {
    pub node: NodeName,
    /// Each takes the place of another with its key.
    pub add: BTreeSet<Taint>,
    /// Keys.
    pub remove: BTreeSet<String>,
    pub principal: String,
}

/// An operator says what a node is known by, or takes that back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelNode {
    pub node: NodeName,
    pub add: BTreeMap<String, String>,
    /// Keys.
    pub remove: BTreeSet<String>,
    pub principal: String,
}

/// An operator says when nodes will be away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanMaintenance {
    pub whom: NodeSelector,
    pub from: TimestampMs,
    pub lasts: DurationMs,
    /// For so long before, nothing new begins there, and who saves checkpoints leaves. At the beginning all leave.
    pub lead: DurationMs,
    pub reason: String,
    pub principal: String,
    /// From one beginning to the next; `None`: it comes once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<DurationMs>,
}

/// The nodes are not away after all, or no longer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelMaintenance {
    pub number: u64,
    pub principal: String,
}

/// An agent says how its host is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHealth {
    pub node: NodeName,
    /// Why nothing new should run there; `None` if all is well.
    pub trouble: Option<String>,
}

/// The leader has found whether a node and its neighbours reach each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUnreachableNodes {
    pub node: NodeName,
    /// Why no gang spans it, by network as the node has it; empty if all is well.
    pub apart: BTreeMap<String, String>,
}

/// An agent says what devices its host has now, and how they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDevices {
    pub node: NodeName,
    pub devices: Vec<NodeDevice>,
}
