//! Fast failover: drops a connection when its coordinator is unresponsive and another one responds.
//!
//! HTTP/2 keepalive pings also detect this, but take seconds because they must tolerate slow peers.
//! Comparing two coordinators at the same moment needs only a fraction of that time.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::client::TlsStream;

use super::dial::{Dialer, DialledConnection};
use super::frame_tracker::Http2FrameTracker;
use crate::cork::Cork;

/// Initial time without a response after which a failover probe starts.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum response timeout. Each false alarm doubles the timeout, and each prompt response halves
/// it.
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(4);

type FailoverProbe = Pin<Box<dyn Future<Output = bool> + Send>>;

pub(super) struct FailoverConnection {
    stream: TlsStream<TcpStream>,
    /// Coalesces small writes.
    cork: Cork,
    dialer: Arc<Dialer>,
    /// Index of the connection's address.
    address_index: usize,
    response_timeout: Duration,
    frame_tracker: Http2FrameTracker,
    /// When the oldest frame that still awaits a response was written.
    waiting_since: Option<Instant>,
    /// Fires when the response timeout expires. Meaningless while `waiting_since` is `None`.
    timer: Pin<Box<Sleep>>,
    /// The running probe that checks whether the coordinator is unresponsive.
    probe: Option<FailoverProbe>,
    /// Whether the socket's send buffer is full.
    is_send_buffer_full: bool,
}

impl fmt::Debug for FailoverConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FailoverConnection")
            .field("address_index", &self.address_index)
            .finish_non_exhaustive()
    }
}

impl FailoverConnection {
    pub(super) fn new(connection: DialledConnection, dialer: Arc<Dialer>) -> Self {
        let DialledConnection { stream, address_index } = connection;
        let timer = Box::pin(sleep(RESPONSE_TIMEOUT));
        Self {
            stream,
            cork: Cork::default(),
            dialer,
            address_index,
            response_timeout: RESPONSE_TIMEOUT,
            frame_tracker: Http2FrameTracker::new(),
            waiting_since: None,
            timer,
            probe: None,
            is_send_buffer_full: false,
        }
    }

    fn start_response_timer(&mut self, cx: &mut Context<'_>) {
        if self.waiting_since.is_none() && self.dialer.has_multiple_addresses() {
            let now = Instant::now();
            self.waiting_since = Some(now);
            self.timer.as_mut().reset(now + self.response_timeout);
            // Poll the timer to register the waker, because the writer may not read until it is
            // woken.
            let _ = self.timer.as_mut().poll(cx);
        }
    }

    /// Records the result of writing `pieces`.
    ///
    /// A probe costs two coordinators a handshake each. The timer therefore starts only for a frame
    /// that expects a response, or for a full send buffer, which no ping can get through.
    fn track_write<'a>(
        &mut self,
        pieces: impl IntoIterator<Item = &'a [u8]>,
        written: &Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) {
        let mut remaining = if let Poll::Ready(Ok(count)) = written { *count } else { 0 };
        let mut expects_response = written.is_pending();
        for piece in pieces {
            let accepted = &piece[..remaining.min(piece.len())];
            remaining -= accepted.len();
            expects_response |= self.frame_tracker.completes_request_frame(accepted);
        }

        // The send buffer has drained, so the peer is reading a long message over a slow link and
        // could not have responded yet. Restart the timer.
        if std::mem::replace(&mut self.is_send_buffer_full, written.is_pending())
            && written.is_ready()
        {
            expects_response |= self.waiting_since.take().is_some();
            self.probe = None;
        }

        if expects_response {
            self.start_response_timer(cx);
        }
    }

    fn record_response(&mut self) {
        if self.waiting_since.take().is_some_and(|since| since.elapsed() < RESPONSE_TIMEOUT) {
            self.response_timeout = (self.response_timeout / 2).max(RESPONSE_TIMEOUT);
        }
        self.probe = None;
    }

    /// Returns whether the coordinator is unresponsive. Call this when there is nothing to read.
    fn poll_unresponsive(&mut self, cx: &mut Context<'_>) -> bool {
        if self.probe.is_none() {
            if self.waiting_since.is_none() || self.timer.as_mut().poll(cx).is_pending() {
                return false;
            }
            let dialer = self.dialer.clone();
            let address_index = self.address_index;
            self.probe = Some(Box::pin(async move { dialer.is_unresponsive(address_index).await }));
        }

        let Some(probe) = &mut self.probe else { return false };
        match probe.as_mut().poll(cx) {
            Poll::Pending => false,
            Poll::Ready(true) => true,
            Poll::Ready(false) => {
                // The coordinator is only slow. The next ping or request restarts the timer.
                self.probe = None;
                self.waiting_since = None;
                self.response_timeout = (self.response_timeout * 2).min(RESPONSE_TIMEOUT_MAX);
                false
            }
        }
    }
}

