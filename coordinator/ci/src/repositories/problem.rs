//! A failure to reach a repository, with its remedy.

use runyard_forge::ForgeError;
use runyard_git::GitError;
use runyard_pipeline::TriggerWarning;
use runyard_replication::ProposalError;
use runyard_state::entity::Repository;

/// Something that keeps a repository from being polled or reported to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub error: String,
    pub remedy: String,
    /// Whether it is known to last until a user acts, like a refused credential.
    pub needs_action: bool,
}

impl Problem {
    pub fn new(error: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { error: error.into(), remedy: remedy.into(), needs_action: false }
    }

    /// Returns a problem that lasts until a user applies the remedy.
    pub(crate) fn lasting(error: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { needs_action: true, ..Self::new(error, remedy) }
    }

    /// Puts the names of the repository and of its credential into the remedy's commands.
    pub fn for_repository(mut self, repository: &Repository) -> Self {
        for verb in ["get", "set", "poll"] {
            let command = format!("runyard repos {verb}");
            let named = format!("{command} {}", repository.name);
            self.remedy = self.remedy.replace(&format!("{command} NAME"), &named);
        }

        let settings = &repository.settings;
        if let (Some(secret), None) | (None, Some(secret)) =
            (&settings.credential, &settings.ssh_key)
        {
            self.remedy = self.remedy.replace(" SECRET`", &format!(" {secret}`"));
        }
        self
    }

    /// Returns a problem that needs no action unless it lasts.
    pub(crate) fn transient(error: impl ToString) -> Self {
        Self::new(error.to_string(), "the next poll tries again")
    }
}

impl From<GitError> for Problem {
    fn from(error: GitError) -> Self {
        if !error.is_credential_refused() {
            return Self::new(error.to_string(), error.remedy());
        }
        // Git's own text may speak of terminal prompts.
        Self::lasting(
            format!("the credential is wrong, expired or missing: {error}"),
            error.remedy(),
        )
    }
}

impl From<ForgeError> for Problem {
    fn from(error: ForgeError) -> Self {
        // A permanent 404 is about one request, such as the status of a commit that is gone.
        let needs_action = error.is_credential_refused() && !error.is_permanent();
        Self { needs_action, ..Self::new(error.to_string(), error.remedy()) }
    }
}

impl From<ProposalError> for Problem {
    fn from(error: ProposalError) -> Self {
        Self::transient(error)
    }
}

impl From<TriggerWarning> for Problem {
    fn from(warning: TriggerWarning) -> Self {
        Self::lasting(warning.message, warning.help)
    }
}
