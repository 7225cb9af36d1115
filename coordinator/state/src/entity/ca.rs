//! The group's certificate authority, where it is not the one that the group began with.

use serde::{Deserialize, Serialize};

use super::Ciphertext;

/// Whose certificates are good. The newest of them signs those of agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaBundle {
    /// Counts their changes, from 1.
    pub revision: u64,
    /// What coordinators show is from this one.
    pub shown: StoredCa,
    /// The one that is to follow it, and is believed already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<StoredCa>,
    /// The one before it, which is believed still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<StoredCa>,
}

/// A certificate authority. Whoever has the state alone can't sign with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCa {
    /// PEM: its own certificate, and behind it those of the ones above it.
    pub certificates: String,
    /// Its private key.
    pub key: Ciphertext,
}
