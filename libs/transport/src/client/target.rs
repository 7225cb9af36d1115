//! Whom to call as whom, and the channels for it.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use runyard_proto::{AGENT_SERVER_NAME, ROAMING_SERVER_NAME, USER_SERVER_NAME};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

use super::address::DialAddress;
use super::client_cert::ClientCertResolver;
use super::connector::connector;
use super::dial::Dialer;
use super::verify::{ClusterCertVerifier, TrustAnchor};
use super::{DialError, PEER_SERVER_NAME};
use crate::{AgentIdentity, CaPin, TlsIdentity, limits, provider};

/// The largest window of HTTP/2 (RFC 9113, 6.9.1).
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;

/// The coordinators of a group and the face that is shown to them.
#[derive(Debug, Clone)]
pub struct ClusterTarget {
    dialer: Arc<Dialer>,
    /// What all clones of this target show.
    shown: Option<Arc<ClientCertResolver>>,
    /// Whom they believe.
    verifier: Arc<ClusterCertVerifier>,
}

impl ClusterTarget {
    /// As a user, or as an agent that has yet to join: no certificate is shown.
    pub fn user(addresses: &[String], trust: TrustAnchor) -> Result<Self, DialError> {
        Self::new(addresses, &[ROAMING_SERVER_NAME, USER_SERVER_NAME], trust, None)
    }

    /// As the agent of `identity`.
    pub fn agent(addresses: &[String], identity: &AgentIdentity) -> Result<Self, DialError> {
        let trust = TrustAnchor::Any(identity.authorities().to_vec());
        let shown = (identity.chain(), identity.key());
        Self::new(addresses, &[AGENT_SERVER_NAME], trust, Some(shown))
    }

    /// As a coordinator, to coordinators, whose certificates must be peers', too.
    pub fn peer(addresses: &[String], identity: &TlsIdentity) -> Result<Self, DialError> {
        let trust = TrustAnchor::Any(identity.client_roots.clone());
        let shown = (identity.chain.clone(), identity.key.clone_key());
        Self::new(addresses, &[PEER_SERVER_NAME], trust, Some(shown))
    }

