//! Identifies the node or coordinator that used a join token.

use std::fmt;

use runyard_types::NodeName;
use serde::{Deserialize, Serialize};

/// A node or coordinator that joined the cluster with a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinedMember {
    Node(NodeName),
    Peer(u64),
}

impl fmt::Display for JoinedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Peer(peer) => write!(f, "coordinator {peer:016x}"),
        }
    }
}
