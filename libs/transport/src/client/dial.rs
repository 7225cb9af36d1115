//! Opens a TLS connection to whichever of several coordinator addresses responds first.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, Error as TlsError, InvalidMessage};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::address::DialAddress;
use super::proxy::Proxy;
use super::verify::PinMismatch;

/// The reason that a coordinator could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No address was given.
    #[error("no coordinator address was given")]
    NoAddress,
    /// An address is malformed.
    #[error("invalid address `{address}`: {reason}")]
    Address { address: String, reason: &'static str },
    /// Name resolution or the TCP connection failed.
    #[error("cannot connect to {address}")]
    Connect {
        address: String,
        #[source]
        source: io::Error,
    },
    /// Name resolution, TCP connection and TLS handshake together exceeded the timeout.
    #[error("connection to {address} timed out after {} s", limit.as_secs_f64())]
    Timeout { address: String, limit: Duration },
    /// The server responded with something other than TLS.
    #[error("{address} does not use TLS, so it is not a coordinator")]
    NotTls { address: String },
    /// The server's CA does not match the pin. Nothing was sent.
    #[error(
        "{address} belongs to a different cluster: its CA pin is {presented}, expected {expected}; nothing \
         was sent to it. Check the address and where the token came from"
    )]
    WrongCluster { address: String, expected: String, presented: String },
    /// The server's certificate is expired or not yet valid by the local clock. Nothing was sent.
    #[error(
        "{address} presented a certificate that is valid {validity}, but the local time is {now}; nothing was \
         sent to it"
    )]
    Clock { address: String, validity: String, now: String },
    /// The server's certificate was rejected for another reason. Nothing was sent.
    #[error("{address} presented an untrusted certificate; nothing was sent to it")]
    Certificate {
        address: String,
        #[source]
        source: TlsError,
    },
    /// The TLS handshake failed.
    #[error("TLS handshake with {address} failed")]
    Tls {
        address: String,
        #[source]
        source: io::Error,
    },
    /// The client's own certificate or key cannot be used.
    #[error("the client certificate or key cannot be used for TLS")]
    Identity(#[source] TlsError),
    /// TLS succeeded, but the HTTP/2 connection failed.
    #[error("HTTP/2 connection to the coordinator failed")]
    Http(#[source] tonic::transport::Error),
    /// The dial task ended without a result, because of shutdown or a panic.
    #[error("the connection attempt was aborted")]
    Aborted,
    /// All addresses failed.
    #[error("cannot reach any coordinator: {}", join_errors(errors))]
    AllFailed { errors: Vec<DialError> },
}

fn join_errors(errors: &[DialError]) -> String {
    let describe = |error: &DialError| match std::error::Error::source(error) {
        Some(cause) => format!("{error} ({cause})"),
        None => error.to_string(),
    };
    errors.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Limit on learned addresses: enough for any cluster, with several names per coordinator.
const ADDRESSES_MAX: usize = 64;
/// Delay before also dialing the next address (RFC 8305 recommends 100 ms to 2 s). Up to 50% jitter
/// is added, so that clients that lost the same coordinator do not reconnect at once.
const STAGGER_DELAY: Duration = Duration::from_millis(150);
/// Delay before trying the next TLS server name, although an attempt with the previous one may
/// still succeed. It is long because a distant, slow coordinator is better than a nearby one that
/// is partitioned from the others.
const NEXT_NAME_DELAY: Duration = Duration::from_millis(1_500);
/// Minimum extra time that the current coordinator gets to respond to a probe once another has
/// responded.
const PROBE_GRACE_MIN: Duration = Duration::from_millis(100);
/// The grace period is at least this multiple of the time that the other coordinator took.
const PROBE_GRACE_FACTOR: u32 = 4;
/// How long a spare connection stays usable. Coordinators close connections that send nothing for
/// five seconds.
const SPARE_CONNECTION_TTL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Dialer {
    /// The coordinator addresses, never empty. New ones are appended as they are discovered, so
    /// indexes stay stable.
    pub(super) addresses: Arc<RwLock<Vec<DialAddress>>>,
    /// The TLS server names to request, never empty. The first is tried on all addresses, then the
    /// next. If there is only one host to choose from, only the last name is used. A coordinator
    /// without a leader may refuse a user's first name, so that another one wins.
    pub(super) server_names: Vec<ServerName<'static>>,
    pub(super) config: Arc<ClientConfig>,
    /// Whether to use HTTP proxies. Coordinators connect to each other directly.
    pub(super) uses_proxies: bool,
    /// Total connect timeout for one address.
    pub(super) connect_timeout: Duration,
    /// Index of the address that last responded, which is tried first.
    pub(super) preferred_index: AtomicUsize,
    /// The connection opened by a successful failover probe, kept for the next dial.
    pub(super) spare_connection: Mutex<Option<(Instant, DialledConnection)>>,
}

/// A connection and the index of its address.
#[derive(Debug)]
pub(super) struct DialledConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) address_index: usize,
}

