//! Pull requests, comments and commit statuses in a form common to all forges.

use std::fmt;

/// The API that a repository's host offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForgeKind {
    /// github.com or GitHub Enterprise.
    GitHub,
    /// gitlab.com or a self-hosted GitLab.
    GitLab,
    /// Gitea or Forgejo.
    Gitea,
}

impl fmt::Display for ForgeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::GitHub => "GitHub",
            Self::GitLab => "GitLab",
            Self::Gitea => "Gitea",
        })
    }
}

/// An open pull request, or a merge request on GitLab.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullRequest {
    pub number: u64,
    pub title: String,
    /// The author's user name.
    pub author: String,
    /// The head commit, in hexadecimal.
    pub head_commit: String,
    /// The base repository's ref for the head: `refs/pull/N/head` or `refs/merge-requests/N/head`.
    pub head_ref: String,
    /// The source branch. For a fork, it is a branch of the fork.
    pub source_branch: String,
    /// The target branch.
    pub target_branch: String,
    /// The fork's owner or project ID. `None` only if the head is known to be a branch of the base
    /// repository.
    pub fork_owner: Option<String>,
    pub draft: bool,
    pub labels: Vec<String>,
}

/// A comment that a user wrote on a pull request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comment {
    pub id: u64,
    /// The author's user name.
    pub author: String,
    /// 0 if the author's account was deleted or is not a user of this forge.
    pub author_id: u64,
    pub body: String,
}

/// The result of one check on a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitStatus {
    /// The check's name. A later status with the same context replaces this one.
    pub context: String,
    pub state: StatusState,
    pub description: String,
    pub link: Option<String>,
}

/// The state of a [`CommitStatus`]. GitLab shows both `Failure` and `Error` as `failed`. GitHub and
/// Gitea show `Running` as `pending`, and `Cancelled` as `error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusState {
    Pending,
    Running,
    Success,
    Failure,
    Error,
    Cancelled,
}

/// Returns whether `text` is a full SHA-1 or SHA-256 object ID.
pub(crate) fn is_commit_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
