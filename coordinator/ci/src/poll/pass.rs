//! One poll of one repository, and the steps that its parts share.
//!
//! A *finding* is a `PollUpdate`: something that the poll records in the replicated state.

use std::sync::Arc;

use runyard_git::{Commit, GitError, Mirror, RemoteRefs};
use runyard_leader::triggers::{NoRun, is_release_ref};
use runyard_replication::ProposalError;
use runyard_state::entity::{
    CheckOutcome, Repository, RepositoryRef, Run, RunTrigger, TriggerDecision, TriggerSource,
};
use runyard_state::{CancelRun, Command, PollUpdate, RecordPoll};
use runyard_support::truncate_with_ellipsis;
use runyard_types::encode;
use tokio::sync::Semaphore;

use super::blocked::{delay, report_delays};
use super::delays::Delays;
use super::files::PipelineFiles;
use super::pull_requests::PullCache;
use super::warnings::TreeFindings;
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
    pub(super) pulls: PullCache,
    /// When the next schedule fires, in Unix milliseconds.
    pub(super) next_firing_ms: Option<u64>,
    pub(super) delays: Delays,
    pub(super) tree_findings: Option<TreeFindings>,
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
    /// Why the recorded head of the default branch may be out of date.
    pub(super) stale_head_problem: Option<Problem>,
    updates: Vec<PollUpdate>,
    update_bytes: usize,
    problems: Vec<Problem>,
}

impl<'a> Poll<'a> {
    pub(super) fn new(
        ctx: &'a CiContext,
        repository: Arc<Repository>,
        mirror: Mirror,
        cache: &'a mut PollCache,
    ) -> Self {
        Self {
            ctx,
            repository_key: (repository.project.clone(), repository.name.clone()),
            repository,
            mirror,
            cache,
            transfer_permits: &ctx.repository_access.transfer_permits,
            stale_head_problem: None,
            updates: Vec::new(),
            update_bytes: 0,
            problems: Vec::new(),
        }
    }

    /// Polls `repository`, and returns what went wrong. A part that fails does not stop the others.
    pub(super) async fn run(
        ctx: &'a CiContext,
        repository: Arc<Repository>,
        cache: &'a mut PollCache,
    ) -> Vec<Problem> {
        cache.next_firing_ms = None;
        let key = (repository.project.clone(), repository.name.clone());
        let access = &ctx.repository_access;
        let mirror =
            access.mirror(&ctx.replicated.local_view().state, &key, &repository.settings).await;
        let mirror = match mirror {
            Ok(mirror) => mirror,
            Err(problem) => {
                cache.delays.add(TriggerSource::Poll, delay(&problem));
                let reported = report_delays(ctx, &key, &mut cache.delays).await;
                return std::iter::once(problem).chain(reported.err()).collect();
            }
        };

        let mut poll = Self::new(ctx, repository, mirror, cache);
        match poll.mirror.list_refs().await {
            Ok(remote) => {
                let result = poll.handle_pushes(&remote).await;
                poll.keep_poll_problem(result);
                poll.stale_head_problem = poll.check_default_head(&remote).err();
                let result = Box::pin(poll.record_release_scopes()).await;
                poll.keep_problem(result);
                let result = poll.handle_pull_requests(&remote).await;
                poll.keep_poll_problem(result);
            }
            Err(error) => {
                let is_app = poll.repository.settings.github_app.is_some();
                let problem = if is_app && error.is_credential_refused() {
                    access.discard_app_token(&key);
                    let remedy = "the next poll gets a new token; if this lasts, check the GitHub App's installation";
                    Problem::new(error.to_string(), remedy)
                } else {
                    Problem::from(error)
                };
                poll.stale_head_problem = Some(problem.clone());
                poll.keep_poll_problem(Err(problem));
            }
        }

        let result = poll.reserve_notify_secrets().await;
        poll.keep_problem(result);
        let result = poll.handle_schedules().await;
        poll.keep_poll_problem(result);
        let result = poll.handle_data_triggers().await;
        poll.keep_poll_problem(result);
        let result = poll.review_default_branch().await;
        poll.keep_problem(result);

        let result = poll.flush_updates().await;
        poll.keep_problem(result);
        let result = report_delays(ctx, &poll.repository_key, &mut poll.cache.delays).await;
        poll.keep_problem(result);
        poll.problems
    }

