//! The TLS accept loop: admits connections, runs their handshakes with a timeout, and passes them
//! to the server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use runyard_proto::{AGENT_SERVER_NAME, ROAMING_SERVER_NAME};
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::sync::CancellationToken;

use super::config::{Audience, ListenerTlsConfigs, TlsConfigError};
use super::conn::{ClientIdentity, TlsConn};
use super::fair_limiter::FairLimiter;
use super::half_open::{HandshakeLimiter, HandshakePermit};
use super::overload::reject_overloaded;
use crate::limits::{EXPECTED_HANDSHAKE_TIME, HANDSHAKE_TIMEOUT, ListenerLimits};
use crate::{TlsIdentity, descriptor_limit, task};

/// Maximum number of connections waiting for the server to accept them.
const ACCEPT_QUEUE_MAX: usize = 64;
/// Pause after `accept` fails for lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The response sent to a plain HTTP client before its connection is closed.
const USE_HTTPS_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\ncontent-length: 46\r\n\r\nThis port speaks TLS only; use https instead.\n";

/// An error from opening a listener.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port is in use by another process.
    #[error("{addr} is already in use by another process; stop it or choose another port")]
    AddressInUse { addr: SocketAddr },
    /// Binding the address failed for another reason.
    #[error("cannot listen on {addr}")]
    Bind {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// The identity cannot be used for TLS.
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
}

/// A stream of accepted TLS connections, for `serve_with_incoming`. Dropping it closes the port but
/// not the connections already accepted.
#[derive(Debug)]
pub struct TlsListener {
    local_addr: SocketAddr,
    ready: mpsc::Receiver<TlsConn>,
    control: ListenerControl,
}

/// Replaces the certificate of a running listener, and drains clients to other coordinators.
#[derive(Debug, Clone)]
pub struct ListenerControl {
    audience: Audience,
    configs: Arc<watch::Sender<Arc<ListenerTlsConfigs>>>,
    drain_signal: DrainSignal,
}

/// Server names used by roaming clients, which can fail over to other coordinators. On the peer
/// port, all clients are roaming.
const ROAMING_SERVER_NAMES: [&str; 2] = [AGENT_SERVER_NAME, ROAMING_SERVER_NAME];

/// Cancelled while roaming clients are being drained. Cancellation closes all their connections.
type DrainSignal = Arc<Mutex<CancellationToken>>;

fn lock_drain_signal(signal: &DrainSignal) -> MutexGuard<'_, CancellationToken> {
    signal.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ListenerControl {
    /// Uses `identity` for new connections. Open connections are unaffected.
    pub fn replace_identity(&self, identity: &TlsIdentity) -> Result<(), TlsConfigError> {
        let configs = ListenerTlsConfigs::new(self.audience, identity)?;
        self.configs.send_replace(Arc::new(configs));
        Ok(())
    }

    /// Closes the open connections of roaming clients, which includes all peers. They may reconnect
    /// at once, with their current certificates.
    pub fn close_roaming_connections(&self) {
        let mut drain_token = lock_drain_signal(&self.drain_signal);
        if !drain_token.is_cancelled() {
            std::mem::take(&mut *drain_token).cancel();
        }
    }

    /// Sets whether to serve roaming clients: agents, and users who know several coordinators. If
    /// not, their open connections are closed and their handshakes rejected, so that they fail over
    /// to other addresses at once.
    pub fn set_serve_roaming_clients(&self, are_served: bool) {
        let mut drain_token = lock_drain_signal(&self.drain_signal);
        match (are_served, drain_token.is_cancelled()) {
            (true, true) => *drain_token = CancellationToken::new(),
            (false, false) => drain_token.cancel(),
            (true, false) | (false, true) => {}
        }
    }
}

/// Listens on `addr` for `audience`. Port 0 selects a free port; see [`TlsListener::local_addr`].
pub async fn listen(
    addr: SocketAddr,
    audience: Audience,
    identity: &TlsIdentity,
) -> Result<TlsListener, ListenError> {
    listen_with_limits(
        addr,
        audience,
        identity,
        ListenerLimits::for_descriptor_limit(descriptor_limit()),
    )
    .await
}

