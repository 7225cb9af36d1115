//! One poll of one repository, and the steps that its parts share.
//!
//! A *finding* is a `PollUpdate`: something that the poll records in the replicated state.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_git::{Commit, GitError, Mirror, RemoteRefs};
use runyard_leader::triggers::{NoRun, is_release_ref};
use runyard_replication::ProposalError;
use runyard_state::entity::{
    CheckOutcome, Repository, RepositoryRef, Run, RunTrigger, TriggerDecision,
};
use runyard_state::{CancelRun, Command, PollUpdate, RecordPoll};
use runyard_support::truncate_with_ellipsis;
use runyard_types::encode;
use tokio::sync::Semaphore;

use super::files::PipelineFiles;
use crate::context::CiContext;
use crate::repositories::problem::Problem;

/// Size at which the findings of a poll are proposed: a quarter of the limit of a Raft log entry.
const UPDATE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of distinct problems that a poll reports.
const PROBLEMS_MAX: usize = 10;
/// Maximum length of a commit's subject, and of a decision's reason, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 300;
/// The `file` of a decision that applies to all pipeline files.
pub(super) const ALL_FILES: &str = "";

/// What a repository's loop keeps between polls. All of it can be found again.
#[derive(Debug, Default)]
pub(super) struct PollCache {
    /// A head of the default branch, and its pipeline files.
    pub(super) default_branch_files: Option<(String, Arc<PipelineFiles>)>,
    /// IDs of `/runyard run` comments whose authors have no write access.
    pub(super) refused_comments: BTreeSet<u64>,
    /// When the next schedule fires, in Unix milliseconds.
    pub(super) next_firing_ms: Option<u64>,
}

/// Why a commit could not be handled.
#[derive(Debug)]
pub(super) enum Failure {
    /// The next poll tries again.
    Retry(Problem),
    /// The commit starts no run.
    NoRun(NoRun),
}

impl Failure {
    /// Returns the failure of a commit that can never run.
    pub(super) fn invalid(reason: impl Into<String>) -> Self {
        Self::NoRun(NoRun::Reported(CheckOutcome::Failed(reason.into())))
    }

    pub(super) fn ignored(reason: impl Into<String>) -> Self {
        Self::NoRun(NoRun::Ignored(reason.into()))
    }
}

impl From<GitError> for Failure {
    fn from(error: GitError) -> Self {
        if error.is_permanent() {
            Self::invalid(format!("{error}; {}", error.remedy()))
        } else {
            Self::Retry(error.into())
        }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::Retry(problem)
    }
}

impl From<NoRun> for Failure {
    fn from(no_run: NoRun) -> Self {
        Self::NoRun(no_run)
    }
}

/// A poll in progress.
pub(super) struct Poll<'a> {
    pub(super) ctx: &'a CiContext,
    pub(super) repository_key: RepositoryRef,
    /// The repository as of the last time that findings were recorded.
    pub(super) repository: Arc<Repository>,
    pub(super) mirror: Mirror,
    pub(super) cache: &'a mut PollCache,
    pub(super) transfer_permits: &'a Semaphore,
    updates: Vec<PollUpdate>,
    update_bytes: usize,
    problems: Vec<Problem>,
}

impl<'a> Poll<'a> {
    /// Polls `repository`, and returns what went wrong. A part that fails does not stop the others.
    pub(super) async fn run(
        ctx: &'a CiContext,
        repository: Arc<Repository>,
        cache: &'a mut PollCache,
        transfers: &'a Semaphore,
    ) -> Vec<Problem> {
        cache.next_firing_ms = None;
        let key = (repository.project.clone(), repository.name.clone());
        let view = ctx.replicated.local_view();
        let mirror = match ctx.repository_access.mirror(&view.state, &key, &repository.settings) {
            Ok(mirror) => mirror,
            Err(problem) => return vec![problem],
        };
        drop(view);

        let mut poll = Self {
            ctx,
            repository_key: key,
            repository,
            mirror,
            cache,
            transfer_permits: transfers,
            updates: Vec::new(),
            update_bytes: 0,
            problems: Vec::new(),
        };

        match poll.mirror.list_refs().await {
            Ok(remote) => {
                let result = poll.handle_pushes(&remote).await;
                poll.keep_problem(result);
                let result = poll.handle_pull_requests(&remote).await;
                poll.keep_problem(result);
            }
            Err(error) => poll.keep_problem(Err(error.into())),
        }

        let result = poll.reserve_notify_secrets().await;
        poll.keep_problem(result);
        // Schedules need only the mirror, so they fire while the git server is down.
        let result = poll.handle_schedules().await;
        poll.keep_problem(result);
        let result = poll.handle_data_triggers().await;
        poll.keep_problem(result);

        let result = poll.flush_updates().await;
        poll.keep_problem(result);
        poll.problems
    }

    /// Keeps the error of `result`, if any, for `runyard repos get`.
    pub(super) fn keep_problem(&mut self, result: Result<(), Problem>) {
        if let Err(problem) = result
            && self.problems.len() < PROBLEMS_MAX
            && !self.problems.contains(&problem)
        {
            self.problems.push(problem);
        }
    }

    /// Adds a finding, which the next [`Self::flush_updates`] records at the latest.
    pub(super) async fn record(&mut self, update: PollUpdate) -> Result<(), Problem> {
        self.update_bytes += encode(&update).len();
        self.updates.push(update);
        if self.update_bytes >= UPDATE_BYTES_MAX { self.flush_updates().await } else { Ok(()) }
    }

