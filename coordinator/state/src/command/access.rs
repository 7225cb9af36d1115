//! Commands for users, tokens, secrets and quotas.

use runyard_pipeline_model::SecretName;
use runyard_types::{ByteSize, Digest, DurationMs, NodeName, ProjectName};
use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;
use crate::entity::{CaBundle, Ciphertext, JoinBinding, Quota, Role, TokenKind};

/// Registers a token by its hash.
///
/// A user token created this way makes its user an admin, as a cluster's first token requires. All
/// other user tokens are created with [`IssueToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateToken {
    pub id: String,
    pub kind: TokenKind,
    pub name: String,
    pub hash: Digest,
    pub ttl: Option<DurationMs>,
    pub principal: String,
}

/// Fixes attributes of the node that joins with a token, overriding what its agent reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindToken {
    pub id: String,
    pub binding: JoinBinding,
}

/// Revokes a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub id: String,
    pub principal: String,
}

/// Reports that a client presented a used, revoked or expired join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseTokenAlarm {
    pub id: String,
    pub secret_hash: Digest,
    /// The node name that the client requested, or `None` for a coordinator.
    #[serde(rename = "asked")]
    pub requested_name: Option<NodeName>,
    /// The address that the request came from.
    pub address: String,
    /// The number of tries since the last alarm, including this one.
    pub times: u32,
}

/// Creates a user, or changes a user's roles or disabled status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUser {
    pub name: String,
    /// The role to grant or revoke, if any.
    pub grant: Option<Grant>,
    pub disabled: Option<bool>,
    pub principal: String,
}

/// A change to a user's role in one project or in all projects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The project, or `None` for all projects.
    pub project: Option<ProjectName>,
    /// The new role, or `None` to revoke the current one.
    pub role: Option<Role>,
}

/// Removes a user and revokes the user's tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveUser {
    pub name: String,
    pub principal: String,
}

/// Registers a token for an existing user by its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    pub id: String,
    pub user: String,
    pub hash: Digest,
    /// The highest role that the token grants, or `None` for all of its user's roles.
    pub role: Option<Role>,
    /// The only project that the token is valid for, if it is restricted.
    pub project: Option<ProjectName>,
    pub ttl: Option<DurationMs>,
    pub principal: String,
}

/// Registers a token with which the caller can use only the MLflow API of one project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueMlflowToken {
    pub id: String,
    pub hash: Digest,
    pub project: ProjectName,
    /// The caller's own token can shorten it.
    pub ttl: DurationMs,
    /// The ID of the caller's token.
    pub principal: String,
}

/// Logs a browser in with a user token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenBrowserSession {
    pub token_id: String,
    /// The hash of the session's own secret.
    pub hash: Digest,
    pub ttl: DurationMs,
}

/// Logs a browser out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndBrowserSession {
    pub token_id: String,
    pub hash: Digest,
}

/// Creates or updates a project secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSecret {
    pub project: ProjectName,
    pub name: SecretName,
    /// The value, encrypted before it is proposed so that the plaintext never enters a log.
    #[serde(rename = "sealed")]
    pub ciphertext: Ciphertext,
    /// The number of the encryption key used. The command is rejected if the key has been rotated
    /// since.
    #[serde(rename = "key", default, skip_serializing_if = "is_default")]
    pub key_number: u64,
    pub principal: String,
}

/// Rotates the cluster's encryption key. Secrets are then re-encrypted with [`ReencryptSecret`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetEncryptionKey {
    /// The new key's number. The command is rejected unless it follows the current one.
    pub number: u64,
    /// The new key, encrypted with the previous key.
    #[serde(rename = "handed_on")]
    pub wrapped_key: Ciphertext,
    /// The state's CA bundle, if it has one, re-encrypted with the new key.
    pub authorities: Option<CaBundle>,
    pub principal: String,
}

/// Replaces a secret's ciphertext with the same value encrypted with the current key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReencryptSecret {
    pub project: ProjectName,
    pub name: SecretName,
    #[serde(rename = "sealed")]
    pub ciphertext: Ciphertext,
    /// The number of the encryption key used, as in [`SetSecret`].
    #[serde(rename = "key")]
    pub key_number: u64,
}

/// Removes a project secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveSecret {
    pub project: ProjectName,
    pub name: SecretName,
    pub principal: String,
}

/// Sets a project's quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetQuota {
    pub project: ProjectName,
    pub quota: Quota,
    pub principal: String,
}

/// Reports a project's blob store usage when it reaches the quota or falls below it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordStorageUsage {
    pub project: ProjectName,
    pub stored: ByteSize,
}