/// Listens on `addr` like `listen`, but with explicit connection limits.
pub async fn listen_with_limits(
    addr: SocketAddr,
    audience: Audience,
    identity: &TlsIdentity,
    limits: ListenerLimits,
) -> Result<TlsListener, ListenError> {
    let configs = Arc::new(ListenerTlsConfigs::new(audience, identity)?);
    let bind_error = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ListenError::AddressInUse { addr },
        _ => ListenError::Bind { addr, source },
    };
    let tcp = TcpListener::bind(addr).await.map_err(bind_error)?;
    let local_addr = tcp.local_addr().map_err(bind_error)?;

    let (configs, config_receiver) = watch::channel(configs);
    let (sender, ready) = mpsc::channel(ACCEPT_QUEUE_MAX);
    let drain_signal = DrainSignal::default();
    task::spawn(
        "tls-accept",
        accept_loop(tcp, config_receiver, drain_signal.clone(), sender, limits),
    );

    let control = ListenerControl { audience, configs: Arc::new(configs), drain_signal };
    Ok(TlsListener { local_addr, ready, control })
}

impl TlsListener {
    /// Returns the bound address, including its port.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns a handle for replacing the certificate and draining clients.
    pub fn control(&self) -> ListenerControl {
        self.control.clone()
    }

    /// Accepts the next connection, for servers other than tonic. Never returns `None` while the
    /// process is running.
    ///
    /// # Cancel safety
    /// No connection is lost if the future is dropped.
    pub async fn accept(&mut self) -> Option<TlsConn> {
        self.ready.recv().await
    }
}

impl Stream for TlsListener {
    type Item = io::Result<TlsConn>;
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.ready.poll_recv(cx).map(|conn| conn.map(Ok))
    }
}