    fn new(
        addresses: &[String],
        names: &[&'static str],
        trust: TrustAnchor,
        shown: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Self, DialError> {
        let addresses =
            addresses.iter().map(|text| DialAddress::parse(text)).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err(DialError::NoAddress);
        }
        let name = |name: &&'static str| ServerName::try_from(*name).expect("a plain DNS name");
        let names_of_server = names.iter().map(name).collect();
        let verifier = Arc::new(ClusterCertVerifier::new(trust, names == [PEER_SERVER_NAME]));
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(DialError::Identity)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let shown = shown
            .map(|(chain, key)| ClientCertResolver::new(chain, key).map(Arc::new))
            .transpose()
            .map_err(DialError::Identity)?;
        let mut config = match &shown {
            None => builder.with_no_client_auth(),
            Some(shown) => builder.with_client_cert_resolver(shown.clone()),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Each connection checks the server anew; they are few and long-lived.
        config.resumption = Resumption::disabled();
        let dialer = Dialer {
            addresses: Arc::new(RwLock::new(addresses)),
            names: names_of_server,
            config: Arc::new(config),
            uses_proxies: names != [PEER_SERVER_NAME],
            limit: limits::CONNECT_TIMEOUT,
            preferred: AtomicUsize::new(0),
            spare: Mutex::default(),
        };
        Ok(Self { dialer: Arc::new(dialer), shown, verifier })
    }

    /// Where the coordinators are, `host:port`.
    pub fn addresses(&self) -> Vec<String> {
        self.dialer.addresses().iter().map(ToString::to_string).collect()
    }

    /// Dials these too from now on, where the others do not answer; here and in all clones of this target.
    /// Malformed ones are passed over.
    pub fn learn(&self, addresses: &[String]) {
        self.dialer.learn(addresses.iter().filter_map(|text| DialAddress::parse(text).ok()));
    }

    /// The fingerprints of the authorities whose coordinators it believes.
    pub fn trusted(&self) -> Vec<CaPin> {
        self.verifier.trusted()
    }

    /// Believes coordinators of these authorities from now on, here and in all clones of this target.
    pub fn trust(&self, authorities: Vec<CertificateDer<'static>>) {
        self.verifier.replace(TrustAnchor::Any(authorities));
    }

    /// Shows `identity` from now on, and trusts whom it does, here and in all clones of this target: the next connection
    /// has it, open ones keep what they have.
    ///
    /// # Errors
    /// The target shows no certificate, or the identity cannot be used.
    pub fn show(&self, identity: &AgentIdentity) -> Result<(), DialError> {
        let shown = self.shown.as_ref().ok_or_else(|| {
            DialError::Identity(rustls::Error::General("the target shows no certificate".into()))
        })?;
        shown.replace(identity.chain(), identity.key()).map_err(DialError::Identity)?;
        self.trust(identity.authorities().to_vec());
        Ok(())
    }

    /// Gives each address `limit` instead of [`limits::CONNECT_TIMEOUT`].
    #[must_use]
    pub fn connect_timeout(self, limit: Duration) -> Self {
        let old = &self.dialer;
        let dialer = Dialer {
            addresses: old.addresses.clone(),
            names: old.names.clone(),
            config: old.config.clone(),
            uses_proxies: old.uses_proxies,
            limit,
            preferred: AtomicUsize::new(0),
            spare: Mutex::default(),
        };
        Self { dialer: Arc::new(dialer), ..self }
    }

    /// Opens one bare TLS connection (ALPN h2).
    pub async fn dial(&self) -> Result<TlsStream<TcpStream>, DialError> {
        Ok(self.dialer.dial().await?.stream)
    }

    /// Connects now, so that a wrong address or CA is told at once. A connection that dies later, or falls silent
    /// while another address answers, is replaced at the next call.
    pub async fn connect(&self) -> Result<Channel, DialError> {
        let first = self.dialer.dial().await?;
        let connector = connector(self.dialer.clone(), Some(first));
        endpoint().connect_with_connector(connector).await.map_err(DialError::Http)
    }

    /// A channel that connects at its first call; a failure is that call's `Unavailable`.
    pub fn lazy(&self) -> Channel {
        endpoint().connect_with_connector_lazy(connector(self.dialer.clone(), None))
    }

    /// The same for many answers that are read slowly, or not at all: only when so many `unread` ones fill the windows of
    /// their streams do they hold up others on this connection.
    pub fn lazy_for(&self, unread: u32) -> Channel {
        let window = limits::STREAM_WINDOW_BYTES.saturating_mul(unread).min(WINDOW_BYTES_MAX);
        endpoint()
            .initial_connection_window_size(window)
            .connect_with_connector_lazy(connector(self.dialer.clone(), None))
    }

    /// The same for long messages, behind which pings have to wait. Whoever uses it learns by another way that the other end
    /// is gone.
    pub fn lazy_for_long_messages(&self) -> Channel {
        endpoint()
            .keep_alive_timeout(limits::LONG_MESSAGE_TIMEOUT)
            .connect_with_connector_lazy(connector(self.dialer.clone(), None))
    }

    /// The same for long answers that nobody waits for. Little of them is under way at a time, so that a slow link does not
    /// look like a dead one.
    pub fn lazy_patient(&self) -> Channel {
        endpoint()
            .initial_stream_window_size(limits::SLOW_LINK_WINDOW_BYTES)
            .initial_connection_window_size(limits::SLOW_LINK_WINDOW_BYTES)
            .max_frame_size(limits::SLOW_LINK_FRAME_BYTES_MAX)
            .connect_with_connector_lazy(connector(self.dialer.clone(), None))
    }
}

/// Connects as a user to the first of `addresses` that answers.
pub async fn connect_user(addresses: &[String], trust: TrustAnchor) -> Result<Channel, DialError> {
    ClusterTarget::user(addresses, trust)?.connect().await
}

/// Connects as an agent to the first of `addresses` that answers.
pub async fn connect_agent(
    addresses: &[String],
    identity: &AgentIdentity,
) -> Result<Channel, DialError> {
    ClusterTarget::agent(addresses, identity)?.connect().await
}

/// Fetches the group's CA, knowing only its pin. The pin is checked in the handshake, before
/// anything is sent; the returned certificate is the one that has it.
pub async fn fetch_ca(
    addresses: &[String],
    pin: CaPin,
) -> Result<CertificateDer<'static>, DialError> {
    let stream = ClusterTarget::user(addresses, TrustAnchor::Pin(pin))?.dial().await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let ca = pin.find(chain).expect("the handshake found the pin in this very chain");
    Ok(ca.clone().into_owned())
}

/// The URI only gives calls their scheme and authority: whom to dial is the connector's affair.
fn endpoint() -> Endpoint {
    // `http` in the endpoint keeps tonic from laying its own TLS over ours; the origin tells `https`.
    Endpoint::from_static("http://runyard")
        .origin(http::Uri::from_static("https://runyard"))
        .user_agent(concat!("runyard/", env!("CARGO_PKG_VERSION")))
        .expect("a version is a header's value")
        .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .max_frame_size(limits::FRAME_BYTES_MAX)
        .http2_header_table_size(limits::HEADER_TABLE_BYTES)
        .http2_max_header_list_size(limits::HEADER_LIST_BYTES_MAX)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}
