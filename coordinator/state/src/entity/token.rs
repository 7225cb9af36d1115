//! Tokens, kept as hashes.

use std::fmt;

use runyard_types::{Digest, NodeName, ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{JoinBinding, Role};

/// A secret that opens something; only its hash is known here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: String,
    pub kind: TokenKind,
    /// The user whose token it is; a note for a join token.
    pub name: String,
    /// BLAKE3 of the secret.
    pub hash: Digest,
    pub created_at: TimestampMs,
    /// Judged by wall time; `None` never expires.
    pub expires_at: Option<TimestampMs>,
    pub used: bool,
    /// Whom a join token let in; a version before this one did not note it.
    #[serde(default)]
    pub used_by: Option<JoinedMember>,
    pub revoked: bool,
    /// When it was used or revoked; a version before this one did not note it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_at: Option<TimestampMs>,
    /// A user's that somebody asked for, and that may be forgotten. One that came with a coordinator's directory would be made again
    /// from there; of those that a version before this one noted, nobody knows which that is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_issued: bool,
    /// The most that a user's token opens, whatever its user may.
    #[serde(default)]
    pub role: Option<Role>,
    /// The only project that a user's token opens.
    #[serde(default)]
    pub project: Option<ProjectName>,
    /// What a join token says of the node that it lets in.
    #[serde(default, skip_serializing_if = "JoinBinding::is_empty")]
    pub binding: JoinBinding,
}

impl Token {
    /// Why a join token lets nobody in any more; `None` while it does.
    pub fn why_over(&self, now: TimestampMs) -> Option<&'static str> {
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

    /// Since when it opens nothing any more, as far as that is known.
    pub(crate) fn over_since(&self, now: TimestampMs) -> Option<TimestampMs> {
        let expired = self.expires_at.filter(|at| *at <= now);
        self.over_at.into_iter().chain(expired).min()
    }
}

/// Who came into the group by a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinedMember {
    Node(NodeName),
    Peer(u64),
}

impl fmt::Display for JoinedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Peer(peer) => write!(f, "coordinator {peer:016x}"),
        }
    }
}

/// What a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenKind {
    User,
    /// Lets one agent join, once.
    AgentJoin,
    /// Lets one coordinator join, once.
    PeerJoin,
}
