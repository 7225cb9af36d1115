//! Identifiers of a cluster and its peers.

use std::fmt;

/// The permanent ID of a cluster, chosen at random when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

/// The ID of a peer in a cluster. IDs are random and never reused: a peer that has lost its
/// directory rejoins under a new ID. Zero is not a valid ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The owner of a data directory, as recorded by [`init`](crate::init).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// The peer's ID.
    pub peer: PeerId,
    /// Raised by every restore or recovery of the cluster. Agents reject coordinators of a lower
    /// generation.
    pub generation: u64,
    /// Number of times that this peer has started, including the current start. 0 before the first.
    pub incarnation: u64,
}
