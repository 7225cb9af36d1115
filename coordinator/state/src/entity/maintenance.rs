//! When nodes will be away.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::{DurationMs, NodeName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::Node;

/// A time for which nodes are to be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    pub whom: NodeSelector,
    pub from: TimestampMs,
    pub until: TimestampMs,
    /// For so long before, the nodes are drained.
    pub lead: DurationMs,
    /// An operator's words, possibly none.
    pub reason: String,
    pub principal: String,
    /// The nodes that it has closed, once their draining has begun. Who opens one again meanwhile has the last word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<BTreeSet<NodeName>>,
    /// Those of them that other maintenance found open: it has no say in them any more.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub opened: BTreeSet<NodeName>,
    /// From one beginning to the next; `None`: it comes once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<DurationMs>,
}

/// Which nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeSelector {
    Node(NodeName),
    /// All that have it, whenever they come.
    Label(String, String),
}

impl NodeSelector {
    /// Whether a node is meant.
    pub fn is(&self, node: &Node) -> bool {
        match self {
            Self::Node(name) => node.name == *name,
            Self::Label(key, value) => node.label(key) == Some(value),
        }
    }
}

impl fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "{name}"),
            Self::Label(key, value) => write!(f, "{key}={value}"),
        }
    }
}

impl Maintenance {
    /// When draining begins.
    pub fn drains_at(&self) -> TimestampMs {
        TimestampMs(self.from.0.saturating_sub(self.lead.0))
    }

    /// Whether it has closed a node, whatever has become of that.
    pub(crate) fn has_closed(&self, node: &NodeName) -> bool {
        self.closed.as_ref().is_some_and(|closed| closed.contains(node))
    }

    /// Whether it has a say in a node that it has closed.
    pub(crate) fn holds(&self, node: &NodeName) -> bool {
        self.has_closed(node) && !self.opened.contains(node)
    }

    /// The next time that is not over at `wall`, if it comes again.
    pub(crate) fn next(&self, wall: TimestampMs) -> Option<Self> {
        let every = self.every.filter(|every| *every > DurationMs::ZERO)?;
        let over = wall.since(self.until).0 / every.0 + u64::from(wall >= self.until);
        let later =
            |at: TimestampMs| TimestampMs(at.0.saturating_add(every.0.saturating_mul(over)));
        Some(Self {
            from: later(self.from),
            until: later(self.until),
            closed: None,
            opened: BTreeSet::new(),
            ..self.clone()
        })
    }

    /// Why its nodes are closed.
    pub(crate) fn words(&self) -> String {
        match self.reason.as_str() {
            "" => "maintenance".to_owned(),
            reason => format!("maintenance: {reason}"),
        }
    }
}
