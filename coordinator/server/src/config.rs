//! The settings that a coordinator starts with.

use std::path::PathBuf;

use runyard_leader::node_timeouts::NodeTimeouts;

/// Startup settings for a coordinator.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// The data directory, created by [`init`](crate::init()).
    pub dir: PathBuf,
    /// The listen address for users and agents.
    pub listen: std::net::SocketAddr,
    /// Host names and addresses to put in the server certificate. The `listen` address is added.
    pub hosts: Vec<String>,
    /// The binary that is run to compute a gate's statistics.
    pub program: PathBuf,
    /// The memory limit in bytes. `None` uses the system's limit.
    pub memory_bytes: Option<u64>,
    /// The directory or `s3://` URL of the blob store that all coordinators share. `None` uses the
    /// one recorded in the data directory. If none is recorded, the coordinator is standalone and
    /// stores blobs in its data directory.
    pub blobs: Option<PathBuf>,
    /// The listen address for other coordinators. Used only with a shared blob directory.
    pub peer_listen: std::net::SocketAddr,
    /// How long a node may be silent before this coordinator, as leader, marks it unreachable and
    /// then lost.
    pub node_timeouts: NodeTimeouts,
    /// The git commit that the binary was built from; empty if it is unknown.
    pub commit: &'static str,
}
