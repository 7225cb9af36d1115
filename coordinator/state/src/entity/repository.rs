//! Connected git repositories: their settings, the commits seen so far, and what each one started.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rpds::{QueueSync, RedBlackTreeMapSync};
use runyard_pipeline_model::{Notify, SecretName};
use runyard_types::{Digest, DurationMs, Name, ProjectName, RunName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{
    BlockedTrigger, ComparedChampion, Precedents, ReleaseLine, ReleaseScope, TriggerSource,
};
use crate::compact_types::is_default;

/// Identifies a repository by project and name.
pub type RepositoryRef = (ProjectName, Name);

/// A git repository whose pushes, pull requests and schedules start runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Repository {
    pub project: ProjectName,
    pub name: Name,
    pub settings: RepositorySettings,
    pub paused: bool,
    pub added_by: String,
    pub added_at: TimestampMs,
    /// Whether the branches and tags that existed when it was added have been recorded.
    pub knows_refs: bool,
    /// Whether the pull requests that were open when it was added have been recorded.
    pub knows_pull_requests: bool,
    /// The short name of the default branch. `None` until the repository has one.
    pub default_branch: Option<String>,
    /// The last commit handled for each branch and tag, by full ref name.
    pub heads: RedBlackTreeMapSync<String, String>,
    /// Open pull requests, and closed ones whose runs have not finished.
    pub pull_requests: RedBlackTreeMapSync<u64, PullRequest>,
    /// By file and schedule, the time up to which firings have been handled.
    pub schedules: BTreeMap<(String, String), TimestampMs>,
    /// The newest run of each release line (a pipeline file on one branch, or on all tags), and its
    /// commit.
    #[serde(rename = "releases")]
    pub newest_release_runs: BTreeMap<ReleaseLine, (RunName, String)>,
    /// Why recent commits did or did not start a run, oldest first.
    pub decisions: VecDeque<TriggerDecision>,
    /// The run that each recent event started, by the event's deduplication key.
    pub started: RedBlackTreeMapSync<Digest, RunName>,
    /// The keys of `started`, oldest first.
    pub(crate) started_order: QueueSync<Digest>,
    /// By branch and file, the run that a push started last, and its commit.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) last_push_runs: RedBlackTreeMapSync<String, BTreeMap<String, (RunName, String)>>,
    /// The triggers that cannot start their runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blocked: BTreeMap<TriggerSource, BlockedTrigger>,
    /// By file, the `notify:` of its last valid version on the default branch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub webhooks: BTreeMap<String, Vec<Notify>>,
    /// Empty before state version 7.
    #[serde(default, skip_serializing_if = "is_default")]
    pub precedents: Precedents,
    /// By file, what the repository releases. Empty before state version 8.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub release_scopes: BTreeMap<String, ReleaseScope>,
}

impl Repository {
    /// Returns the run of `file` that a push to the branch `git_ref` started last, and its commit.
    pub fn last_push_run(&self, git_ref: &str, file: &str) -> Option<(&RunName, &str)> {
        if let Some((run, commit)) =
            self.last_push_runs.get(git_ref).and_then(|runs| runs.get(file))
        {
            return Some((run, commit));
        }

        // Before state version 5 only the recent decisions have it.
        let decisions = self.decisions.iter().rev();
        decisions
            .filter(|decision| decision.git_ref == git_ref && decision.file == file)
            .filter(|decision| decision.reason == TriggerDecision::PUSH_REASON)
            .find_map(|decision| Some((decision.run.as_ref()?, decision.commit.as_str())))
    }
}

