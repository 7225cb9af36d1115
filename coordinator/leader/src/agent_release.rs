//! Tells which release a node's agent is of.

use runyard_state::entity::Node;

/// Returns whether the node's agent is of release 0.1 or 0.2.
pub fn has_agent_before_0_3(node: &Node) -> bool {
    ["0.1.", "0.2."].iter().any(|release| node.version.starts_with(release))
}

/// Returns whether the node's agent is of release 0.3 or older.
pub(crate) fn has_agent_before_0_4(node: &Node) -> bool {
    has_agent_before_0_3(node) || node.version.starts_with("0.3.")
}

/// Returns whether the node's agent is of release 0.4 or older.
pub fn has_agent_before_0_5(node: &Node) -> bool {
    has_agent_before_0_4(node) || node.version.starts_with("0.4.")
}

/// Returns whether the node's agent is of release 0.5 or older.
pub fn has_agent_before_0_6(node: &Node) -> bool {
    has_agent_before_0_5(node) || node.version.starts_with("0.5.")
}
