//! The settings with which a gateway starts.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use runyard_transport::NodeTls;
use tokio_util::sync::CancellationToken;

use crate::handover::ListenerSlot;
use crate::health::HealthTiming;

/// Options for starting a gateway.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The address on which to listen for clients. Port 0 picks a free port.
    pub address: SocketAddr,
    /// The URL under which clients reach the gateway, or empty if that is `address`.
    pub url: String,
    /// If this has a socket, the gateway uses it instead of binding `address`. A
    /// [handover](crate::Gateway::hand_over) leaves the socket here.
    pub listener: ListenerSlot,
    /// How long a handover waits for long requests.
    pub handover_patience: Duration,
    /// The directory for this gateway's routes, baselines, own rollbacks and captured records.
    /// Created if missing.
    pub state_dir: PathBuf,
    /// The kernel's boot ID. Stored routes are used only if it is known and has not changed.
    pub boot_id: String,
    /// Response timeout. A replica fails with 504 if it has not started responding this long after
    /// the last request byte, or reads none of the body for this long. A client that sends none of
    /// its body for this long gets 408, which does not count as a replica error. A revision
    /// can set its own.
    pub response_timeout: Duration,
    /// Maximum number of concurrent client connections. Further connections wait.
    pub connections_max: usize,
    /// Timeout for receiving a request's headers. It also closes idle connections. Bodies may take
    /// any time as long as they make progress.
    pub header_timeout: Duration,
    /// If set, the gateway accepts only TLS. The handshake must end within `header_timeout`.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// The node's key, without which the gateway reaches no replica behind a relay.
    pub node_tls: Option<NodeTls>,
    pub health_timing: HealthTiming,
    /// Cancelled when a shutdown is coming. The gateway's health path then fails.
    pub leaving: CancellationToken,
}

impl GatewayOptions {
    /// Returns the default options: a 5-minute response timeout, 10,000 connections and a 30-second
    /// header timeout.
    pub fn new(address: SocketAddr, state_dir: PathBuf) -> Self {
        let response_timeout = Duration::from_secs(300);
        let header_timeout = Duration::from_secs(30);
        Self {
            address,
            url: String::new(),
            listener: ListenerSlot::default(),
            handover_patience: Duration::from_secs(60),
            state_dir,
            response_timeout,
            connections_max: 10_000,
            header_timeout,
            tls: None,
            node_tls: None,
            boot_id: String::new(),
            health_timing: HealthTiming::default(),
            leaving: CancellationToken::new(),
        }
    }
}
