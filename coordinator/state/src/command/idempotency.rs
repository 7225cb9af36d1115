//! The wrapper that makes a command safe to retry after a lost response.

use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::Command;

/// A command that is applied at most once. A retry gets the original reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IdempotentCommand {
    /// The digest of a secret idempotency key that the client sends with every try of this request
    /// and with no other request.
    pub key: Digest,
    pub command: Command,
}
