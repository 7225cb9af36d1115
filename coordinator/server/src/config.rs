//! The settings that a coordinator starts with.

use std::path::PathBuf;

use runyard_leader::node_timeouts::NodeTimeouts;

/// How a coordinator is started.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Its directory, made by [`init`](crate::init()).
    pub dir: PathBuf,
    /// The address for users and agents.
    pub listen: std::net::SocketAddr,
    /// Host names and addresses under which it is reached, for its certificate; `listen`'s is added.
    pub hosts: Vec<String>,
    /// The program that is started for a gate's statistics.
    pub program: PathBuf,
    /// The memory that it may have; `None`: what the system gives it.
    pub memory_bytes: Option<u64>,
    /// The folder of the group's blobs, which all coordinators share. `None`: the one that its directory remembers; where
    /// that knows of none, it has its blobs there to itself, and is alone.
    pub blobs: Option<PathBuf>,
    /// The address for other coordinators, of one that shares its blobs.
    pub peer_listen: std::net::SocketAddr,
    /// When a silent node becomes unreachable, and when lost, while this coordinator leads.
    pub node_timeouts: NodeTimeouts,
}
