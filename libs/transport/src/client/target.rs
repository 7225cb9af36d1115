//! `ClusterTarget`: a cluster's addresses and the client's TLS identity, from which gRPC channels
//! are created.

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
use crate::{AgentIdentity, CaPin, TlsIdentity, crypto_provider, limits};

/// The maximum HTTP/2 flow-control window (RFC 9113, 6.9.1).
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;

/// A cluster's coordinator addresses, with the trusted CAs and the client identity used to connect
/// to them.
#[derive(Debug, Clone)]
pub struct ClusterTarget {
    dialer: Arc<Dialer>,
    /// The client certificate, shared by all clones of this target.
    client_cert: Option<Arc<ClientCertResolver>>,
    /// Verifies server certificates. Shared by all clones of this target.
    verifier: Arc<ClusterCertVerifier>,
}

impl ClusterTarget {
    /// Creates a target without a client certificate, for a user or an agent that has not joined
    /// yet.
    pub fn for_user(addresses: &[String], trust: TrustAnchor) -> Result<Self, DialError> {
        // The roaming name tells a coordinator that the client has others to try.
        let client_cert = None;
        Self::new(addresses, &[ROAMING_SERVER_NAME, USER_SERVER_NAME], trust, client_cert)
    }

    /// Creates a target that authenticates as the agent `identity`.
    pub fn for_agent(addresses: &[String], identity: &AgentIdentity) -> Result<Self, DialError> {
        let trust = TrustAnchor::AnyOf(identity.trusted_cas().to_vec());
        let client_cert = (identity.chain(), identity.key());
        Self::new(addresses, &[AGENT_SERVER_NAME], trust, Some(client_cert))
    }

    /// Creates a target for one coordinator to reach others. They must present peer certificates
    /// too.
    pub fn for_peer(addresses: &[String], identity: &TlsIdentity) -> Result<Self, DialError> {
        let trust = TrustAnchor::AnyOf(identity.client_roots.clone());
        let client_cert = (identity.chain.clone(), identity.key.clone_key());
        Self::new(addresses, &[PEER_SERVER_NAME], trust, Some(client_cert))
    }

    fn new(
        addresses: &[String],
        names: &[&'static str],
        trust: TrustAnchor,
        client_cert: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Self, DialError> {
        let addresses =
            addresses.iter().map(|text| DialAddress::parse(text)).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err(DialError::NoAddress);
        }

        let server_names = names
            .iter()
            .map(|name| ServerName::try_from(*name).expect("a plain DNS name"))
            .collect();
        let is_peer = names == [PEER_SERVER_NAME];
        let verifier = Arc::new(ClusterCertVerifier::new(trust, is_peer));
        let builder = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(DialError::Identity)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());

        let client_cert = client_cert
            .map(|(chain, key)| ClientCertResolver::new(chain, key).map(Arc::new))
            .transpose()
            .map_err(DialError::Identity)?;
        let mut config = match &client_cert {
            None => builder.with_no_client_auth(),
            Some(client_cert) => builder.with_client_cert_resolver(client_cert.clone()),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Verify the server in full on every connection. Connections are few and long-lived.
        config.resumption = Resumption::disabled();

        let dialer = Dialer {
            addresses: Arc::new(RwLock::new(addresses)),
            server_names,
            config: Arc::new(config),
            uses_proxies: !is_peer,
            connect_timeout: limits::CONNECT_TIMEOUT,
            preferred_index: AtomicUsize::new(0),
            spare_connection: Mutex::default(),
        };
        Ok(Self { dialer: Arc::new(dialer), client_cert, verifier })
    }

    /// Returns the coordinator addresses as `host:port`.
    pub fn addresses(&self) -> Vec<String> {
        self.dialer.addresses().iter().map(ToString::to_string).collect()
    }

    /// Adds fallback addresses to this target and all its clones. Malformed ones are ignored.
    pub fn add_addresses(&self, addresses: &[String]) {
        self.dialer
            .add_addresses(addresses.iter().filter_map(|text| DialAddress::parse(text).ok()));
    }

    /// Returns the pins of the trusted CAs.
    pub fn trusted_pins(&self) -> Vec<CaPin> {
        self.verifier.trusted_pins()
    }

    /// Replaces the trusted CAs of this target and all its clones.
    pub fn replace_trusted_cas(&self, authorities: Vec<CertificateDer<'static>>) {
        self.verifier.replace(TrustAnchor::AnyOf(authorities));
    }

    /// Replaces the client certificate and trusted CAs of this target and all its clones with those
    /// of `identity`. Only new connections are affected.
    ///
    /// # Errors
    /// Fails if the target has no client certificate, or the identity cannot be used.
    pub fn replace_identity(&self, identity: &AgentIdentity) -> Result<(), DialError> {
        let client_cert = self.client_cert.as_ref().ok_or_else(|| {
            DialError::Identity(rustls::Error::General(
                "the target has no client certificate".into(),
            ))
        })?;
        client_cert.replace(identity.chain(), identity.key()).map_err(DialError::Identity)?;
        self.replace_trusted_cas(identity.trusted_cas().to_vec());
        Ok(())
    }

    /// Sets the connect timeout per address, instead of [`limits::CONNECT_TIMEOUT`].
    #[must_use]
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        let old = &self.dialer;
        let dialer = Dialer {
            addresses: old.addresses.clone(),
            server_names: old.server_names.clone(),
            config: old.config.clone(),
            uses_proxies: old.uses_proxies,
            connect_timeout,
            preferred_index: AtomicUsize::new(0),
            spare_connection: Mutex::default(),
        };
        Self { dialer: Arc::new(dialer), ..self }
    }

