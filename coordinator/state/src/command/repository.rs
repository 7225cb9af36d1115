//! Commands that connect repositories, record polls, approve runs and empty the outbox.

use std::collections::BTreeMap;

use runyard_pipeline_model::{Notify, SecretName};
use runyard_types::{ProjectName, RunName, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::entity::{
    BlockedTrigger, CommitCheck, OutboxKey, PullRequestSeen, ReleaseScope, RepositoryRef,
    RepositorySettings, TriggerDecision, TriggerSource,
};

/// Adds, changes or removes a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRepository {
    pub repository: RepositoryRef,
    pub change: RepositoryChange,
    pub principal: String,
}

/// What [`ChangeRepository`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryChange {
    Add(RepositorySettings),
    /// Replaces the settings. The commits that were already seen stay seen.
    Update(RepositorySettings),
    Pause,
    Resume,
    Remove,
}

/// Records what a poll has handled. It follows the `SubmitRun` commands of that poll, so a poll
/// that is interrupted is repeated, and the trigger keys keep it from starting a run twice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPoll {
    pub repository: RepositoryRef,
    pub updates: Vec<PollUpdate>,
}

/// One finding of a poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PollUpdate {
    DefaultBranch(Option<String>),
    /// A branch or tag has this head, or was deleted.
    Head {
        git_ref: String,
        commit: Option<String>,
    },
    /// A pull request has been handled in this state. `checks` replace those of the same files, and
    /// the checks of other commits are dropped.
    PullRequest {
        number: u64,
        seen: PullRequestSeen,
        checks: Vec<CommitCheck>,
    },
    /// Answers the `/runyard run` comment with the ID `comment`.
    Reply {
        pull_request: u64,
        comment: u64,
        text: String,
    },
    /// A pull request was closed, and its runs have finished.
    PullRequestGone(u64),
    /// The status of a commit that no pull request brought and that started no run.
    Status(CommitCheck),
    /// Replaces [`Repository::schedules`](crate::entity::Repository::schedules).
    Schedules(BTreeMap<(String, String), TimestampMs>),
    /// Why a commit did or did not start a run.
    Decision(TriggerDecision),
    /// The default branch's `notify:` blocks use these secrets, so no stage may get them.
    NotifySecrets(Vec<SecretName>),
    /// All refs that existed when the repository was added have been recorded.
    KnowsRefs,
    /// All pull requests that were open when the repository was added have been recorded.
    KnowsPullRequests,
    /// Replaces [`Repository::webhooks`](crate::entity::Repository::webhooks).
    Webhooks(BTreeMap<String, Vec<Notify>>),
    /// A trigger cannot start its run. The webhooks are told if the cause is new.
    Blocked(TriggerSource, BlockedTrigger),
    /// A trigger works again, or no longer exists.
    Unblocked(TriggerSource),
    /// A base branch has gained the changes of an accepted pull request's `head` with `commit`.
    Merged {
        number: u64,
        head: String,
        commit: String,
    },
    /// Replaces [`Repository::release_scopes`](crate::entity::Repository::release_scopes).
    ReleaseScopes(BTreeMap<String, ReleaseScope>),
}

impl PollUpdate {
    /// Returns whether the update concerns blocked triggers, which need state version 5.
    pub(crate) fn tracks_triggers(&self) -> bool {
        matches!(self, Self::Webhooks(_) | Self::Blocked(..) | Self::Unblocked(_))
    }
}

/// Lets a fork's run start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveRun {
    pub project: ProjectName,
    pub run: RunName,
    pub principal: String,
}

/// Approves the changes that a pull request makes to its gates, for the commit of `run`. The run
/// may already be archived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveGateChanges {
    pub repository: RepositoryRef,
    pub pull_request: u64,
    pub run: RunName,
    pub principal: String,
}

/// Removes items from the outbox that were delivered or given up. An item that has a newer revision
/// stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearOutbox {
    /// Each item's key, and the revision that was handled.
    pub items: Vec<(OutboxKey, u64)>,
}
