//! Accepts and serves client connections, over HTTP/1.1 and HTTP/2, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use http::Request;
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
use tokio_util::task::TaskTracker;

use crate::body::BoxError;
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

/// The settings and state shared by all client connections.
pub(crate) struct GatewayServer {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) tls: Option<TlsAcceptor>,
    pub(crate) connections_max: usize,
    /// Timeout for the TLS handshake and for receiving request headers, including those of the
    /// first request. Also the idle timeout of HTTP/1.1 connections.
    pub(crate) header_timeout: Duration,
    pub(crate) stop: CancellationToken,
    pub(crate) connections: TaskTracker,
}

/// What the requests of one connection share.
struct ClientConnection {
    proxy: Arc<Proxy>,
    origin: ClientOrigin,
    has_sent_request: AtomicBool,
}

impl GatewayServer {
    /// Accepts connections until `stop` is cancelled, and hands them to the threads in turn. At the
    /// connection limit it applies backpressure: further connections wait in the kernel's accept
    /// queue.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, threads: Vec<Handle>) {
        let slots = Arc::new(Semaphore::new(self.connections_max));
        for thread in threads.iter().cycle() {
            let next_connection = async {
                let slot = Arc::clone(&slots).acquire_owned().await;
                let (stream, peer) = listener.accept().await?;
                std::io::Result::Ok((slot, stream.into_std()?, peer))
            };

            match self.stop.run_until_cancelled(next_connection).await {
                None => return,
                Some(Ok((slot, stream, peer))) => {
                    let server = Arc::clone(&self);
                    let serve = async move {
                        if let Err(error) = server.handle_connection(stream, peer).await {
                            tracing::debug!(error, %peer, "connection closed with an error");
                        }
                        drop(slot);
                    };
                    // Not `task::spawn`: entering its span takes the log filters' shared locks on
                    // every poll, which is several times per request.
                    thread.spawn(self.connections.track_future(serve));
                }
                Some(Err(error)) => {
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
        });
        let service = service_fn(|request: Request<Incoming>| {
            client.has_sent_request.store(true, Ordering::Relaxed);
            let client = Arc::clone(&client);
            async move { Ok::<_, Infallible>(client.proxy.handle(&client.origin, request).await) }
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
        // The set polls its future only when that was woken, and not for every request.
        let mut interruption = FuturesUnordered::new();
        interruption.push(self.stop.run_until_cancelled(first_request_timeout));
        // Cancel-safe: the connection is polled again below, and the other branch holds no data.
        // Biased, because a random order costs time on every poll.
        let has_timed_out = tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            timeout = interruption.next() => timeout.flatten().is_some(),
        };
        if has_timed_out {
            return Ok(());
        }

        connection.as_mut().graceful_shutdown();
        connection.await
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