    /// Checks that the default branch's head in `remote` is the recorded one.
    fn check_default_head(&self, remote: &RemoteRefs) -> Result<(), Problem> {
        let listed = Self::default_head(remote).map(|(git_ref, head)| (git_ref, head.clone()));
        if listed == self.recorded_default_head() {
            return Ok(());
        }

        // The default branch is handled first, so its problem is the first.
        Err(self.problems.first().cloned().unwrap_or_else(|| {
            Problem::transient("the newest commit of the default branch has not been fetched yet")
        }))
    }

    /// Updates the webhooks, the blocked triggers and the warnings from the default branch's files.
    async fn review_default_branch(&mut self) -> Result<(), Problem> {
        let files = self.default_branch_files().await?;
        self.publish_pipelines(&files);
        // A newer commit that is still being handled may already have recorded its webhooks.
        if self.stale_head_problem.is_none() || self.repository.webhooks.is_empty() {
            self.record_webhooks(&files).await?;
        }
        self.unblock_removed_triggers(&files).await?;
        self.update_warnings(&files).await
    }

    /// Publishes the pipeline of each of the default branch's files.
    fn publish_pipelines(&self, files: &PipelineFiles) {
        let declared = files.iter().map(|(path, file)| {
            let pipeline = file.valid(path).map(|file| &file.parsed.pipeline);
            let pipeline = pipeline.map_err(|reason| summarize_reason(&reason));
            (path.clone(), pipeline.map(|it| Arc::new(it.clone())))
        });
        let status = self.ctx.repositories.status_channel(&self.repository_key);
        status.send_modify(|status| status.files = declared.collect());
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
        let decision = TriggerDecision {
            git_ref: git_ref.to_owned(),
            commit: commit.id.to_owned(),
            subject: truncate_with_ellipsis(commit.subject, TEXT_BYTES_MAX),
            file: file.to_owned(),
            reason: summarize_reason(reason),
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

    /// Returns whether `git_ref` is a release ref or the default branch.
    pub(super) fn affects_releases(&self, git_ref: &str) -> bool {
        self.is_default_branch(git_ref) || self.is_release_ref(git_ref)
    }

    pub(super) fn is_default_branch(&self, git_ref: &str) -> bool {
        let branch = git_ref.strip_prefix("refs/heads/");
        branch.is_some() && branch == self.repository.default_branch.as_deref()
    }

    /// Returns the principal for which the repository's runs act.
    pub(super) fn principal(&self) -> String {
        format!("repository:{}", self.repository.name)
    }

    /// Returns the unfinished runs that the repository's events started, and that `predicate` selects.
    pub(super) fn unfinished_runs(
        &self,
        predicate: impl Fn(&Run, &RunTrigger) -> bool,
    ) -> Vec<Arc<Run>> {
        let view = self.ctx.replicated.local_view();
        let runs = view.state.runs.values();
        runs.filter(|run| run.project == self.repository.project && !run.state.is_final())
            .filter(|run| {
                let trigger = run.policy.automatic_trigger();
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

/// Shortens a reason to one line.
pub(super) fn summarize_reason(reason: &str) -> String {
    // A rendered diagnostic starts with its message and its location.
    let lines: Vec<&str> = reason.lines().take(2).map(str::trim).collect();
    truncate_with_ellipsis(&lines.join(" "), 2 * TEXT_BYTES_MAX)
}

/// Abbreviates a commit ID for a message.
pub(super) fn short_id(commit: &str) -> &str {
    commit.get(..12).unwrap_or(commit)
}
