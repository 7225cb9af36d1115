//! A failure to reach a repository, with its remedy.

use runyard_forge::ForgeError;
use runyard_git::GitError;
use runyard_replication::ProposalError;

/// Something that keeps a repository from being polled or reported to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub error: String,
    pub remedy: String,
}

impl Problem {
    pub fn new(error: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { error: error.into(), remedy: remedy.into() }
    }

    /// Returns a problem that needs no action unless it lasts.
    pub(crate) fn transient(error: impl ToString) -> Self {
        Self::new(error.to_string(), "the next poll tries again")
    }
}

impl From<GitError> for Problem {
    fn from(error: GitError) -> Self {
        Self::new(error.to_string(), error.remedy())
    }
}

impl From<ForgeError> for Problem {
    fn from(error: ForgeError) -> Self {
        Self::new(error.to_string(), error.remedy())
    }
}

impl From<ProposalError> for Problem {
    fn from(error: ProposalError) -> Self {
        Self::transient(error)
    }
}