/// What an admin configures about a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositorySettings {
    /// The clone URL, or a path on the coordinators. It contains no credentials.
    pub url: String,
    /// `None` for a plain git server, which has no pull requests or statuses.
    pub forge: Option<ForgeKind>,
    /// The base URL of the forge's API. Empty without a forge.
    pub api: String,
    /// The secret with the access token for git and the API, or with the private key of `github_app`.
    pub credential: Option<SecretName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub github_app: Option<GitHubAppSettings>,
    pub ssh_key: Option<SecretName>,
    /// The secret that signs webhooks. Without it, webhooks are refused.
    pub webhook_secret: Option<SecretName>,
    #[serde(rename = "poll")]
    pub poll_interval: DurationMs,
    /// The pipeline files, relative to the repository's root. Never empty.
    pub files: Vec<String>,
    /// Patterns of the refs whose runs promote and deploy. Empty means the default branch.
    #[serde(rename = "release")]
    pub release_refs: Vec<String>,
    /// The secrets that runs outside the release refs may get. A fork's run gets none.
    pub branch_secrets: BTreeSet<SecretName>,
    /// The base URL of the web UI, for links to runs. May be empty.
    #[serde(rename = "link")]
    pub web_ui_url: String,
}

impl RepositorySettings {
    /// Returns the secrets that the coordinators use for this repository. No stage may name them.
    pub fn credentials(&self) -> impl Iterator<Item = &SecretName> {
        [&self.credential, &self.ssh_key, &self.webhook_secret].into_iter().flatten()
    }
}

/// The GitHub App as which the coordinators log in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitHubAppSettings {
    /// The app ID or the client ID.
    pub id: String,
    /// The names of the owner's other repositories that its tokens cover.
    pub submodules: Vec<String>,
}

/// The API that a repository's server offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ForgeKind {
    GitHub,
    GitLab,
    /// Gitea or Forgejo.
    Gitea,
}

/// A pull request, and what is reported on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    pub seen: PullRequestSeen,
    /// The result for the head commit, by pipeline file.
    pub checks: BTreeMap<String, CommitCheck>,
    /// The champions with which the gates of the checks' runs compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub champions: Vec<ComparedChampion>,
}

/// A pull request as it was last handled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequestSeen {
    /// The head commit.
    pub head: String,
    /// The base branch.
    pub base: String,
    pub draft: bool,
    /// A digest of the labels.
    pub labels: Option<Digest>,
    /// The ID of the newest comment that cannot start a run for `head`, because it was written for
    /// an earlier commit.
    pub last_comment: u64,
    /// The ID of the newest `/runyard run` comment that needs no answer any more. `None` until the
    /// comments have been read under state version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_answered: Option<u64>,
}

/// The result of one pipeline file for one commit, as reported to the forge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitCheck {
    pub file: String,
    /// The name of the commit status.
    #[serde(rename = "context")]
    pub status_name: String,
    pub commit: String,
    pub outcome: CheckOutcome,
}

/// What became of a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckOutcome {
    /// A run started, and the status follows it.
    Run {
        run: RunName,
        /// The operator who approved the pull request's changes to its gates.
        gate_approver: Option<String>,
    },
    /// No run is needed, for this reason. The status is a success.
    Skipped(String),
    /// No run has started yet, for this reason. The status is pending.
    Waiting(String),
    /// No run can start, for this reason, which may have several lines. The status is a failure.
    Failed(String),
}

impl CommitCheck {
    /// Returns the run that the check follows, if any.
    pub fn run(&self) -> Option<&RunName> {
        match &self.outcome {
            CheckOutcome::Run { run, .. } => Some(run),
            CheckOutcome::Skipped(_) | CheckOutcome::Waiting(_) | CheckOutcome::Failed(_) => None,
        }
    }
}

/// Why a commit did or did not start a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerDecision {
    /// Set by `apply`.
    pub at: TimestampMs,
    pub git_ref: String,
    pub commit: String,
    /// The first line of the commit's message.
    pub subject: String,
    /// Empty if the decision applies to all pipeline files.
    pub file: String,
    pub run: Option<RunName>,
    pub reason: String,
}

impl TriggerDecision {
    /// The reason of a run that a push started.
    pub(crate) const PUSH_REASON: &'static str = "push";
}
