//! The cluster's certificate authorities (CAs), stored in the state once a rotation of the initial
//! CA has begun.

use serde::{Deserialize, Serialize};

use super::Ciphertext;

/// The trusted CAs. The newest one signs agent certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaBundle {
    /// Counts changes to the bundle, starting at 1.
    pub revision: u64,
    /// The CA that issued the certificates that coordinators present.
    #[serde(rename = "shown")]
    pub active: StoredCa,
    /// The CA that will replace `active`. It is already trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<StoredCa>,
    /// The CA that preceded `active`. It is still trusted.
    #[serde(rename = "last", default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<StoredCa>,
}

/// A CA whose private key is encrypted, so that the state alone is not enough to sign with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCa {
    /// The CA's certificate followed by its issuer chain, in PEM format.
    pub certificates: String,
    /// The encrypted private key.
    pub key: Ciphertext,
}
