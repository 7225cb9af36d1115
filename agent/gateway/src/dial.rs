//! Opens connections to a replica, directly or through its relay.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use runyard_transport::{NodeTls, task};
use runyard_types::Digest;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::relay::{CONNECTED, Target};
use crate::route::ReplicaPath;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const POOL_SIZE_MAX: usize = 16;
/// How long the pool's refill waits for a new connection to close. A handshake occupies the gateway's
/// thread and the relay's, so it would delay the request for which that connection was opened.
const REFILL_DELAY: Duration = Duration::from_millis(50);

type RelayStream = Box<TlsStream<TcpStream>>;

/// Connects to one replica.
#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    /// The replica's `host:port`.
    pub(crate) address: String,
    path: ReplicaPath,
    tls: Option<NodeTls>,
    /// Connections to the relay that have no target yet, so the replica does not see them. They save a
    /// request the TLS handshake if the server closes each connection, or if traffic is low.
    pool: Arc<Mutex<Vec<RelayStream>>>,
    keepalive: Option<TcpKeepalive>,
}

impl Dialer {
    pub(crate) fn new(address: &str, path: ReplicaPath, tls: Option<NodeTls>) -> Self {
        Self { address: address.to_owned(), path, tls, pool: Arc::default(), keepalive: None }
    }

    pub(crate) fn with_keepalive(&self, keepalive: TcpKeepalive) -> Self {
        Self { keepalive: Some(keepalive), ..self.clone() }
    }

    pub(crate) async fn connect(&self) -> io::Result<ReplicaStream> {
        let mut stream = timeout(CONNECT_TIMEOUT, self.open(Target::Host)).await??;
        if let Some(keepalive) = &self.keepalive {
            // Some sandbox kernels lack the option.
            let _ = SockRef::from(&*stream.socket()).set_tcp_keepalive(keepalive);
        }
        Ok(stream)
    }

    /// Returns whether the server listens on all addresses, although `$HOST` is loopback.
    pub(crate) async fn listens_beyond_loopback(&self) -> bool {
        self.path != ReplicaPath::Direct
            && matches!(timeout(CONNECT_TIMEOUT, self.open(Target::Wildcard)).await, Ok(Ok(_)))
    }

    async fn open(&self, target: Target) -> io::Result<ReplicaStream> {
        let socket = match &self.path {
            ReplicaPath::Direct => connect_tcp(&self.address).await?,
            ReplicaPath::Loopback(port) => target.connect(*port).await?,
            ReplicaPath::Relay { address, key } => {
                return Box::pin(self.open_relayed(address, *key, target)).await;
            }
        };
        Ok(ReplicaStream { inner: Either::Left(socket), _close_signal: None })
    }

    async fn open_relayed(
        &self,
        relay: &str,
        key: Digest,
        target: Target,
    ) -> io::Result<ReplicaStream> {
        let (stream, response) = loop {
            let pooled = self.pool().pop();
            let is_pooled = pooled.is_some();
            let mut stream = match pooled {
                Some(pooled) => pooled,
                None => self.handshake(relay, key).await?,
            };
            match request_target(&mut stream, target).await {
                Ok(response) => break (stream, response),
                // The relay may have been restarted.
                Err(_) if is_pooled => {}
                Err(_) => return Err(io::Error::other("the node's relay refused this gateway")),
            }
        };

        let (dialer, relay) = (self.clone(), relay.to_owned());
        let (close_signal, closed) = oneshot::channel();
        task::spawn("relay pool refill", async move {
            let _ = timeout(REFILL_DELAY, closed).await;
            if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, dialer.handshake(&relay, key)).await {
                let mut pool = dialer.pool();
                pool.truncate(POOL_SIZE_MAX - 1);
                pool.push(stream);
            }
        });
        if response != CONNECTED {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(ReplicaStream { inner: Either::Right(stream), _close_signal: Some(close_signal) })
    }

    async fn handshake(&self, relay: &str, key: Digest) -> io::Result<RelayStream> {
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("the gateway has no key"))?;
        tls.connect(connect_tcp(relay).await?, key).await.map(Box::new)
    }

    fn pool(&self) -> MutexGuard<'_, Vec<RelayStream>> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn request_target(stream: &mut RelayStream, target: Target) -> io::Result<u8> {
    move_to_this_thread(stream.get_mut().0)?;
    stream.write_u8(target as u8).await?;
    stream.flush().await?;
    stream.read_u8().await
}

/// Registers the socket with this thread's runtime.
pub(crate) fn move_to_this_thread(socket: &mut TcpStream) -> io::Result<()> {
    let copy = SockRef::from(&*socket).try_clone()?;
    *socket = TcpStream::from_std(copy.into())?;
    Ok(())
}

/// Lets hyper's client connect to the replica, whatever the request's URI.
impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<ReplicaStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move { dialer.connect().await.map(TokioIo::new) })
    }
}

/// A connection to a replica. Writes may be buffered until a flush.
#[derive(Debug)]
pub(crate) struct ReplicaStream {
    inner: Either<TcpStream, RelayStream>,
    /// Starts the refill of the dialer's pool when it is dropped.
    _close_signal: Option<oneshot::Sender<()>>,
}

impl ReplicaStream {
    pub(crate) fn socket(&mut self) -> &mut TcpStream {
        match &mut self.inner {
            Either::Left(socket) => socket,
            Either::Right(relayed) => relayed.get_mut().0,
        }
    }

    /// Returns whether data or the stream's end has left the socket, but has not been read.
    pub(crate) fn has_buffered_input(&self) -> bool {
        matches!(&self.inner, Either::Right(relayed) if !relayed.get_ref().1.wants_read())
    }
}

impl Connection for ReplicaStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for ReplicaStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for ReplicaStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