    /// Records the findings so far in the replicated state.
    pub(super) async fn flush_updates(&mut self) -> Result<(), Problem> {
        if !self.updates.is_empty() {
            // They stay on failure, so that no later finding is recorded without them.
            let command = RecordPoll {
                repository: self.repository_key.clone(),
                updates: self.updates.clone(),
            };
            self.ctx.replicated.propose(Command::RecordPoll(command)).await?;
            self.updates = Vec::new();
            self.update_bytes = 0;
        }

        if let Some(current) =
            self.ctx.replicated.local_view().state.ci.repositories.get(&self.repository_key)
        {
            self.repository = Arc::clone(current);
        }
        Ok(())
    }

    /// Records why a commit started no run of the pipeline file `file`, or of [`ALL_FILES`].
    pub(super) async fn record_no_run(
        &mut self,
        git_ref: &str,
        commit: CommitName<'_>,
        file: &str,
        reason: &str,
    ) -> Result<(), Problem> {
        // A rendered diagnostic starts with its message and its location.
        let reason: Vec<&str> = reason.lines().take(2).map(str::trim).collect();
        let decision = TriggerDecision {
            git_ref: git_ref.to_owned(),
            commit: commit.id.to_owned(),
            subject: truncate_with_ellipsis(commit.subject, TEXT_BYTES_MAX),
            file: file.to_owned(),
            reason: truncate_with_ellipsis(&reason.join(" "), 2 * TEXT_BYTES_MAX),
            ..TriggerDecision::default()
        };
        self.record(PollUpdate::Decision(decision)).await
    }

    /// Fetches those of the (ref, commit) pairs that the mirror lacks.
    pub(super) async fn fetch(&self, refs: &[(String, String)]) -> Result<(), GitError> {
        let _permit = self.transfer_permits.acquire().await;
        self.mirror.fetch(refs).await
    }

    /// Returns a commit of `git_ref`, fetching it if needed. `None` if the ref has moved on, or does
    /// not point to a commit.
    pub(super) async fn fetch_commit(
        &self,
        git_ref: &str,
        id: &str,
    ) -> Result<Option<Commit>, GitError> {
        if let Some(commit) = self.mirror.commit(id).await? {
            return Ok(Some(commit));
        }
        self.fetch(&[(git_ref.to_owned(), id.to_owned())]).await?;
        self.mirror.commit(id).await
    }

    /// Returns the paths that `head` changes since it branched from `base`, if they are related.
    pub(super) async fn changed_paths_since(
        &self,
        base: &str,
        head: &str,
    ) -> Result<Option<Vec<String>>, GitError> {
        match self.mirror.merge_base(base, head).await? {
            Some(common) => self.mirror.changed_paths(&common, head).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the full name of the default branch and its head in `remote`.
    pub(super) fn default_head(remote: &RemoteRefs) -> Option<(String, &String)> {
        let git_ref = format!("refs/heads/{}", remote.default_branch.as_ref()?);
        let head = remote.refs.get(&git_ref)?;
        Some((git_ref, head))
    }

    pub(super) fn is_release_ref(&self, git_ref: &str) -> bool {
        let Repository { settings, default_branch, .. } = &*self.repository;
        is_release_ref(&settings.release_refs, default_branch.as_deref(), git_ref)
    }

    /// Returns the principal for which the repository's runs act.
    pub(super) fn principal(&self) -> String {
        format!("repository:{}", self.repository.name)
    }

    /// Returns the repository's unfinished runs that `predicate` selects.
    pub(super) fn unfinished_runs(
        &self,
        predicate: impl Fn(&Run, &RunTrigger) -> bool,
    ) -> Vec<Arc<Run>> {
        let view = self.ctx.replicated.local_view();
        let runs = view.state.runs.values();
        runs.filter(|run| run.project == self.repository.project && !run.state.is_final())
            .filter(|run| {
                let trigger = run.policy.trigger.as_deref();
                trigger.is_some_and(|trigger| {
                    trigger.repository == self.repository.name && predicate(run, trigger)
                })
            })
            .cloned()
            .collect()
    }

    pub(super) async fn cancel(&self, runs: &[Arc<Run>], reason: &str) -> Result<(), Problem> {
        for run in runs.iter().filter(|run| run.cancelled.is_none()) {
            let command = CancelRun {
                project: run.project.clone(),
                run: run.name.clone(),
                reason: reason.to_owned(),
                principal: self.principal(),
            };
            match self.ctx.replicated.propose(Command::CancelRun(command)).await {
                // A refusal means that the run has just finished.
                Ok(_) | Err(ProposalError::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// A commit as a decision names it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommitName<'a> {
    pub(super) id: &'a str,
    /// Empty if the commit has not been fetched.
    pub(super) subject: &'a str,
}

impl<'a> CommitName<'a> {
    pub(super) fn unfetched(id: &'a str) -> Self {
        Self { id, subject: "" }
    }
}

impl<'a> From<&'a Commit> for CommitName<'a> {
    fn from(commit: &'a Commit) -> Self {
        Self { id: &commit.id, subject: &commit.subject }
    }
}

/// Returns the reason that `no_run` gives.
pub(super) fn reason_of(no_run: &NoRun) -> &str {
    match no_run {
        NoRun::Ignored(reason)
        | NoRun::Reported(
            CheckOutcome::Skipped(reason)
            | CheckOutcome::Waiting(reason)
            | CheckOutcome::Failed(reason),
        ) => reason,
        NoRun::Reported(CheckOutcome::Run { .. }) => "the commit has already started a run",
    }
}

/// Abbreviates a commit ID for a message.
pub(super) fn short_id(commit: &str) -> &str {
    commit.get(..12).unwrap_or(commit)
}
