//! Selects the TLS configuration for an incoming connection.

use std::sync::Arc;

use runyard_proto::AGENT_SERVER_NAME;
use rustls::server::{NoServerSessionStorage, ServerConfig};
use rustls::version::TLS13;

use super::verify::RoleVerifier;
use crate::{TlsIdentity, crypto_provider};

/// The kind of clients that a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Port 7443. The server name `agent.runyard` requires an agent certificate. Other names
    /// request no certificate, so that browsers show no prompt.
    UsersAndAgents,
    /// Port 7444. Every client must present a peer certificate.
    Peers,
}

/// The reason that an identity cannot be used for a listener.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    /// The certificate or key is invalid.
    #[error("the server's certificate and key cannot be used")]
    Identity(#[source] rustls::Error),
    /// The CA for verifying clients is missing or invalid.
    #[error("the CA for client certificates cannot be used")]
    Roots(#[source] rustls::server::VerifierBuilderError),
}

/// The TLS configurations of one listener.
#[derive(Debug)]
pub(super) struct ListenerTlsConfigs {
    /// For server names that need no client certificate. `None` on the peer port.
    anonymous: Option<Arc<ServerConfig>>,
    /// For server names that require a client certificate.
    authenticated: Arc<ServerConfig>,
}

impl ListenerTlsConfigs {
    pub(super) fn new(audience: Audience, identity: &TlsIdentity) -> Result<Self, TlsConfigError> {
        let verifier = RoleVerifier::new(audience, &identity.client_roots)?;
        let builder = builder()?.with_client_cert_verifier(Arc::new(verifier));
        let mut authenticated = builder
            .with_single_cert(identity.chain.clone(), identity.key.clone_key())
            .map_err(TlsConfigError::Identity)?;
        // Disable session resumption, which would skip the check of the certificate's validity
        // period.
        authenticated.session_storage = Arc::new(NoServerSessionStorage {});
        authenticated.send_tls13_tickets = 0;

        let anonymous = match audience {
            Audience::Peers => None,
            Audience::UsersAndAgents => {
                Some(config_without_client_auth(identity).map(with_protocols).map(Arc::new)?)
            }
        };
        Ok(Self { anonymous, authenticated: Arc::new(with_protocols(authenticated)) })
    }

    /// Returns whether this listener accepts only peers.
    pub(super) fn is_for_peers(&self) -> bool {
        self.anonymous.is_none()
    }

    /// Returns the configuration for a client that requests the server name `name` (SNI).
    pub(super) fn for_name(&self, name: Option<&str>) -> Arc<ServerConfig> {
        match &self.anonymous {
            Some(anonymous) if name != Some(AGENT_SERVER_NAME) => anonymous.clone(),
            _ => self.authenticated.clone(),
        }
    }
}

fn builder() -> Result<rustls::ConfigBuilder<ServerConfig, rustls::WantsVerifier>, TlsConfigError> {
    ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsConfigError::Identity)
}

fn config_without_client_auth(identity: &TlsIdentity) -> Result<ServerConfig, TlsConfigError> {
    builder()?
        .with_no_client_auth()
        .with_single_cert(identity.chain.clone(), identity.key.clone_key())
        .map_err(TlsConfigError::Identity)
}

fn with_protocols(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config
}
