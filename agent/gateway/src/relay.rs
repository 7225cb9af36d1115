//! The relay, through which other nodes' gateways reach one replica that listens on loopback.
//!
//! After the TLS handshake, a gateway sends one byte, the [`Target`]. The relay connects to it and
//! answers with one byte. It then copies bytes in both directions, so it needs to know no protocol.
//! A relay can be older than the gateways, so this exchange is frozen.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use runyard_transport::{NodeTls, task};
use runyard_types::Digest;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;

/// For the handshake, and for connecting to the replica. A gateway gives up earlier.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that slow clients have for the last responses of a replica that has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`, which usually lacks a descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Keepalives end the connections of a gateway whose host has died.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
/// The most that one TLS record holds.
const BUFFER_BYTES: usize = 16 * 1024;

/// The relay's answer if it has connected.
pub(crate) const CONNECTED: u8 = 1;

/// An address at which to try the replica's port on its own host.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    /// The address in `$HOST`.
    Host = 0,
    /// Another local address. Only a server that listens on all addresses accepts there.
    Wildcard = 1,
}

impl Target {
    pub(crate) async fn connect(self, port: u16) -> io::Result<TcpStream> {
        let address = match self {
            Self::Host => Ipv4Addr::LOCALHOST,
            Self::Wildcard => Ipv4Addr::new(127, 0, 0, 2),
        };
        let stream = TcpStream::connect((address, port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// The digests of the keys of the nodes that may connect.
type Gateways = watch::Receiver<BTreeSet<Digest>>;

/// Relays the connections of `gateways` to the loopback port `port`, until the sender of `gateways`
/// is dropped. A gateway that leaves the set loses its connections.
pub async fn serve_relay(listener: TcpListener, tls: NodeTls, port: u16, mut gateways: Gateways) {
    let connections = TaskTracker::new();
    loop {
        // Cancel-safe: both only wait.
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let serving = serve_connection(stream, tls.clone(), port, gateways.clone());
                    task::spawn("relay", connections.track_future(serving));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            changed = gateways.changed() => {
                if changed.is_err() {
                    break;
                }
            }
        }
    }

    drop(listener);
    connections.close();
    let _ = timeout(DRAIN_TIMEOUT, connections.wait()).await;
}

async fn serve_connection(
    stream: TcpStream,
    tls: NodeTls,
    port: u16,
    mut gateways: Gateways,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    let (mut gateway, key) = timeout(SETUP_TIMEOUT, tls.accept(stream)).await??;

    // Cancel-safe: the connection ends. Biased, so that nothing is read from an unknown node.
    let request = tokio::select! {
        biased;
        _ = is_excluded(&mut gateways, key) => return Ok(()),
        request = gateway.read_u8() => request?,
    };
    let target = if request == Target::Host as u8 { Target::Host } else { Target::Wildcard };
    let replica = timeout(SETUP_TIMEOUT, target.connect(port)).await?;
    gateway.write_u8(if replica.is_ok() { CONNECTED } else { 0 }).await?;
    gateway.flush().await?;
    let replica = replica?;

    // Cancel-safe: the connection ends.
    let result = tokio::select! {
        true = is_excluded(&mut gateways, key) => Ok(()),
        result = copy_both_ways(&mut gateway, replica) => result,
    };
    if result.is_err() {
        // The gateway sees a reset, as it would without a relay.
        SockRef::from(gateway.get_ref().0).set_linger(Some(Duration::ZERO))?;
    }
    result
}

/// Returns `true` once `key` may not connect, or `false` once the relay is ending.
async fn is_excluded(gateways: &mut Gateways, key: Digest) -> bool {
    gateways.wait_for(|keys| !keys.contains(&key)).await.is_ok()
}

async fn copy_both_ways(
    gateway: &mut TlsStream<TcpStream>,
    mut replica: TcpStream,
) -> io::Result<()> {
    let (mut from_gateway, mut to_gateway) = tokio::io::split(gateway);
    let (mut from_replica, mut to_replica) = replica.split();
    let upload = async {
        // A server may respond and close without reading the request, and that response must arrive.
        // If it was the gateway that failed, it fails again below.
        let _ = copy(&mut from_gateway, &mut to_replica).await;
        copy(&mut from_gateway, &mut tokio::io::sink()).await
    };
    tokio::try_join!(upload, copy(&mut from_replica, &mut to_gateway)).map(drop)
}

/// Unlike `tokio::io::copy`, has sent all that it has read when a read fails.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    to.shutdown().await
}