impl AsyncRead for FailoverConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Ready(read) => {
                self.record_response();
                Poll::Ready(read)
            }
            Poll::Pending if self.poll_unresponsive(cx) => {
                let message = "the coordinator stopped responding, and another one is reachable";
                Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncWrite for FailoverConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let now = std::time::Instant::now();
        ready!(self.cork.poll_write_allowed(cx, bytes.len(), now));
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.track_write([bytes], &written, cx);
        self.cork.record_write(written, now)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        let now = std::time::Instant::now();
        ready!(self.cork.poll_write_allowed(cx, bytes, now));
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.track_write(slices.iter().map(|slice| &**slice), &written, cx);
        self.cork.record_write(written, now)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::{Mutex, RwLock};
    use std::time::SystemTime;

    use runyard_proto::USER_SERVER_NAME;
    use runyard_testkit::{scaled_timeout, within};
    use rustls::ClientConfig;
    use rustls::pki_types::ServerName;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::super::address::DialAddress;
    use super::super::frame_tracker::written::{PREFACE, ping, report};
    use super::super::verify::{ClusterCertVerifier, TrustAnchor};
    use super::*;
    use crate::ca::Ca;
    use crate::{Audience, TlsListener, crypto_provider, listen};

    /// A timeout that no expected event reaches, even on a slow machine.
    const LONG: Duration = Duration::from_secs(60);

    fn preface_and_ping() -> Vec<u8> {
        [PREFACE.to_vec(), ping()].concat()
    }

    async fn coordinator(ca: &Ca) -> (TlsListener, DialAddress) {
        let identity = ca.issue_server(&["localhost".into()], SystemTime::now()).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = listen(any, Audience::UsersAndAgents, &identity).await.expect("a port");
        let address = DialAddress::parse(&listener.local_addr().to_string()).expect("an address");
        (listener, address)
    }

    /// Returns a listener that accepts connections but never responds, as the kernel does for a
    /// stopped process.
    async fn stopped() -> (TcpListener, DialAddress) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        (listener, DialAddress::parse(&address).expect("an address"))
    }

    fn dialer(ca: &Ca, addresses: Vec<DialAddress>, limit: Duration) -> Arc<Dialer> {
        let trust = TrustAnchor::Ca(ca.certificate().clone());
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring has it")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ClusterCertVerifier::new(trust, false)))
            .with_no_client_auth();
        Arc::new(Dialer {
            addresses: Arc::new(RwLock::new(addresses)),
            server_names: vec![ServerName::try_from(USER_SERVER_NAME).expect("a name")],
            config: Arc::new(config),
            uses_proxies: false,
            connect_timeout: scaled_timeout(limit),
            preferred_index: AtomicUsize::new(0),
            spare_connection: Mutex::default(),
        })
    }

    #[tokio::test]
    async fn f12_client_fails_over_from_silent_to_responsive_coordinator() {
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let ((mut first, address), (mut second, other)) =
            (coordinator(&ca).await, coordinator(&ca).await);
        let dialer = dialer(&ca, vec![address, other], LONG * 10);
        let (dialled, conn) = tokio::join!(dialer.dial(), first.accept());
        let (dialled, _conn) = (dialled.expect("connected"), conn.expect("accepted"));
        assert_eq!(dialled.address_index, 0);
        let mut line = FailoverConnection::new(dialled, dialer.clone());
        // Simulate a stopped coordinator: the connection stays open, and new connections get no
        // response.
        let (_stopped, address) = stopped().await;
        dialer.addresses.write().expect("no panic")[0] = address;
        line.write_all(&preface_and_ping()).await.expect("the kernel takes it");
        let error = within("the failover", LONG, line.read_u8()).await.expect_err("cut");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
        let next = within("a connection", LONG, dialer.dial()).await.expect("connected");
        assert_eq!(next.address_index, 1);
        second.accept().await.expect("it was the other one that answered");
    }

    #[tokio::test]
    async fn spare_connection_age_counts_from_its_own_handshake() {
        const SLOW: Duration = Duration::from_millis(100);
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let ((_stopped, silent), (front, slow)) = (stopped().await, stopped().await);
        let (behind, _) = coordinator(&ca).await;
        let dialer = dialer(&ca, vec![silent, slow], LONG);
        let slowly = async {
            let (mut caller, _) = front.accept().await.expect("it dials");
            // Real time is the input: a slow handshake.
            sleep(SLOW).await;
            let mut behind = TcpStream::connect(behind.local_addr()).await.expect("it listens");
            tokio::io::copy_bidirectional(&mut caller, &mut behind).await
        };
        tokio::select! {
            is_unresponsive = dialer.is_unresponsive(0) => assert!(is_unresponsive),
            ended = slowly => panic!("it is not kept: {ended:?}"),
        }
        let (made, _) =
            dialer.spare_connection.lock().expect("no panic").take().expect("it is kept");
        assert!(made.elapsed() >= SLOW, "the silent one was given a multiple of that");
    }

    #[tokio::test]
    async fn client_does_not_fail_over_from_slow_but_live_coordinator() {
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let (mut first, address) = coordinator(&ca).await;
        let (_stopped, other) = stopped().await;
        let dialer = dialer(&ca, vec![address, other], LONG * 10);
        let (dialled, conn) = tokio::join!(dialer.dial(), first.accept());
        let mut conn = conn.expect("accepted");
        let mut line = FailoverConnection::new(dialled.expect("connected"), dialer.clone());
        line.write_all(&preface_and_ping()).await.expect("written");
        let answer = async {
            conn.read_exact(&mut preface_and_ping()).await.expect("read");
            // The client has probed this coordinator with a new connection, which it accepted.
            first.accept().await.expect("accepted");
            conn.write_all(b"?").await.expect("written");
            conn.flush().await.expect("sent");
        };
        let (heard, ()) =
            within("the answer", LONG, async { tokio::join!(line.read_u8(), answer) }).await;
        assert_eq!(heard.expect("the line stands"), b'?');
    }

    #[tokio::test]
    async fn silence_after_frames_needing_no_response_does_not_trigger_failover() {
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let ((mut first, address), (_stopped, other)) = (coordinator(&ca).await, stopped().await);
        let dialer = dialer(&ca, vec![address, other], LONG);
        let (dialled, _conn) = tokio::join!(dialer.dial(), first.accept());
        let mut line = FailoverConnection::new(dialled.expect("connected"), dialer);
        let report = report();
        let pieces = [io::IoSlice::new(PREFACE), io::IoSlice::new(&report)];
        let written = line.write_vectored(&pieces).await.expect("written");
        assert_eq!(written, PREFACE.len() + report.len());
        assert_eq!(line.waiting_since, None);
        line.write_all(&ping()).await.expect("written");
        assert!(line.waiting_since.is_some());
    }

    #[tokio::test]
    async fn client_keeps_its_connection_when_no_coordinator_responds() {
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let ((_one, first), (_two, second)) = (stopped().await, stopped().await);
        let dialer = dialer(&ca, vec![first, second], Duration::from_millis(200));
        assert!(!dialer.is_unresponsive(0).await);
        assert!(dialer.spare_connection.lock().expect("no panic").is_none());
    }
}
