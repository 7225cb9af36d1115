//! Scheduled maintenance windows.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::{DurationMs, NodeName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::Node;

/// A maintenance window, during which the selected nodes must be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    #[serde(rename = "whom")]
    pub selector: NodeSelector,
    pub from: TimestampMs,
    pub until: TimestampMs,
    /// How long before the window the nodes start draining.
    #[serde(rename = "lead")]
    pub drain_lead_time: DurationMs,
    /// The operator's reason, which may be empty.
    pub reason: String,
    /// Who scheduled the window.
    pub principal: String,
    /// The nodes that this window has drained, or `None` before draining starts. A node that an
    /// operator reopens is not drained again.
    #[serde(rename = "closed", default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<BTreeSet<NodeName>>,
    /// The nodes in `drained` that another window found reopened. This window no longer controls
    /// them.
    #[serde(rename = "opened", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reopened: BTreeSet<NodeName>,
    /// The interval between the starts of a recurring window, or `None` for a one-off window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<DurationMs>,
}

/// Selects nodes by name or by label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeSelector {
    Node(NodeName),
    /// All nodes with this label key and value, including those that join later.
    Label(String, String),
}

impl NodeSelector {
    /// Returns whether the selector matches `node`.
    pub fn matches(&self, node: &Node) -> bool {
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
    /// Returns the time at which draining starts.
    pub fn drains_at(&self) -> TimestampMs {
        TimestampMs(self.from.0.saturating_sub(self.drain_lead_time.0))
    }

    /// Returns whether this window has drained `node`, even if it was reopened since.
    pub(crate) fn has_drained_node(&self, node: &NodeName) -> bool {
        self.drained.as_ref().is_some_and(|drained| drained.contains(node))
    }

    /// Returns whether this window has drained `node` and still controls it.
    pub(crate) fn controls_node(&self, node: &NodeName) -> bool {
        self.has_drained_node(node) && !self.reopened.contains(node)
    }

    /// Returns the first occurrence that has not ended at `wall`, or `None` if the window does not
    /// recur.
    pub(crate) fn next_occurrence(&self, wall: TimestampMs) -> Option<Self> {
        let interval = self.every.filter(|interval| *interval > DurationMs::ZERO)?;
        let ended_occurrences =
            wall.since(self.until).0 / interval.0 + u64::from(wall >= self.until);
        let shift = |at: TimestampMs| {
            TimestampMs(at.0.saturating_add(interval.0.saturating_mul(ended_occurrences)))
        };

        Some(Self {
            from: shift(self.from),
            until: shift(self.until),
            drained: None,
            reopened: BTreeSet::new(),
            ..self.clone()
        })
    }

    /// Returns the drain reason to record on the window's nodes.
    pub(crate) fn drain_reason(&self) -> String {
        match self.reason.as_str() {
            "" => "maintenance".to_owned(),
            reason => format!("maintenance: {reason}"),
        }
    }
}