impl Dialer {
    pub(super) fn addresses(&self) -> Vec<DialAddress> {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether there is more than one address.
    pub(super) fn has_multiple_addresses(&self) -> bool {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).len() > 1
    }

    /// Adds the addresses that are not yet known.
    pub(super) fn add_addresses(&self, discovered: impl Iterator<Item = DialAddress>) {
        let mut addresses = self.addresses.write().unwrap_or_else(PoisonError::into_inner);
        for address in discovered {
            if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }

    /// Connects to the address that last responded, or to another if that one fails or is slow.
    pub(super) async fn dial(&self) -> Result<DialledConnection, DialError> {
        let spare = self.spare_connection.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((_, spare)) =
            spare.filter(|(opened_at, _)| opened_at.elapsed() < SPARE_CONNECTION_TTL)
        {
            return Ok(spare);
        }

        let preferred = self.preferred_index.load(Ordering::Relaxed);
        let mut order = vec![preferred];
        order.extend(self.other_indexes(preferred));
        let winner = self.race(&order).await?;
        self.preferred_index.store(winner.address_index, Ordering::Relaxed);
        Ok(winner)
    }

    /// Returns all address indexes except `excluded`, shuffled so that clients spread out after
    /// losing a coordinator.
    fn other_indexes(&self, excluded: usize) -> Vec<usize> {
        let mut other_indexes: Vec<usize> = (0..self.addresses().len())
            .filter(|address_index| *address_index != excluded)
            .collect();
        other_indexes.sort_by_cached_key(|_| rand::random::<u32>());
        other_indexes
    }

    /// Returns the TLS server names to try. A single DNS name counts as a choice of hosts, because
    /// it may resolve to several.
    fn server_names_to_try(&self) -> &[ServerName<'static>] {
        let has_choice =
            self.has_multiple_addresses() || self.addresses().iter().any(DialAddress::is_dns_name);
        if has_choice {
            &self.server_names
        } else {
            &self.server_names[self.server_names.len() - 1..]
        }
    }

    /// Dials the addresses in `order`, starting the next when one fails or after a delay. The first
    /// to succeed wins, and the other attempts are dropped.
    async fn race(&self, order: &[usize]) -> Result<DialledConnection, DialError> {
        let addresses = &self.addresses();
        let attempts = self
            .server_names_to_try()
            .iter()
            .flat_map(|name| order.iter().map(move |address_index| (name, address_index)));
        let attempts: Vec<_> = attempts.collect();

        let mut waiting = attempts.iter().enumerate().peekable();
        let mut in_flight = FuturesUnordered::new();
        let mut errors = Vec::new();
        let mut should_start_next = true;
        loop {
            if should_start_next
                && let Some((attempt_index, (name, address_index))) = waiting.next()
            {
                in_flight.push(async move {
                    (
                        attempt_index,
                        **address_index,
                        self.dial_one(&addresses[**address_index], name).await,
                    )
                });
            }

            let has_next = waiting.len() > 0;
            let is_next_name =
                waiting.peek().is_some_and(|(attempt_index, _)| attempt_index % order.len() == 0);
            let pause = if is_next_name { NEXT_NAME_DELAY } else { dial_stagger_delay() };
            tokio::select! {
                // Cancel-safe: attempts stay in the set.
                finished = in_flight.next() => match finished {
                    Some((_, address_index, Ok(stream))) => {
                        return Ok(DialledConnection { stream, address_index });
                    }
                    Some((attempt_index, _, Err(error))) => {
                        errors.push((attempt_index, error));
                        should_start_next = !is_next_name || in_flight.is_empty();
                    }
                    None => break,
                },
                () = sleep(pause), if has_next => should_start_next = true,
            }
        }

        // Keep only the last error of each address.
        errors.retain(|(attempt_index, _)| attempt_index + order.len() >= attempts.len());
        errors.sort_by_key(|(attempt_index, _)| *attempt_index);
        let mut errors: Vec<DialError> = errors.into_iter().map(|(_, error)| error).collect();
        match errors.pop() {
            None => Err(DialError::NoAddress),
            Some(only) if errors.is_empty() => Err(only),
            Some(last) => {
                errors.push(last);
                Err(DialError::AllFailed { errors })
            }
        }
    }

    /// Returns whether the coordinator at `address_index` is unresponsive while another responds.
    ///
    /// Both are dialed at the same time, so that a slow local host or network is not mistaken for a
    /// coordinator failure. The connection to the other coordinator is kept for the next dial.
    pub(super) async fn is_unresponsive(&self, address_index: usize) -> bool {
        let addresses = self.addresses();
        let other_indexes = self.other_indexes(address_index);
        let Some(address) = addresses.get(address_index) else { return false };
        if other_indexes.is_empty() {
            return false;
        }

        let started_at = Instant::now();
        let mut current_dial =
            std::pin::pin!(self.dial_one(address, &self.server_names_to_try()[0]));
        let mut fallback_dial = std::pin::pin!(self.race(&other_indexes));
        let mut has_failed = false;
        let winner = loop {
            tokio::select! {
                // Cancel-safe: both futures resume in the next iteration, until one has responded.
                dial_result = &mut current_dial, if !has_failed => match dial_result {
                    // A busy coordinator may reject a new connection, which also shows that it is
                    // alive.
                    Err(DialError::Connect { .. } | DialError::Timeout { .. }) => has_failed = true,
                    Ok(_) | Err(_) => return false,
                },
                dial_result = &mut fallback_dial => match dial_result {
                    Ok(winner) => break winner,
                    Err(_) => return false,
                },
            }
        };

        // The other coordinator's timeout for a silent connection starts now.
        let connected_at = Instant::now();
        let grace = PROBE_GRACE_MIN.max(started_at.elapsed() * PROBE_GRACE_FACTOR);
        if !has_failed && matches!(timeout(grace, current_dial).await, Ok(Ok(_))) {
            return false;
        }

        // Read the addresses again, because the winner may have been discovered in the meantime.
        let fallback_address = self.addresses().get(winner.address_index).map(ToString::to_string);
        tracing::info!(silent = %address, answers = fallback_address, "failing over to another coordinator");
        self.preferred_index.store(winner.address_index, Ordering::Relaxed);
        let mut spare = self.spare_connection.lock().unwrap_or_else(PoisonError::into_inner);
        *spare = Some((connected_at, winner));
        true
    }

    async fn dial_one(
        &self,
        address: &DialAddress,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let attempt = async {
            // The proxy resolves the name, which may not be resolvable locally.
            if let Some(proxy) = Proxy::for_address(address)
                && self.uses_proxies
            {
                let tcp = proxy.connect().await;
                let tcp = tcp.map_err(|source| connect_failed_error(address, source))?;
                return self.perform_tls_handshake(address, tcp, name).await;
            }

            let hosts = lookup_host(address.host_and_port()).await;
            let hosts = hosts.map_err(|source| connect_failed_error(address, source))?;
            self.dial_first(address, hosts.collect(), name).await
        };

        match timeout(self.connect_timeout, attempt).await {
            Ok(result) => result,
            Err(_) => Err(DialError::Timeout {
                address: address.to_string(),
                limit: self.connect_timeout,
            }),
        }
    }

    /// Connects to the first of a name's resolved `hosts` that responds. The next is dialed when
    /// one fails or after a delay.
    async fn dial_first(
        &self,
        address: &DialAddress,
        hosts: Vec<SocketAddr>,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let mut waiting = hosts.into_iter();
        let mut in_flight = FuturesUnordered::new();
        let mut best_error = None;
        loop {
            if let Some(host) = waiting.next() {
                in_flight.push(self.dial_host(address, host, name));
            }
            tokio::select! {
                // Cancel-safe: attempts stay in the set.
                finished = in_flight.next() => match finished {
                    Some(Ok(stream)) => return Ok(stream),
                    // An error from a host that responded is more informative than a connection
                    // failure.
                    Some(Err(error)) if best_error.is_none() || !matches!(error, DialError::Connect { .. }) => {
                        best_error = Some(error);
                    }
                    Some(Err(_)) => {}
                    None => break,
                },
                () = sleep(dial_stagger_delay()), if waiting.len() > 0 => {}
            }
        }

        let no_addresses =
            || io::Error::new(io::ErrorKind::NotFound, "the host name resolved to no addresses");
        Err(best_error.unwrap_or_else(|| connect_failed_error(address, no_addresses())))
    }

    async fn dial_host(
        &self,
        address: &DialAddress,
        host: SocketAddr,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let tcp = TcpStream::connect(host).await;
        self.perform_tls_handshake(
            address,
            tcp.map_err(|source| connect_failed_error(address, source))?,
            name,
        )
        .await
    }

    async fn perform_tls_handshake(
        &self,
        address: &DialAddress,
        tcp: TcpStream,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        crate::socket::set_options(&tcp).map_err(|source| connect_failed_error(address, source))?;
        let connected = TlsConnector::from(self.config.clone()).connect(name.clone(), tcp).await;
        connected.map_err(|error| classify_handshake_error(address, error))
    }
}

/// Returns the delay, with jitter, before the next address is dialed as well.
fn dial_stagger_delay() -> Duration {
    STAGGER_DELAY.mul_f64(1.0 + rand::random::<f64>() / 2.0)
}

fn connect_failed_error(address: &DialAddress, source: io::Error) -> DialError {
    DialError::Connect { address: address.to_string(), source }
}

/// Classifies a handshake error by what the user has to do about it.
fn classify_handshake_error(address: &DialAddress, error: io::Error) -> DialError {
    let address = address.to_string();
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>());
    match tls {
        Some(TlsError::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        )) => DialError::NotTls { address },
        Some(TlsError::InvalidCertificate(reason)) => untrusted_certificate_error(address, reason),
        _ => DialError::Tls { address, source: error },
    }
}

fn untrusted_certificate_error(address: String, reason: &CertificateError) -> DialError {
    match reason {
        CertificateError::NotValidYetContext { time, not_before } => {
            let validity = format!("from {}", format_time(*not_before));
            return DialError::Clock { address, validity, now: format_time(*time) };
        }
        CertificateError::ExpiredContext { time, not_after } => {
            let validity = format!("until {}", format_time(*not_after));
            return DialError::Clock { address, validity, now: format_time(*time) };
        }
        CertificateError::Other(other) => {
            if let Some(PinMismatch { expected, presented }) = other.0.downcast_ref() {
                return DialError::WrongCluster {
                    address,
                    expected: expected.to_string(),
                    presented: presented.clone(),
                };
            }
        }
        _ => {}
    }

    DialError::Certificate { address, source: TlsError::InvalidCertificate(reason.clone()) }
}

/// Formats a time like `2026-12-24T15:00:00Z`.
fn format_time(time: UnixTime) -> String {
    // RFC 3339 cannot represent times after the year 9999.
    let time = Duration::from_secs(time.as_secs().min(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + time).to_string()
}
