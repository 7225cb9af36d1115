//! One TLS connection to one of several addresses, whichever answers first.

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

/// Why a coordinator could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// There was nothing to dial.
    #[error("no address of a coordinator was given")]
    NoAddress,
    /// An address is malformed.
    #[error("`{address}` is not an address: {reason}")]
    Address { address: String, reason: &'static str },
    /// TCP or name resolution failed.
    #[error("cannot connect to {address}")]
    Connect {
        address: String,
        #[source]
        source: io::Error,
    },
    /// Name resolution, TCP and TLS together took too long.
    #[error("{address} did not answer within {} s", limit.as_secs_f64())]
    Timeout { address: String, limit: Duration },
    /// Something else than TLS answered.
    #[error("{address} does not speak TLS, so it is not a coordinator")]
    NotTls { address: String },
    /// The server's CA is not the one that was pinned. Nothing was sent.
    #[error(
        "{address} belongs to another group: its CA has the pin {presented}, expected {expected}; nothing was sent to it. Check the address, and where the token came from"
    )]
    OtherGroup { address: String, expected: String, presented: String },
    /// The server's certificate is good at another time than now. Nothing was sent.
    #[error(
        "{address} showed a certificate that is good {when}, and the clock here says {now}; nothing was sent to it"
    )]
    Clock { address: String, when: String, now: String },
    /// The server's certificate was refused for another reason. Nothing was sent.
    #[error("{address} showed a certificate that cannot be trusted; nothing was sent to it")]
    Certificate {
        address: String,
        #[source]
        source: TlsError,
    },
    /// TLS failed.
    #[error("no TLS connection with {address}")]
    Tls {
        address: String,
        #[source]
        source: io::Error,
    },
    /// Our own certificate or key cannot be used.
    #[error("the identity cannot be used for TLS")]
    Identity(#[source] TlsError),
    /// TLS stands, HTTP/2 does not.
    #[error("no HTTP/2 connection with the coordinator")]
    Http(#[source] tonic::transport::Error),
    /// The task that dialled is gone: the process is ending, or it has panicked.
    #[error("the attempt to connect was broken off")]
    BrokenOff,
    /// No address answered.
    #[error("no coordinator answered: {}", list(errors))]
    All { errors: Vec<DialError> },
}

fn list(errors: &[DialError]) -> String {
    let one = |error: &DialError| match std::error::Error::source(error) {
        Some(cause) => format!("{error} ({cause})"),
        None => error.to_string(),
    };
    errors.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// More coordinators than any group has, each with a few names.
const ADDRESSES_MAX: usize = 64;
/// After so long without an answer the next address is dialled as well (RFC 8305 recommends 100 ms to 2 s); up to half of it
/// is added, so that those who lost the same coordinator do not come together.
const STAGGER: Duration = Duration::from_millis(150);
/// After so long the next name is asked for, though somebody may yet answer to the one before: far and slow is better than
/// near and cut off from the others.
const NEXT_NAME: Duration = Duration::from_millis(1_500);
/// Once another one has answered, a coordinator that is asked at the same time gets at least so long.
const GRACE: Duration = Duration::from_millis(100);
/// And so many times as long as the other one took.
const GRACE_TIMES: u32 = 4;
/// Coordinators close what says nothing for five seconds.
const SPARE_CONNECTION_TTL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Dialer {
    /// Never empty; it grows as the group tells of more, and none changes its place.
    pub(super) addresses: Arc<RwLock<Vec<DialAddress>>>,
    /// Asked for whatever address is dialled: the first of all addresses, then the next. Never empty. Where there is no
    /// choice between hosts, only the last.
    pub(super) names: Vec<ServerName<'static>>,
    pub(super) config: Arc<ClientConfig>,
    /// Coordinators reach each other without.
    pub(super) uses_proxies: bool,
    /// For one address, in all.
    pub(super) limit: Duration,
    /// The address that answered last, tried first.
    pub(super) preferred: AtomicUsize,
    /// What showed that another coordinator is silent: the next connection.
    pub(super) spare: Mutex<Option<(Instant, DialledConnection)>>,
}

/// A connection, and the place of its address.
#[derive(Debug)]
pub(super) struct DialledConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) at: usize,
}

impl Dialer {
    pub(super) fn addresses(&self) -> Vec<DialAddress> {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether there is a choice.
    pub(super) fn has_several(&self) -> bool {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).len() > 1
    }

