//! Another program for the agents, brought to them one batch of nodes after the other.

use std::collections::BTreeMap;

use runyard_types::{Digest, DurationMs, NodeName, TimestampMs};
use serde::{Deserialize, Serialize};

/// An upgrade of agents. The group knows its newest one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// What the new program says that it is.
    pub version: String,
    /// By the system and machine that they are for, as `linux-x86_64`.
    pub programs: BTreeMap<String, AgentBinary>,
    /// So many nodes are on their way at one time.
    pub batch: u32,
    /// How long a node is to be ready and well as the new version before the next ones are asked.
    pub settle: DurationMs,
    /// How long the new program may take on a node to be where the old one was; then that one returns.
    pub within: DurationMs,
    pub state: UpgradeState,
    /// Why it is in that state, where somebody or something has said so.
    pub reason: String,
    /// Who began it.
    pub principal: String,
    pub begun_at: TimestampMs,
    pub nodes: BTreeMap<NodeName, NodeUpgrade>,
}

/// A program in the blob store: a tree with one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentBinary {
    pub root: Digest,
    pub bytes: u64,
}

/// Whether nodes are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeState {
    Running,
    /// By an operator, until one goes on with it.
    Paused,
    /// The same, by a node that did not come back as it was.
    Halted,
    Done,
    Cancelled,
}

impl UpgradeState {
    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Halted => "halted",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
        }
    }

    /// Nothing more comes of it.
    pub fn is_over(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled)
    }
}

/// How far a node is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeUpgrade {
    Waiting,
    /// Its agent was asked to go on as the new program.
    Asked(NodeUpgradeOrder),
    /// It did, and is looked at for a while.
    Settling(NodeUpgradeOrder),
    Done,
    Failed {
        reason: String,
    },
    /// It stays as it is.
    Left {
        reason: String,
    },
}

/// A node on its way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUpgradeOrder {
    /// By which its agent tells this order from any other: the entry that made it.
    pub number: u64,
    /// On the elapsed clock: when the node came to this step.
    pub since: DurationMs,
    /// Devices that were unhealthy before.
    pub ill: u32,
}

impl NodeUpgrade {
    /// The word shown to people.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Asked(_) => "upgrading",
            Self::Settling(_) => "settling",
            Self::Done => "done",
            Self::Failed { .. } => "failed",
            Self::Left { .. } => "left",
        }
    }

    /// Why it is so; empty where that needs no reason.
    pub fn reason(&self) -> &str {
        match self {
            Self::Failed { reason } | Self::Left { reason } => reason,
            Self::Waiting | Self::Asked(_) | Self::Settling(_) | Self::Done => "",
        }
    }

    /// The order that it is carrying out.
    pub fn order(&self) -> Option<&NodeUpgradeOrder> {
        match self {
            Self::Asked(order) | Self::Settling(order) => Some(order),
            Self::Waiting | Self::Done | Self::Failed { .. } | Self::Left { .. } => None,
        }
    }
}

impl Upgrade {
    /// The program for a node's platform, of which the system and the machine count.
    pub fn program(&self, platform: &str) -> Option<&AgentBinary> {
        let is_its = |name: &String| {
            platform
                .strip_prefix(name.as_str())
                .is_some_and(|rest| matches!(rest.as_bytes(), [] | [b'-', ..]))
        };
        self.programs.iter().find(|(name, _)| is_its(name)).map(|(_, program)| program)
    }

    /// The nodes that are on their way.
    pub fn moving(&self) -> impl Iterator<Item = (&NodeName, &NodeUpgradeOrder)> {
        self.nodes.iter().filter_map(|(name, node)| Some((name, node.order()?)))
    }
}
