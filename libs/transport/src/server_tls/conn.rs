//! An accepted TLS connection and its client's identity.

use std::fmt;
use std::future::Future as _;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use runyard_types::{Digest, NodeName};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use super::fair_limiter::FairPermit;
use super::verify::certificate_validity_period;
use crate::CertRole;
use crate::cork::Cork;
use crate::limits::{FIRST_BYTES, FIRST_BYTES_TIMEOUT};

/// The client's identity according to TLS. `fingerprint` is the BLAKE3 digest of the key's
/// `SubjectPublicKeyInfo`. The replicated state decides whether that key is known and not revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientIdentity {
    /// A client without a certificate: a user (whose requests carry a token), a browser or a
    /// joining agent.
    Anonymous,
    /// The agent of a node.
    Agent { node: NodeName, fingerprint: Digest },
    /// An agent whose certificate is expired or not yet valid. It may only call `Renew`.
    ExpiredAgent { node: NodeName, fingerprint: Digest },
    /// A coordinator of the cluster.
    Peer { id: u64, fingerprint: Digest },
}

/// Information about a request's connection, available in the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectInfo {
    pub peer_addr: SocketAddr,
    /// The client's identity at the time of the handshake.
    pub identity: ClientIdentity,
    /// Expiry time of the client certificate, in milliseconds since the Unix epoch.
    pub not_after_ms: Option<u64>,
}

impl ConnectInfo {
    /// Returns the connection of `request`, or `None` if it did not come through a `TlsListener`.
    pub fn from_request<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get()
    }

    /// Returns whether the client certificate has expired at `now_ms`, in milliseconds since the
    /// Unix epoch. A connection may outlive its certificate.
    pub fn is_certificate_expired(&self, now_ms: u64) -> bool {
        self.not_after_ms.is_some_and(|end| now_ms > end)
    }
}

/// A TLS connection that has completed its handshake.
pub struct TlsConn {
    stream: Box<TlsStream<TcpStream>>,
    /// Coalesces small writes.
    cork: Cork,
    info: ConnectInfo,
    /// Set until the client has sent enough bytes to start a request.
    first_bytes: Option<FirstBytesDeadline>,
    /// Counts a connection without a client certificate against the limit on such connections.
    permit: Option<FairPermit>,
    /// Aborts the connection when it completes, if set.
    abort_signal: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// The number of initial bytes still expected, and their deadline.
struct FirstBytesDeadline {
    missing_bytes: usize,
    timer: Pin<Box<Sleep>>,
}

impl fmt::Debug for TlsConn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsConn").field("info", &self.info).finish_non_exhaustive()
    }
}

impl TlsConn {
    pub(super) fn new(stream: TlsStream<TcpStream>, peer_addr: SocketAddr) -> io::Result<Self> {
        let (_, tls_session) = stream.get_ref();
        let (identity, not_after_ms) = match tls_session.peer_certificates() {
            Some([leaf, ..]) => {
                let identity = identity_of(leaf, UnixTime::now())?;
                (
                    identity,
                    certificate_validity_period(leaf)
                        .map(|(_, end)| end.as_secs().saturating_mul(1_000)),
                )
            }
            _ => (ClientIdentity::Anonymous, None),
        };

        let first_bytes = Some(FirstBytesDeadline {
            missing_bytes: FIRST_BYTES,
            timer: Box::pin(tokio::time::sleep(FIRST_BYTES_TIMEOUT)),
        });
        let info = ConnectInfo { peer_addr, identity, not_after_ms };
        Ok(Self {
            stream: Box::new(stream),
            cork: Cork::default(),
            info,
            first_bytes,
            permit: None,
            abort_signal: None,
        })
    }

    /// Holds `permit` for the lifetime of the connection.
    pub(super) fn hold_permit(&mut self, permit: FairPermit) {
        self.permit = Some(permit);
    }

    /// Aborts the connection when `abort_signal` is cancelled.
    pub(super) fn abort_on_cancel(&mut self, abort_signal: CancellationToken) {
        self.abort_signal = Some(Box::pin(abort_signal.cancelled_owned()));
    }

    /// Returns the client's address and identity.
    pub fn info(&self) -> &ConnectInfo {
        &self.info
    }
}

/// Extracts the client's identity from a certificate that the handshake has verified.
fn identity_of(leaf: &CertificateDer<'_>, now: UnixTime) -> io::Result<ClientIdentity> {
    let invalid = |message: &'static str| io::Error::new(io::ErrorKind::InvalidData, message);
    let role = CertRole::from_certificate(leaf)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let parsed = ParsedCertificate::try_from(leaf)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let fingerprint = Digest::of(&parsed.subject_public_key_info());
    let (not_before, not_after) = certificate_validity_period(leaf)
        .ok_or_else(|| invalid("cannot read the certificate's validity period"))?;

    Ok(match role {
        CertRole::Peer(id) => ClientIdentity::Peer { id, fingerprint },
        CertRole::Agent(node) if now < not_before || now > not_after => {
            ClientIdentity::ExpiredAgent { node, fingerprint }
        }
        CertRole::Agent(node) => ClientIdentity::Agent { node, fingerprint },
    })
}

impl Connected for TlsConn {
    type ConnectInfo = ConnectInfo;
    fn connect_info(&self) -> ConnectInfo {
        self.info.clone()
    }
}

impl AsyncRead for TlsConn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(abort_signal) = &mut self.abort_signal
            && abort_signal.as_mut().poll(cx).is_ready()
        {
            // The future has completed and must not be polled again.
            self.abort_signal = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }

        let filled_before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);

        let Some(first_bytes) = &mut self.first_bytes else { return polled };
        match &polled {
            Poll::Ready(_) => {
                let read = buffer.filled().len().saturating_sub(filled_before);
                first_bytes.missing_bytes = first_bytes.missing_bytes.saturating_sub(read);
                if first_bytes.missing_bytes == 0 {
                    self.first_bytes = None;
                }
                polled
            }
            Poll::Pending if first_bytes.timer.as_mut().poll(cx).is_ready() => {
                let message = "timed out waiting for client data after the TLS handshake";
                Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
            }
            Poll::Pending => polled,
        }
    }
}

impl AsyncWrite for TlsConn {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let now = std::time::Instant::now();
        ready!(self.cork.poll_write_allowed(cx, bytes.len(), now));
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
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