async fn accept_loop(
    tcp: TcpListener,
    configs: watch::Receiver<Arc<ListenerTlsConfigs>>,
    drain_signal: DrainSignal,
    ready: mpsc::Sender<TlsConn>,
    limits: ListenerLimits,
) {
    let handshake_limiter = HandshakeLimiter::new(limits.half_open_per_ip, limits.half_open);
    let queue = AcceptQueue {
        anonymous_limiter: FairLimiter::new(limits.anonymous_per_ip, limits.anonymous),
        rejected_count: Arc::default(),
        ready,
    };

    let mut failures = 0_u64;
    loop {
        let accepted = tokio::select! {
            // Both arms are cancel-safe: a connection not yet accepted stays in the backlog.
            () = queue.ready.closed() => return,
            accepted = tcp.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_per_connection_error(&error) => continue,
            Err(error) => {
                failures += 1;
                if failures.is_power_of_two() {
                    tracing::warn!(%error, failed = failures, "failed to accept connection; retrying");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let Some(mut slot) = handshake_limiter.admit(peer.ip()) else {
            tracing::debug!(%peer, "rejected connection: too many pending handshakes from this address");
            continue;
        };

        // Read the drain signal before the configuration, so that a connection accepted under an
        // outdated configuration is closed by the drain that follows its replacement.
        let queue = queue.clone();
        let drain_token = lock_drain_signal(&drain_signal).clone();
        let configs = configs.borrow().clone();
        task::spawn("tls-handshake", async move {
            let evicted = slot.evicted.clone();
            let pending_handshake = handshake(stream, peer, &mut slot, configs, drain_token);
            let result = tokio::select! {
                // Dropping an unfinished handshake closes its socket, as intended.
                () = evicted.cancelled() => return,
                result = timeout(HANDSHAKE_TIMEOUT, Box::pin(pending_handshake)) => result,
            };
            match result {
                Ok(Ok(conn)) => queue.receive(conn, slot).await,
                Ok(Err(error)) => tracing::debug!(%peer, %error, "handshake failed"),
                Err(_) => tracing::debug!(%peer, "handshake timed out"),
            }
        });
    }
}

/// Receives connections that have completed their handshake.
#[derive(Debug, Clone)]
struct AcceptQueue {
    anonymous_limiter: Arc<FairLimiter>,
    /// Number of connections rejected for lack of a permit.
    rejected_count: Arc<AtomicU64>,
    ready: mpsc::Sender<TlsConn>,
}

impl AcceptQueue {
    /// Passes a connection to the server. A connection without a client certificate needs a permit.
    /// If there is none, it keeps its handshake slot while the overload response is sent.
    async fn receive(&self, mut conn: TlsConn, slot: HandshakePermit) {
        let ip = conn.info().peer_addr.ip();
        if conn.info().identity == ClientIdentity::Anonymous {
            let Some(permit) = self.anonymous_limiter.try_acquire_for_ip(ip) else {
                self.record_rejected_connection(ip);
                tokio::select! {
                    // Both branches close the connection.
                    () = slot.evicted.cancelled() => {}
                    () = reject_overloaded(conn) => {}
                }
                return;
            };
            conn.hold_permit(permit);
        }

        drop(slot);
        // An error means that the server has stopped, and the connection is dropped.
        let _ = self.ready.send(conn).await;
    }

    /// Counts a rejection and logs the 1st, 2nd, 4th, 8th and so on, so that a connection flood
    /// does not flood the log.
    fn record_rejected_connection(&self, ip: IpAddr) {
        let count = self.rejected_count.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(%ip, count, "rejected connection: too many connections without a client certificate");
        }
    }
}

async fn handshake(
    stream: TcpStream,
    peer: SocketAddr,
    slot: &mut HandshakePermit,
    configs: Arc<ListenerTlsConfigs>,
    drain_token: CancellationToken,
) -> io::Result<TlsConn> {
    crate::socket::set_options(&stream)?;

    let mut pending_hello = pin!(read_client_hello(stream));
    let start = match timeout(EXPECTED_HANDSHAKE_TIME, pending_hello.as_mut()).await {
        Ok(start) => start?,
        Err(_) if slot.is_ip_saturated() => {
            let reason = "no ClientHello received, and this address has many pending handshakes";
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        }
        Err(_) => pending_hello.await?,
    };
    slot.record_client_hello();

    let hello = start.client_hello();
    // Reject before responding to the `ClientHello`. Any later, the client would consider the
    // handshake complete.
    let is_roaming = configs.is_for_peers()
        || hello.server_name().is_some_and(|name| ROAMING_SERVER_NAMES.contains(&name));
    if drain_token.is_cancelled() && is_roaming {
        return Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "the listener is draining; the client must use another coordinator",
        ));
    }

    let config = configs.for_name(hello.server_name());
    let mut conn = TlsConn::new(start.into_stream(config).await?, peer)?;
    if is_roaming {
        conn.abort_on_cancel(drain_token.child_token());
    }
    Ok(conn)
}

/// Reads the `ClientHello`.
async fn read_client_hello(mut stream: TcpStream) -> io::Result<StartHandshake<TcpStream>> {
    let mut first_byte = [0];
    stream.peek(&mut first_byte).await?;
    // TLS starts with 0x16. An uppercase letter starts an HTTP method or the h2c preface.
    if first_byte[0].is_ascii_uppercase() {
        return Err(reject_plain_http(&mut stream).await);
    }
    LazyConfigAcceptor::new(Acceptor::default(), stream).await
}

/// Tells a plain HTTP client to use HTTPS. The request, which may contain a secret, is read and
/// discarded.
async fn reject_plain_http(stream: &mut TcpStream) -> io::Error {
    let mut request = [0; 4_096];
    let respond = async {
        // Unread bytes would turn the close into a TCP reset, and the response would be lost.
        let _discarded = stream.read(&mut request).await?;
        stream.write_all(USE_HTTPS_RESPONSE).await?;
        stream.shutdown().await
    };
    match respond.await {
        Ok(()) => io::Error::new(io::ErrorKind::InvalidData, "plain HTTP on a TLS port"),
        Err(error) => error,
    }
}

/// Returns whether an `accept` error affects only the connection being accepted.
fn is_per_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