    /// Adds what is not there yet.
    pub(super) fn learn(&self, more: impl Iterator<Item = DialAddress>) {
        let mut addresses = self.addresses.write().unwrap_or_else(PoisonError::into_inner);
        for address in more {
            if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }

    /// Connects to the address that answered last, or to another one if that fails or takes its time.
    pub(super) async fn dial(&self) -> Result<DialledConnection, DialError> {
        let spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((_, spare)) = spare.filter(|(since, _)| since.elapsed() < SPARE_CONNECTION_TTL)
        {
            return Ok(spare);
        }
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut turns = vec![preferred];
        turns.extend(self.others(preferred));
        let won = self.race(&turns).await?;
        self.preferred.store(won.at, Ordering::Relaxed);
        Ok(won)
    }

    /// All addresses but one, in any order: whoever loses a coordinator goes elsewhere than the next one does.
    fn others(&self, but: usize) -> Vec<usize> {
        let mut others: Vec<usize> = (0..self.addresses().len()).filter(|at| *at != but).collect();
        others.sort_by_cached_key(|_| rand::random::<u32>());
        others
    }

    /// What may be asked for at an address. One that is a name may stand for several hosts.
    fn names(&self) -> &[ServerName<'static>] {
        let has_choice = self.has_several() || self.addresses().iter().any(DialAddress::is_name);
        if has_choice { &self.names } else { &self.names[self.names.len() - 1..] }
    }

    /// Dials addresses in their turn: the next when one fails, or when none has answered for a while. The first that
    /// answers wins; the other attempts are dropped.
    async fn race(&self, order: &[usize]) -> Result<DialledConnection, DialError> {
        let addresses = &self.addresses();
        let turns = self.names().iter().flat_map(|name| order.iter().map(move |at| (name, at)));
        let turns: Vec<_> = turns.collect();
        let mut waiting = turns.iter().enumerate().peekable();
        let mut racing = FuturesUnordered::new();
        let mut errors = Vec::new();
        let mut is_time = true;
        loop {
            if is_time && let Some((turn, (name, at))) = waiting.next() {
                racing
                    .push(async move { (turn, **at, self.dial_one(&addresses[**at], name).await) });
            }
            let has_next = waiting.len() > 0;
            let is_next_name = waiting.peek().is_some_and(|(turn, _)| turn % order.len() == 0);
            let pause = match is_next_name {
                true => NEXT_NAME,
                false => stagger(),
            };
            tokio::select! {
                // Cancel-safe: attempts stay in the set.
                ended = racing.next() => match ended {
                    Some((_, at, Ok(stream))) => return Ok(DialledConnection { stream, at }),
                    Some((turn, _, Err(error))) => {
                        errors.push((turn, error));
                        is_time = !is_next_name || racing.is_empty();
                    }
                    None => break,
                },
                () = sleep(pause), if has_next => is_time = true,
            }
        }
        // Of each address, what it said last.
        errors.retain(|(turn, _)| turn + order.len() >= turns.len());
        errors.sort_by_key(|(turn, _)| *turn);
        let mut errors: Vec<DialError> = errors.into_iter().map(|(_, error)| error).collect();
        match errors.pop() {
            None => Err(DialError::NoAddress),
            Some(only) if errors.is_empty() => Err(only),
            Some(last) => {
                errors.push(last);
                Err(DialError::All { errors })
            }
        }
    }

    /// Whether the coordinator at an address is silent while another one answers: both are asked now, so that a
    /// host or a network that is slow is not taken for it. The connection to the other one is kept for whoever
    /// dials next.
    pub(super) async fn is_silent(&self, at: usize) -> bool {
        let (addresses, others) = (self.addresses(), self.others(at));
        let (Some(address), false) = (addresses.get(at), others.is_empty()) else { return false };
        let begun = Instant::now();
        let mut own = std::pin::pin!(self.dial_one(address, &self.names()[0]));
        let mut other = std::pin::pin!(self.race(&others));
        let mut has_failed = false;
        let won = loop {
            tokio::select! {
                // Cancel-safe: both go on in the next round, until one has answered.
                answer = &mut own, if !has_failed => match answer {
                    // One that is busy may turn a newcomer away: that is an answer, too.
                    Err(DialError::Connect { .. } | DialError::Timeout { .. }) => has_failed = true,
                    Ok(_) | Err(_) => return false,
                },
                answer = &mut other => match answer {
                    Ok(won) => break won,
                    Err(_) => return false,
                },
            }
        };
        // The other one's patience with a connection that says nothing runs from here.
        let made = Instant::now();
        let grace = GRACE.max(begun.elapsed() * GRACE_TIMES);
        if !has_failed && matches!(timeout(grace, own).await, Ok(Ok(_))) {
            return false;
        }
        // It may have been learned since.
        let answers = self.addresses().get(won.at).map(ToString::to_string);
        tracing::info!(silent = %address, answers, "going to another coordinator");
        self.preferred.store(won.at, Ordering::Relaxed);
        let mut spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
        *spare = Some((made, won));
        true
    }

    async fn dial_one(
        &self,
        address: &DialAddress,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let attempt = async {
            // It looks up the name itself, which may mean nothing here.
            if let Some(proxy) = Proxy::to(address).filter(|_| self.uses_proxies) {
                let tcp = proxy.connect().await;
                let tcp = tcp.map_err(|source| cannot_connect(address, source))?;
                return self.secure(address, tcp, name).await;
            }
            let hosts = lookup_host(address.host_and_port()).await;
            let hosts = hosts.map_err(|source| cannot_connect(address, source))?;
            self.dial_first(address, hosts.collect(), name).await
        };
        match timeout(self.limit, attempt).await {
            Ok(result) => result,
            Err(_) => Err(DialError::Timeout { address: address.to_string(), limit: self.limit }),
        }
    }

    /// Connects to the first that answers of all that a name stands for: the next is dialled when one fails, or has not
    /// answered for a while.
    async fn dial_first(
        &self,
        address: &DialAddress,
        hosts: Vec<SocketAddr>,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let mut waiting = hosts.into_iter();
        let mut racing = FuturesUnordered::new();
        let mut failed = None;
        loop {
            if let Some(host) = waiting.next() {
                racing.push(self.dial_host(address, host, name));
            }
            tokio::select! {
                // Cancel-safe: attempts stay in the set.
                ended = racing.next() => match ended {
                    Some(Ok(stream)) => return Ok(stream),
                    // Whoever answered tells more than one that is not there.
                    Some(Err(error)) if failed.is_none() || !matches!(error, DialError::Connect { .. }) => {
                        failed = Some(error);
                    }
                    Some(Err(_)) => {}
                    None => break,
                },
                () = sleep(stagger()), if waiting.len() > 0 => {}
            }
        }
        let nothing = || io::Error::new(io::ErrorKind::NotFound, "the name stands for no host");
        Err(failed.unwrap_or_else(|| cannot_connect(address, nothing())))
    }

    async fn dial_host(
        &self,
        address: &DialAddress,
        host: SocketAddr,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let tcp = TcpStream::connect(host).await;
        self.secure(address, tcp.map_err(|source| cannot_connect(address, source))?, name).await
    }

    async fn secure(
        &self,
        address: &DialAddress,
        tcp: TcpStream,
        name: &ServerName<'static>,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        crate::socket::prepare(&tcp).map_err(|source| cannot_connect(address, source))?;
        let connected = TlsConnector::from(self.config.clone()).connect(name.clone(), tcp).await;
        connected.map_err(|error| explain(address, error))
    }
}

/// How long to wait for an answer before the next one is asked as well.
fn stagger() -> Duration {
    STAGGER.mul_f64(1.0 + rand::random::<f64>() / 2.0)
}

fn cannot_connect(address: &DialAddress, source: io::Error) -> DialError {
    DialError::Connect { address: address.to_string(), source }
}

/// Tells apart what a person must do something different about.
fn explain(address: &DialAddress, error: io::Error) -> DialError {
    let address = address.to_string();
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>());
    match tls {
        Some(TlsError::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        )) => DialError::NotTls { address },
        Some(TlsError::InvalidCertificate(reason)) => untrusted(address, reason),
        _ => DialError::Tls { address, source: error },
    }
}

fn untrusted(address: String, reason: &CertificateError) -> DialError {
    match reason {
        CertificateError::NotValidYetContext { time, not_before } => {
            let when = format!("from {} on", words(*not_before));
            return DialError::Clock { address, when, now: words(*time) };
        }
        CertificateError::ExpiredContext { time, not_after } => {
            let when = format!("until {}", words(*not_after));
            return DialError::Clock { address, when, now: words(*time) };
        }
        CertificateError::Other(other) => {
            if let Some(PinMismatch { expected, presented }) = other.0.downcast_ref() {
                let (expected, presented) = (expected.to_string(), presented.clone());
                return DialError::OtherGroup { address, expected, presented };
            }
        }
        _ => {}
    }
    DialError::Certificate { address, source: TlsError::InvalidCertificate(reason.clone()) }
}

/// As `2026-12-24T15:00:00Z`.
fn words(at: UnixTime) -> String {
    // What is later than the year 9999 has no such form.
    let at = Duration::from_secs(at.as_secs().min(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + at).to_string()
}
