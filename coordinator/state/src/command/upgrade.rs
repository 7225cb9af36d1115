//! Upgrades of agents.

use std::collections::BTreeMap;

use runyard_types::{DurationMs, NodeName};
use serde::{Deserialize, Serialize};

use crate::entity::AgentBinary;

/// Brings another program to agents, one batch of nodes after the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginUpgrade {
    /// What the program says that it is.
    pub version: String,
    /// By the system and machine that they are for, as `linux-x86_64`.
    pub programs: BTreeMap<String, AgentBinary>,
    pub nodes: Vec<NodeName>,
    /// So many nodes at one time.
    pub batch: u32,
    /// How long a node is to be ready and well before the next ones are asked.
    pub settle: DurationMs,
    /// How long the new program may take on a node to be where the old one was.
    pub within: DurationMs,
    pub principal: String,
}

/// An operator's word on an upgrade that is under way. Nodes that were asked go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlUpgrade {
    pub to: UpgradeAction,
    pub reason: String,
    pub principal: String,
}

/// What an upgrade is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeAction {
    Pause,
    /// Those that have failed are asked again.
    Resume,
    Cancel,
}

/// The leader moves a node of an upgrade on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepUpgrade {
    pub node: NodeName,
    pub step: UpgradeStep,
}

/// What became of a node; `order` is that of which it is said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeStep {
    Ask,
    /// It stays as it is.
    Leave {
        reason: String,
    },
    /// Its agent works as the new program.
    Settle {
        order: u64,
    },
    Finish {
        order: u64,
    },
    Fail {
        order: u64,
        reason: String,
    },
}
