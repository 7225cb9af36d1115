//! Client channels to a cluster, with CA pinning, failover between addresses and keepalive.

mod address;
mod auth;
mod client_cert;
mod connector;
mod dial;
mod failover;
mod frame_tracker;
mod proxy;
mod target;
mod verify;

pub use auth::AuthInterceptor;
pub use dial::DialError;
pub use target::{ClusterTarget, connect_agent, connect_user, fetch_ca};
pub use verify::TrustAnchor;

/// The port for users and agents, used when an address has none.
pub const DEFAULT_PORT: u16 = 7443;
/// The TLS server name that coordinators request from each other.
pub const PEER_SERVER_NAME: &str = "peer.runyard";
