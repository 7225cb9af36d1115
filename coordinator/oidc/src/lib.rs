//! The client of an OpenID Connect provider: the authorization code flow with PKCE, state and nonce.
//!
//! Invariant: nothing is cached or stored. Each login reads the provider's endpoints and keys anew, so
//! rotated keys need no attention. Requests use TLS, except on loopback, and follow no redirect.

mod claims;
mod error;
mod provider;
mod secret;
mod transport;

pub use claims::{Identity, WantedClaims};
pub use error::OidcError;
pub use provider::{ClientSettings, Provider};
pub use secret::LoginSecret;
