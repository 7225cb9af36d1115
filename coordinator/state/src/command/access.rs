//! Who may do what: users, tokens, secrets and quotas.

use runyard_pipeline::SecretName;
use runyard_types::{ByteSize, Digest, DurationMs, NodeName, ProjectName};
use serde::{Deserialize, Serialize};

use crate::compact_serde::is_default;
use crate::entity::{CaBundle, Ciphertext, JoinBinding, Quota, Role, TokenKind};

/// Makes a token known by its hash. That of a user makes its user an admin, as the first of a group must be; all
/// others come by [`IssueToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateToken {
    pub id: String,
    pub kind: TokenKind,
    pub name: String,
    pub hash: Digest,
    pub ttl: Option<DurationMs>,
    pub principal: String,
}

/// Says what is true of the node that a join token lets in, whatever its agent says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindToken {
    pub id: String,
    pub binding: JoinBinding,
}

/// Makes a token useless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub id: String,
    pub principal: String,
}

/// Somebody came with a join token that lets nobody in any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseTokenAlarm {
    pub id: String,
    pub secret_hash: Digest,
    /// The node that it was to be; `None` for a coordinator.
    pub asked: Option<NodeName>,
    /// Where the call came from.
    pub address: String,
    /// How often it came since this was last told, this time included.
    pub times: u32,
}

/// Makes a user known, or changes what one may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUser {
    pub name: String,
    /// The role that changes, if one does.
    pub grant: Option<Grant>,
    pub disabled: Option<bool>,
    pub principal: String,
}

/// A role in a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// `None` is all of them.
    pub project: Option<ProjectName>,
    /// `None` takes it away.
    pub role: Option<Role>,
}

/// Forgets a user, and makes its tokens useless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveUser {
    pub name: String,
    pub principal: String,
}

/// Makes a user's token known by its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    pub id: String,
    pub user: String,
    pub hash: Digest,
    /// The most that it opens; all that its user may, if `None`.
    pub role: Option<Role>,
    /// The only project that it opens.
    pub project: Option<ProjectName>,
    pub ttl: Option<DurationMs>,
    pub principal: String,
}

/// Gives a project a secret, or another value to one that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSecret {
    pub project: ProjectName,
    pub name: SecretName,
    /// Sealed before it was proposed: no log has the value.
    pub sealed: Ciphertext,
    /// The number of the sealing key that sealed it. Refused where the group has another one by now.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: u64,
    pub principal: String,
}

/// Puts another sealing key in the place of the group's. Secrets follow by [`ReencryptSecret`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetEncryptionKey {
    /// Refused where it is not the next.
    pub number: u64,
    /// The new one, sealed with the one before.
    pub handed_on: Ciphertext,
    /// The authorities that the state has, if it has any, sealed with the new one.
    pub authorities: Option<CaBundle>,
    pub principal: String,
}

/// Seals the value that a secret has with the sealing key of now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReencryptSecret {
    pub project: ProjectName,
    pub name: SecretName,
    pub sealed: Ciphertext,
    /// As in [`SetSecret`].
    pub key: u64,
}

/// Takes a secret from a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveSecret {
    pub project: ProjectName,
    pub name: SecretName,
    pub principal: String,
}

/// Bounds what a project may hold at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetQuota {
    pub project: ProjectName,
    pub quota: Quota,
    pub principal: String,
}

/// Says how much a project has in the blob store, when that has reached its quota, or is below it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordStorageUsage {
    pub project: ProjectName,
    pub stored: ByteSize,
}
