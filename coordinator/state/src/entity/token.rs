//! User tokens and join tokens, stored as hashes.

use runyard_types::{Digest, ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{JoinBinding, JoinedMember, Role};

/// A credential for a user or for joining the cluster. Only the hash of its secret is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: String,
    pub kind: TokenKind,
    /// The name of the token's user or pool, or a free-form note for a join token.
    pub name: String,
    /// The BLAKE3 hash of the secret.
    pub hash: Digest,
    pub created_at: TimestampMs,
    /// The expiry in wall time, or `None` if the token never expires.
    pub expires_at: Option<TimestampMs>,
    pub used: bool,
    /// The node or coordinator that joined with the token. Older versions did not record it.
    #[serde(default)]
    pub used_by: Option<JoinedMember>,
    pub revoked: bool,
    /// When the token was used or revoked. Not recorded before state version 3.
    #[serde(rename = "over_at", default, skip_serializing_if = "Option::is_none")]
    pub invalidated_at: Option<TimestampMs>,
    /// Whether this user token was issued on request and may be purged after it ends. A token that
    /// came with a coordinator's data directory must stay, or it would be recreated from there.
    /// Tokens recorded by older versions are not purged, because their origin is unknown.
    #[serde(rename = "is_issued", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_issued_on_request: bool,
    /// The highest role that a user token grants, regardless of its user's roles.
    #[serde(default)]
    pub role: Option<Role>,
    /// The only project that a user token is valid for, if it is restricted.
    #[serde(default)]
    pub project: Option<ProjectName>,
    /// The attributes that a join token fixes for its node.
    #[serde(default, skip_serializing_if = "JoinBinding::is_empty")]
    pub binding: JoinBinding,
    /// For a token that only the MLflow API accepts: the ID of the token with which it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mlflow_parent: Option<String>,
    /// The browsers that are logged in with this user token, oldest first. Some may have expired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<BrowserSession>,
}

/// A further secret of a user token, which a browser holds instead of the token's own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserSession {
    /// The hash of the secret. It names no blob.
    pub hash: Digest,
    pub expires_at: TimestampMs,
}

impl Token {
    /// Returns whether only the MLflow API accepts the token.
    pub fn is_mlflow_only(&self) -> bool {
        self.mlflow_parent.is_some()
    }

    /// Returns why a join token is no longer valid, or `None` if it still is.
    pub fn invalid_reason(&self, now: TimestampMs) -> Option<&'static str> {
        if self.used {
            Some("used")
        } else if self.revoked {
            Some("revoked")
        } else if self.expires_at.is_some_and(|at| at <= now) {
            Some("expired")
        } else {
            None
        }
    }

    /// Returns when the token became invalid, if it is invalid and the time is known.
    pub(crate) fn invalid_since(&self, now: TimestampMs) -> Option<TimestampMs> {
        let expired = self.expires_at.filter(|at| *at <= now);
        self.invalidated_at.into_iter().chain(expired).min()
    }
}

/// What a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenKind {
    User,
    /// A single-use token with which an agent joins.
    AgentJoin,
    /// A single-use token with which a coordinator joins.
    PeerJoin,
    /// The credential of an autoscaler, which enrols and removes the nodes of the pool that it names.
    Pool,
}
