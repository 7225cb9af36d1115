//! Commands for rolling upgrades of agents.

use std::collections::BTreeMap;

use runyard_types::{DurationMs, NodeName};
use serde::{Deserialize, Serialize};

use crate::entity::AgentBinary;

/// Starts a rolling upgrade of the agent binary, one batch of nodes at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginUpgrade {
    /// The version that the new binary reports.
    pub version: String,
    /// The binaries by operating system and architecture, such as `linux-x86_64`.
    #[serde(rename = "programs")]
    pub binaries: BTreeMap<String, AgentBinary>,
    pub nodes: Vec<NodeName>,
    /// The number of nodes upgraded at a time.
    #[serde(rename = "batch")]
    pub batch_size: u32,
    /// How long an upgraded node must stay ready and healthy before the next nodes are upgraded.
    #[serde(rename = "settle")]
    pub settle_time: DurationMs,
    /// The timeout for the new binary to fully take over from the old one on a node.
    #[serde(rename = "within")]
    pub takeover_timeout: DurationMs,
    pub principal: String,
}

/// Pauses, resumes or cancels an upgrade. Nodes that have already started upgrading continue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlUpgrade {
    #[serde(rename = "to")]
    pub action: UpgradeAction,
    pub reason: String,
    pub principal: String,
}

/// An operator's action on an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeAction {
    Pause,
    /// Resume the upgrade and retry the nodes that failed.
    Resume,
    Cancel,
}

/// Advances one node through an upgrade. Proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepUpgrade {
    pub node: NodeName,
    pub step: UpgradeStep,
}

/// A step in a node's upgrade. `order` is the number of the `NodeUpgradeOrder` that the step refers
/// to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeStep {
    /// Ask the agent to switch to the new binary.
    Ask,
    /// Skip the node, leaving its agent unchanged.
    Leave {
        reason: String,
    },
    /// The agent is now running the new binary.
    Settle {
        order: u64,
    },
    /// The node has stayed healthy for the `settle_time`.
    Finish {
        order: u64,
    },
    Fail {
        order: u64,
        reason: String,
    },
}
