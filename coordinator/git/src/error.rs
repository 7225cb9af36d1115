//! The crate's error type, and the remedy for each kind of failure.

use std::fmt::Display;
use std::time::Duration;

/// A failed operation on a repository. Its text says what failed and why, and holds no credential.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct GitError {
    pub(crate) kind: GitErrorKind,
    message: String,
    is_in_submodule: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GitErrorKind {
    InvalidUrl,
    /// A malformed commit ID, ref name or path.
    InvalidName,
    Credential,
    /// A host other than the repository's own asked for a credential.
    OtherHostCredential,
    NotFound,
    Redirect,
    /// The server responded with a web page, as Gitea does for a blocked account.
    WebPage,
    Unreachable,
    Certificate,
    HostKey,
    Ownership,
    Timeout,
    GitMissing,
    SshMissing,
    LfsMissing,
    Disk,
    /// The server no longer has a ref that was asked for.
    RefGone,
    /// The mirror does not have a commit.
    CommitAbsent,
    /// A submodule's commit or an LFS object is not on its server.
    NotPushed,
    TooLarge,
    /// The commit holds something that cannot be read or checked out.
    Refused,
    /// A fork's commit names a server that the trusted commit does not.
    Untrusted,
    /// Git exited with status 1 and printed no error, which some commands use to answer "no".
    NoResult,
    /// An unrecognized failure, which may come from a damaged mirror.
    Other,
}

impl GitError {
    pub(crate) fn new(kind: GitErrorKind, operation: impl Display, cause: impl Display) -> Self {
        Self { kind, message: format!("failed to {operation}: {cause}"), is_in_submodule: false }
    }

    pub(crate) fn disk(error: impl Display) -> Self {
        Self::new(GitErrorKind::Disk, "use the repository's cache", error)
    }

    pub(crate) fn in_submodule(self, path: &str) -> Self {
        Self {
            message: format!("submodule {path:?}: {}", self.message),
            is_in_submodule: true,
            ..self
        }
    }

    /// Returns what the user can do about the error.
    pub fn remedy(&self) -> &str {
        use GitErrorKind as Kind;
        match self.kind {
            Kind::InvalidUrl => {
                "use https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH; store a token with \
                 `runyard secrets set SECRET` and pass it as `--credential SECRET`"
            }
            Kind::InvalidName => {
                "use a full commit ID, a full ref name, and a path relative to the repository's root"
            }
            Kind::Credential | Kind::NotFound if self.is_in_submodule => {
                "check the URL in .gitmodules, and that the repository's --credential or --ssh-key can \
                 read it; a GitHub App needs `runyard repos set NAME --app-submodule REPOSITORY`"
            }
            Kind::Credential => {
                "store a valid token or SSH key with `runyard secrets set SECRET`, and name it with \
                 `runyard repos set NAME --credential SECRET` or `--ssh-key SECRET`"
            }
            Kind::OtherHostCredential => {
                "the credential from `runyard repos set` goes only to the repository's own host; \
                 move the submodule or LFS server there, or use a public https URL"
            }
            Kind::NotFound => {
                "check the URL; a private repository needs a token that can read it: \
                 `runyard secrets set SECRET`, then `runyard repos set NAME --credential SECRET`"
            }
            Kind::WebPage => {
                "check the URL, and whether the token's account is blocked or must change its \
                 password; store another account's token with `runyard secrets set SECRET`"
            }
            Kind::Redirect => {
                "if the repository was renamed or moved, give its new URL with \
                 `runyard repos set NAME --url URL`; for a submodule, change .gitmodules"
            }
            Kind::Unreachable | Kind::Timeout => {
                "check the URL in `runyard repos get NAME`, and that the coordinators can reach \
                 its host (they honour https_proxy); the next poll tries again"
            }
            Kind::Certificate => {
                "start the coordinators with SSL_CERT_FILE naming a file that holds the system's CAs \
                 and the server's CA or self-signed certificate; then run `runyard repos poll NAME`"
            }
            Kind::HostKey => {
                "if the server's key was replaced on purpose, remove the old one on each coordinator \
                 with `ssh-keygen -f FILE -R HOST`; then run `runyard repos poll NAME`"
            }
            Kind::Ownership => {
                "make the coordinator's user the owner of the repository, or add it by an https or \
                 ssh URL with `runyard repos add URL`"
            }
            Kind::GitMissing => {
                "install git 2.31 or newer on every coordinator, then run `runyard repos poll NAME`"
            }
            Kind::SshMissing => {
                "install the OpenSSH client on every coordinator, then run `runyard repos poll NAME`"
            }
            Kind::LfsMissing => {
                "install git-lfs on every coordinator, then run `runyard repos poll NAME`"
            }
            Kind::Disk => {
                "check the free space and permissions of the coordinator's data directory"
            }
            Kind::NotPushed => {
                "push the submodule's commit or the LFS objects (`git lfs push --all origin`), \
                 then push a new commit"
            }
            Kind::TooLarge => "keep large data out of the repository, and push a new commit",
            Kind::Refused => "correct it in the repository, and push a new commit",
            Kind::Untrusted => {
                "a fork cannot add or change a submodule URL or the LFS server; make that change \
                 in a branch of the repository itself"
            }
            Kind::RefGone | Kind::CommitAbsent | Kind::NoResult | Kind::Other => {
                "the next poll fetches again; `runyard repos poll NAME` starts it now"
            }
        }
    }

    /// Returns whether the repository's server refused the credential, or asked for one.
    pub fn is_credential_refused(&self) -> bool {
        self.kind == GitErrorKind::Credential
    }

    /// Returns whether the commit itself is the cause, so that trying again cannot help. Failures
    /// of the network, the credential, the disk or the installation are not permanent.
    pub fn is_permanent(&self) -> bool {
        use GitErrorKind as Kind;
        matches!(
            self.kind,
            Kind::InvalidName | Kind::NotPushed | Kind::TooLarge | Kind::Refused | Kind::Untrusted
        )
    }
}

/// Awaits `work`, and drops it after `timeout`, which kills its git processes.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    operation: &str,
    work: impl Future<Output = Result<T, GitError>>,
) -> Result<T, GitError> {
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
        let cause = format!("timed out after {timeout:?}");
        Err(GitError::new(GitErrorKind::Timeout, operation, cause))
    })
}