    /// Opens one raw TLS connection (ALPN `h2`).
    pub async fn dial(&self) -> Result<TlsStream<TcpStream>, DialError> {
        Ok(self.dialer.dial().await?.stream)
    }

    /// Connects immediately, so that a wrong address or CA is reported at once. If the connection
    /// later breaks, or becomes unresponsive while another address responds, the next request
    /// reconnects.
    pub async fn connect(&self) -> Result<Channel, DialError> {
        let connection = self.dialer.dial().await?;
        let connector = connector(self.dialer.clone(), Some(connection));
        endpoint().connect_with_connector(connector).await.map_err(DialError::Http)
    }

    /// Returns a channel that connects on its first request. A connection failure fails that
    /// request with `Unavailable`.
    pub fn lazy_channel(&self) -> Channel {
        endpoint().connect_with_connector_lazy(connector(
            self.dialer.clone(),
            /* initial_connection */ None,
        ))
    }

    /// Returns a lazy channel for many responses that are read slowly or not at all. Other streams
    /// on the connection stall only when `unread_streams` streams have filled their windows.
    pub fn lazy_for_slow_readers(&self, unread_streams: u32) -> Channel {
        let window =
            limits::STREAM_WINDOW_BYTES.saturating_mul(unread_streams).min(WINDOW_BYTES_MAX);
        endpoint().initial_connection_window_size(window).connect_with_connector_lazy(connector(
            self.dialer.clone(),
            /* initial_connection */ None,
        ))
    }

    /// Returns a lazy channel for large messages, with a longer keepalive timeout because pings
    /// queue behind them. The caller must detect a dead peer by other means.
    pub fn lazy_for_long_messages(&self) -> Channel {
        endpoint().keep_alive_timeout(limits::LONG_MESSAGE_TIMEOUT).connect_with_connector_lazy(
            connector(self.dialer.clone(), /* initial_connection */ None),
        )
    }

    /// Returns a lazy channel for large responses that are not urgent. Its small flow-control
    /// windows keep a slow link from looking dead.
    pub fn lazy_for_bulk_transfers(&self) -> Channel {
        endpoint()
            .initial_stream_window_size(limits::SLOW_LINK_WINDOW_BYTES)
            .initial_connection_window_size(limits::SLOW_LINK_WINDOW_BYTES)
            .max_frame_size(limits::SLOW_LINK_FRAME_BYTES_MAX)
            .connect_with_connector_lazy(connector(
                self.dialer.clone(),
                /* initial_connection */ None,
            ))
    }
}

/// Connects as a user to the first of `addresses` that responds.
pub async fn connect_user(addresses: &[String], trust: TrustAnchor) -> Result<Channel, DialError> {
    ClusterTarget::for_user(addresses, trust)?.connect().await
}

/// Connects as an agent to the first of `addresses` that responds.
pub async fn connect_agent(
    addresses: &[String],
    identity: &AgentIdentity,
) -> Result<Channel, DialError> {
    ClusterTarget::for_agent(addresses, identity)?.connect().await
}

/// Fetches the cluster's CA certificate that matches `pin`. The pin is verified during the
/// handshake, before anything is sent.
pub async fn fetch_ca(
    addresses: &[String],
    pin: CaPin,
) -> Result<CertificateDer<'static>, DialError> {
    let stream = ClusterTarget::for_user(addresses, TrustAnchor::Pin(pin))?.dial().await?;
    let (_, tls_session) = stream.get_ref();
    let chain = tls_session.peer_certificates().unwrap_or_default();
    let ca = pin.find(chain).expect("the handshake verified the pin against this chain");
    Ok(ca.clone().into_owned())
}

/// Builds the common endpoint settings. The URI only sets the `:scheme` and `:authority` of
/// requests. The connector decides where to connect.
fn endpoint() -> Endpoint {
    // The `http` endpoint stops tonic from adding its own TLS layer. The origin makes requests use
    // `https`.
    Endpoint::from_static("http://runyard")
        .origin(http::Uri::from_static("https://runyard"))
        .user_agent(concat!("runyard/", env!("CARGO_PKG_VERSION")))
        .expect("the version is a valid header value")
        .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .max_frame_size(limits::FRAME_BYTES_MAX)
        .http2_header_table_size(limits::HEADER_TABLE_BYTES)
        .http2_max_header_list_size(limits::HEADER_LIST_BYTES_MAX)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}
