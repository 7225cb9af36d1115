//! Changes that are asked for again because their answer was lost.

use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::Command;

/// A change that is made once, however often it comes: who asks again gets the first answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IdempotentCommand {
    /// Digest of a secret that its caller sends with each try, and with nothing else.
    pub key: Digest,
    pub command: Command,
}
