//! Accepts and serves client connections, over HTTP/1.1 and HTTP/2 without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use runyard_transport::task;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::gateway::GatewayInner;

/// Maximum number of concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits on client connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    pub(crate) connections_max: usize,
    /// Timeout for receiving request headers, including those of the first request. Also the idle
    /// timeout of HTTP/1.1 connections.
    pub(crate) head_within: Duration,
}

/// Accepts connections until `stop` is cancelled. At the connection limit it applies backpressure:
/// further connections wait in the kernel's accept queue.
pub(crate) async fn accept(
    listener: TcpListener,
    inner: Arc<GatewayInner>,
    limits: ConnectionLimits,
    stop: CancellationToken,
    connections: TaskTracker,
) {
    let slots = Arc::new(Semaphore::new(limits.connections_max));
    loop {
        // Cancel-safe: no permit or connection is lost when the other branch wins.
        let next = async {
            let slot =
                Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
            (slot, listener.accept().await)
        };
        let (slot, accepted) = tokio::select! {
            next = next => next,
            () = stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                let serve = serve(stream, peer, Arc::clone(&inner), limits, stop.clone(), slot);
                task::spawn("gateway connection", connections.track_future(serve));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    inner: Arc<GatewayInner>,
    limits: ConnectionLimits,
    stop: CancellationToken,
    _slot: OwnedSemaphorePermit,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY");
    }
    let has_asked = Arc::new(AtomicBool::new(false));
    let asked = Arc::clone(&has_asked);
    let service = service_fn(move |request: Request<Incoming>| {
        asked.store(true, Ordering::Relaxed);
        let inner = Arc::clone(&inner);
        async move { Ok::<_, Infallible>(inner.handle(peer, request).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits.head_within);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .keep_alive_interval(Some(Duration::from_secs(20)))
        .keep_alive_timeout(Duration::from_secs(20));
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    // Protocol detection has no timeout of its own, so this timer disconnects clients that send
    // nothing.
    let mut first = std::pin::pin!(tokio::time::sleep(limits.head_within));
    let mut is_first = true;
    let mut is_stopping = false;
    loop {
        // Cancel-safe: the connection is polled again on the next iteration, and the other branches
        // hold no data.
        tokio::select! {
            result = connection.as_mut() => {
                if let Err(error) = result {
                    tracing::debug!(error, %peer, "connection closed with an error");
                }
                return;
            }
            () = first.as_mut(), if is_first => {
                if !has_asked.load(Ordering::Relaxed) {
                    return;
                }
                is_first = false;
            }
            () = stop.cancelled(), if !is_stopping => {
                connection.as_mut().graceful_shutdown();
                is_stopping = true;
            }
        }
    }
}
