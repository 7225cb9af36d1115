//! Rolling upgrades of the agent binary, one batch of nodes at a time.

use std::collections::BTreeMap;

use runyard_types::states::{NodeUpgradeState, UpgradeState};
use runyard_types::{Digest, DurationMs, NodeName, TimestampMs};
use serde::{Deserialize, Serialize};

/// A rolling upgrade of agents. The state retains only the most recent one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The version that the new binary reports.
    pub version: String,
    /// The binaries by operating system and architecture, such as `linux-x86_64`.
    #[serde(rename = "programs")]
    pub binaries: BTreeMap<String, AgentBinary>,
    /// The number of nodes upgraded at a time.
    #[serde(rename = "batch")]
    pub batch_size: u32,
    /// How long an upgraded node must stay ready and healthy before the next nodes are upgraded.
    #[serde(rename = "settle")]
    pub settle_time: DurationMs,
    /// The timeout for the new binary to fully take over on a node. If it expires, the old binary
    /// is restored.
    #[serde(rename = "within")]
    pub takeover_timeout: DurationMs,
    pub state: UpgradeState,
    /// Why the upgrade is in its current state, if a reason was given.
    pub reason: String,
    /// The user who started the upgrade.
    pub principal: String,
    pub begun_at: TimestampMs,
    pub nodes: BTreeMap<NodeName, NodeUpgrade>,
}

/// An agent binary in the blob store, stored as a tree with one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentBinary {
    pub root: Digest,
    pub bytes: u64,
}

/// The progress of one node in an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeUpgrade {
    Waiting,
    /// The agent was asked to switch to the new binary.
    Asked(NodeUpgradeOrder),
    /// The agent runs the new binary and is being observed for the settle period.
    Settling(NodeUpgradeOrder),
    Done,
    Failed {
        reason: String,
    },
    /// The node was skipped, and its agent is unchanged.
    Left {
        reason: String,
    },
}

/// The upgrade request that a node is carrying out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUpgradeOrder {
    /// The log index of the request, by which the agent distinguishes it from others.
    pub number: u64,
    /// When the node entered its current step, on the elapsed clock.
    pub since: DurationMs,
    /// The number of devices that were unhealthy before the upgrade.
    #[serde(rename = "ill")]
    pub unhealthy_devices: u32,
}

impl NodeUpgrade {
    /// Returns the name shown to users.
    pub fn as_str(&self) -> &'static str {
        self.status().as_str()
    }

    fn status(&self) -> NodeUpgradeState {
        match self {
            Self::Waiting => NodeUpgradeState::Waiting,
            Self::Asked(_) => NodeUpgradeState::Upgrading,
            Self::Settling(_) => NodeUpgradeState::Settling,
            Self::Done => NodeUpgradeState::Done,
            Self::Failed { .. } => NodeUpgradeState::Failed,
            Self::Left { .. } => NodeUpgradeState::Left,
        }
    }

    /// Returns why the node failed or was skipped, or an empty string in other states.
    pub fn reason(&self) -> &str {
        match self {
            Self::Failed { reason } | Self::Left { reason } => reason,
            Self::Waiting | Self::Asked(_) | Self::Settling(_) | Self::Done => "",
        }
    }

    /// Returns the request that the node is carrying out, if any.
    pub fn order(&self) -> Option<&NodeUpgradeOrder> {
        match self {
            Self::Asked(order) | Self::Settling(order) => Some(order),
            Self::Waiting | Self::Done | Self::Failed { .. } | Self::Left { .. } => None,
        }
    }
}

impl Upgrade {
    /// Returns the binary for a node's platform, matching only the operating system and
    /// architecture.
    pub fn binary_for(&self, platform: &str) -> Option<&AgentBinary> {
        let matches_platform = |name: &String| {
            platform
                .strip_prefix(name.as_str())
                .is_some_and(|rest| matches!(rest.as_bytes(), [] | [b'-', ..]))
        };
        self.binaries.iter().find(|(name, _)| matches_platform(name)).map(|(_, binary)| binary)
    }

    /// Returns the nodes that are currently upgrading or settling.
    pub fn upgrading_nodes(&self) -> impl Iterator<Item = (&NodeName, &NodeUpgradeOrder)> {
        self.nodes.iter().filter_map(|(name, node)| Some((name, node.order()?)))
    }
}
