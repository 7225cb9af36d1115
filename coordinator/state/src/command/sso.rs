//! Commands for single sign-on.

use std::collections::BTreeSet;

use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::Grant;
use crate::entity::{SsoClientSecret, SsoSettings};

/// Changes single sign-on. The roles of its users follow at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSso {
    pub change: SsoChange,
    /// The ID of the caller's token.
    pub principal: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SsoChange {
    /// Replaces the settings, and keeps the mappings.
    Set(Box<SsoSettings>),
    MapGroup {
        group: String,
        grant: Grant,
    },
    Remove,
    /// Replaces the client secret with the same value encrypted with the current key. It needs no caller.
    Reencrypt(SsoClientSecret),
    /// Maps a verified address, in lower case.
    MapEmail {
        email: String,
        grant: Grant,
    },
    /// Maps a value of the claim `hd`, in lower case.
    MapHostedDomain {
        domain: String,
        grant: Grant,
    },
}

/// Records a login that the leader has verified with the provider, and sets the user's roles.
///
/// The token is registered only if the user then has a role and is not disabled. The command
/// succeeds without it too, because it may have taken roles away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSsoLogin {
    pub issuer: String,
    pub subject: String,
    /// Any text. A new user's name is made from it.
    pub preferred_name: String,
    pub groups: BTreeSet<String>,
    /// The verified address, in lower case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The claim `hd`, in lower case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosted_domain: Option<String>,
    pub token_id: String,
    pub token_hash: Digest,
}
