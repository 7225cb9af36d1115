//! Accepts and serves client connections, over HTTP/1.1 and HTTP/2, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use http::header::CONNECTION;
use http::{HeaderValue, Request, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::body::BoxError;
use crate::connections::OpenConnections;
use crate::headers::ClientOrigin;
use crate::proxy::Proxy;

/// Maximum number of concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// The flow control window of an HTTP/2 stream. The connection's window covers all its streams, so
/// that the unread bodies of queued requests cannot block the requests that they wait for.
const STREAM_WINDOW: u32 = 256 * 1024;
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a client may be unreachable or read nothing. Its stream or WebSocket would otherwise
/// hold a slot for ever, and keep a revision from scaling to zero.
const DEAD_CLIENT_TIMEOUT: Duration = Duration::from_secs(300);
/// Idle time before the kernel probes a client.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
/// How long a connection stays open once a handover has begun. A busy HTTP/1.1 client gets
/// `connection: close` with a response meanwhile, so the closing cannot cross its next request.
const HANDOVER_GRACE: Duration = Duration::from_millis(500);

/// The settings and state shared by all client connections.
pub(crate) struct GatewayServer {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) tls: Option<TlsAcceptor>,
    /// One permit for each connection that may be open.
    pub(crate) slots: Arc<Semaphore>,
    /// Timeout for the TLS handshake and for receiving request headers, including those of the
    /// first request. Also the idle timeout of HTTP/1.1 connections.
    pub(crate) header_timeout: Duration,
    pub(crate) stop: CancellationToken,
    /// Once this is cancelled, every connection closes after its requests.
    pub(crate) handover: CancellationToken,
    pub(crate) connections: Arc<OpenConnections>,
}

/// What the requests of one connection share.
struct ClientConnection {
    proxy: Arc<Proxy>,
    origin: ClientOrigin,
    has_sent_request: AtomicBool,
    is_closing: AtomicBool,
}

impl GatewayServer {
    /// Accepts connections until the future is dropped, and hands them to the threads in turn. At the
    /// connection limit it applies backpressure: further connections wait in the kernel's accept
    /// queue.
    pub(crate) async fn accept(self: &Arc<Self>, listener: &TcpListener, threads: &[Handle]) {
        for thread in threads.iter().cycle() {
            let slot = Arc::clone(&self.slots).acquire_owned().await;
            let accepted = listener.accept().await;
            match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
                Ok((stream, peer)) => {
                    let server = Arc::clone(self);
                    let serve = async move {
                        if let Err(error) = server.handle_connection(stream, peer).await {
                            tracing::debug!(error, %peer, "connection closed with an error");
                        }
                        drop(slot);
                    };
                    // Not `task::spawn`: entering its span takes the log filters' shared locks on
                    // every poll, which is several times per request.
                    thread.spawn(self.connections.track(serve));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn handle_connection(
        &self,
        stream: std::net::TcpStream,
        peer: SocketAddr,
    ) -> Result<(), BoxError> {
        let stream = TcpStream::from_std(stream)?;
        if let Err(error) = configure(&stream) {
            tracing::debug!(%error, "failed to set TCP options");
        }

        let Some(tls) = &self.tls else { return self.serve(stream, peer).await };
        // Boxed, so that plain connections do not pay for the size of a TLS session.
        let handshake = Box::pin(tokio::time::timeout(self.header_timeout, tls.accept(stream)));
        let Some(stream) = self.stop.run_until_cancelled(handshake).await else { return Ok(()) };
        self.serve(Box::new(stream??), peer).await
    }

    async fn serve<S>(&self, stream: S, peer: SocketAddr) -> Result<(), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let client = Arc::new(ClientConnection {
            proxy: Arc::clone(&self.proxy),
            origin: ClientOrigin::new(peer, self.tls.is_some()),
            has_sent_request: AtomicBool::new(false),
            is_closing: AtomicBool::new(self.handover.is_cancelled()),
        });
        let service = service_fn(|request: Request<Incoming>| {
            client.has_sent_request.store(true, Ordering::Relaxed);
            let client = Arc::clone(&client);
            async move {
                let is_http1 = request.version() < Version::HTTP_2;
                let mut response = client.proxy.handle(&client.origin, request).await;
                if client.is_closing.load(Ordering::Relaxed)
                    && is_http1
                    && response.status() != StatusCode::SWITCHING_PROTOCOLS
                {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });

        let builder = self.builder();
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);

        // Protocol detection has no timeout of its own, so this disconnects clients that send
        // nothing.
        let first_request_timeout = async {
            tokio::time::sleep(self.header_timeout).await;
            if client.has_sent_request.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
        };
        let timeout_or_handover = async {
            // Cancel-safe: both branches only wait.
            tokio::select! {
                () = first_request_timeout => true,
                () = self.wait_to_close_for_handover(&client) => false,
            }
        };
        // The set polls its future only when that was woken, and not for every request.
        let mut interruption = FuturesUnordered::new();
        interruption.push(self.stop.run_until_cancelled(timeout_or_handover));
        // Cancel-safe: the connection is polled again below, and the other branch holds no data.
        // Biased, because a random order costs time on every poll.
        let has_timed_out = tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            timeout = interruption.next() => timeout.flatten() == Some(true),
        };
        if has_timed_out {
            return Ok(());
        }

        connection.as_mut().graceful_shutdown();
        connection.await
    }

    async fn wait_to_close_for_handover(&self, client: &ClientConnection) {
        self.handover.cancelled().await;
        client.is_closing.store(true, Ordering::Relaxed);
        tokio::time::sleep(HANDOVER_GRACE).await;
        // Clients do not repeat the first request of a connection.
        while !client.has_sent_request.load(Ordering::Relaxed) {
            tokio::time::sleep(HANDOVER_GRACE).await;
        }
    }

    fn builder(&self) -> auto::Builder<TokioExecutor> {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        // For small responses, copying is cheaper than a vectored write.
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.header_timeout)
            .writev(false);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
            .keep_alive_interval(Some(Duration::from_secs(20)))
            .keep_alive_timeout(Duration::from_secs(20));
        builder
    }
}

fn configure(stream: &TcpStream) -> std::io::Result<()> {
    let socket = SockRef::from(stream);
    stream.set_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER))?;
    socket.set_tcp_user_timeout(Some(DEAD_CLIENT_TIMEOUT))
}
