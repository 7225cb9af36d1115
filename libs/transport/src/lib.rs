//! Transport layer: identities, TLS, channels with keepalive and deadlines, and retries.
//!
//! One listener serves both users and agents. The TLS server name `agent.runyard` requires a client
//! certificate from the cluster's CA, and other names require none. Only TLS 1.3 is supported,
//! using ring.
//!
//! Invariant: this crate only authenticates the other end of a connection and knows nothing about
//! the services. Authorization is the coordinator's job.

pub mod ca;
pub mod client;
pub mod contexts;
pub mod flow_control;
pub mod identity;
pub mod limits;
pub mod membership;
pub mod refusal;
pub mod retry;
pub mod server_tls;
pub mod task;
pub mod token;

mod cork;
mod descriptors;
mod node_tls;
mod ownership;
mod pem;
mod pin;
mod request_key;
mod role;
mod secret_file;
mod socket;
mod validity;

pub use client::{
    AuthInterceptor, ClusterTarget, DialError, TrustAnchor, connect_agent, connect_user, fetch_ca,
};
pub use contexts::{ContextStore, CredentialsFile};
pub use descriptors::{descriptor_limit, raise_descriptor_limit};
pub use identity::{AgentIdentity, AgentKey, TlsIdentity};
pub use node_tls::NodeTls;
pub use ownership::explain_denied;
pub use pem::{PemError, certificate_from_pem, certificate_to_pem, trusted_cas_from_pem};
pub use pin::{CaPin, PinError};
pub use request_key::RequestKey;
pub use role::{CertRole, CertRoleError};
pub use secret_file::{SecretFileError, read_secret, write_secret};
pub use server_tls::{
    Audience, ClientIdentity, ConnectInfo, FairLimiter, FairPermit, ListenError, ListenerControl,
    TlsConn, TlsListener, listen, listen_with_limits, network_of,
};
pub use validity::CertValidity;

use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;

/// Returns the ring crypto provider, the only one used. It is passed explicitly so that nothing
/// depends on a process-wide default being installed.
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::ring::default_provider())).clone()
}

/// Installs ring as the process-wide default provider, for libraries that need one. Call it first
/// in `main`. Idempotent.
pub fn install_crypto() {
    // An error means that a provider is already installed, which is fine.
    let _ = CryptoProvider::install_default((*crypto_provider()).clone());
}
