//! Handles the pull requests that were opened, changed, commented on or closed since the last poll,
//! and those whose checks need another look.
//!
//! A *check* is the outcome of one pipeline file for a pull request's head, which the forge shows
//! as a commit status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_forge::{Forge, PullRequest};
use runyard_git::RemoteRefs;
use runyard_leader::triggers::NoRun;
use runyard_pipeline::Start;
use runyard_state::PollUpdate;
use runyard_state::entity::{self, CheckOutcome, CommitCheck, GroupName, PullRequestSeen, Run};
use runyard_types::{Digest, encode};

use super::pass::{ALL_FILES, CommitName, Failure, Poll, reason_of, short_id, summarize_reason};
use super::pull_reruns::{CLOSED_REASON, NextStep, is_unasked};
use super::pull_start::{FetchedPull, status_suffix};
use super::run_requests::{COMMENTS_UNREAD, RunComments};
use crate::repositories::problem::Problem;

/// What a repository's loop remembers about its pull requests. A new leader works without it.
#[derive(Debug, Default)]
pub(super) struct PullCache {
    /// IDs of `/runyard run` comments whose authors have no write access.
    pub(super) refused_comments: BTreeSet<u64>,
    /// The last pull request whose turn it was to have its comments read.
    pub(super) last_comment_turn: u64,
    /// By pull request and file, the occasion on which its check last got another look.
    pub(super) revisited: BTreeMap<(u64, String), String>,
    /// By pull request, the error that was last reported as delaying its run.
    delays: BTreeMap<u64, String>,
}

/// What became of the pipeline files of one pull request.
#[derive(Default)]
struct PullOutcome {
    /// The changed checks that no submission has recorded.
    checks: Vec<CommitCheck>,
    /// One sentence per file, for the answer to a `/runyard run` comment.
    answer: Vec<String>,
}

/// Returns the record of `pull`, with the comment cursors of `earlier`.
fn seen_record(pull: &PullRequest, earlier: &PullRequestSeen) -> PullRequestSeen {
    let labels: BTreeSet<&String> = pull.labels.iter().collect();
    PullRequestSeen {
        head: pull.head_commit.clone(),
        base: pull.target_branch.clone(),
        draft: pull.draft,
        labels: (!labels.is_empty()).then(|| Digest::of(&encode(&labels))),
        last_comment: earlier.last_comment,
        last_answered: earlier.last_answered,
    }
}

impl Poll<'_> {
    pub(super) async fn handle_pull_requests(
        &mut self,
        remote: &RemoteRefs,
    ) -> Result<(), Problem> {
        let (access, settings) = (&self.ctx.repository_access, &self.repository.settings);
        let forge = access.forge(
            &self.ctx.replicated.local_view().state,
            &self.repository_key,
            settings,
        )?;
        let Some(forge) = forge else { return Ok(()) };

        let open = forge.list_open_pull_requests().await?;
        if !self.repository.knows_pull_requests {
            self.record_existing(&open).await?;
        }
        self.handle_closed(&open).await?;

        let comment_turns = self.cache.pulls.take_comment_turns(&open);
        let mut renewals_left = self.renewals_allowed();
        for pull in &open {
            let has_turn = comment_turns.contains(&pull.number);
            let handling = self.handle_open(&forge, remote, pull, has_turn, &mut renewals_left);
            let result = Box::pin(handling).await;
            self.keep_problem(result);
        }
        Ok(())
    }

    /// Records the pull requests that are open at the first poll as handled.
    async fn record_existing(&mut self, open: &[PullRequest]) -> Result<(), Problem> {
        let reason = "the pull request is older than the connection to Runyard; its next commit \
                      starts a run";
        let unread = PullRequestSeen { last_comment: COMMENTS_UNREAD, ..Default::default() };
        for pull in open {
            let head = CommitName::unfetched(&pull.head_commit);
            self.record_no_run(&pull.head_ref, head, ALL_FILES, reason).await?;
            let (number, seen) = (pull.number, seen_record(pull, &unread));
            self.record(PollUpdate::PullRequest { number, seen, checks: Vec::new() }).await?;
        }

        self.record(PollUpdate::KnowsPullRequests).await?;
        self.flush_updates().await
    }

    fn unfinished_runs_of(&self, number: u64) -> Vec<Arc<Run>> {
        self.unfinished_runs(|run, _| {
            run.policy.pull_request().is_some_and(|origin| origin.number == number)
        })
    }

    /// Cancels the runs of closed pull requests. Each is forgotten only when they have ended, so
    /// that its comment is brought up to date.
    async fn handle_closed(&mut self, open: &[PullRequest]) -> Result<(), Problem> {
        let open: BTreeSet<u64> = open.iter().map(|pull| pull.number).collect();
        self.cache.pulls.revisited.retain(|(number, _), _| open.contains(number));
        self.cache.pulls.delays.retain(|number, _| open.contains(number));

        let recorded = self.repository.pull_requests.clone();
        for &number in recorded.keys().filter(|number| !open.contains(number)) {
            let runs = self.unfinished_runs_of(number);
            self.cancel(&runs, CLOSED_REASON).await?;
            if runs.is_empty() {
                self.record(PollUpdate::PullRequestGone(number)).await?;
                self.mirror.forget_ref(&format!("refs/pull/{number}/head")).await;
                self.mirror.forget_ref(&format!("refs/merge-requests/{number}/head")).await;
            }
        }
        self.flush_updates().await
    }

    /// Handles one pull request. With `has_comment_turn`, looks for new comments even if nothing else
    /// has changed.
    async fn handle_open(
        &mut self,
        forge: &Forge,
        remote: &RemoteRefs,
        pull: &PullRequest,
        has_comment_turn: bool,
        renewals_left: &mut usize,
    ) -> Result<(), Problem> {
        let base_ref = format!("refs/heads/{}", pull.target_branch);
        // The forge may be ahead of the refs that were listed. The next poll catches up.
        let Some(base_commit) = remote.refs.get(&base_ref) else { return Ok(()) };
        let recorded = self.repository.pull_requests.get(&pull.number).cloned().unwrap_or_default();
        // An interrupted poll may have started a run for a head that has since been replaced.
        let is_changed = seen_record(pull, &recorded.seen) != recorded.seen
            || recorded.checks.values().any(|check| check.commit != pull.head_commit);

        let mut comments = RunComments::new(forge, pull, &recorded.seen);
        if is_changed || has_comment_turn {
            let result = comments.read_new_requests(&self.repository_key, self.cache).await;
            self.keep_problem(result);
        }
        if recorded.seen.head == pull.head_commit {
            self.approve_by_comment(&mut comments, &recorded).await?;
        }

        let are_all_due = is_changed
            || comments.new_request().is_some()
            || recorded.checks.values().any(is_waiting)
                && comments.requested_by(self.cache).await?.is_some();
        let revisits = self.files_to_revisit(pull, &recorded, base_commit, renewals_left);
        let mut due_files = self.repository.settings.files.clone();
        due_files.retain(|path| are_all_due || revisits.contains_key(path));

        let mut outcome = PullOutcome::default();
        if !due_files.is_empty() {
            outcome = self.judge(pull, &recorded, base_commit, &due_files, &mut comments).await?;
            self.cancel_outdated_runs(pull).await?;
            self.cache.pulls.delays.remove(&pull.number);
        }

        // The answers come first, so that an interrupted poll repeats them rather than loses them.
        for reply in comments.replies(&outcome.answer) {
            self.record(reply).await?;
        }
        let (number, seen) = (pull.number, seen_record(pull, &comments.cursors()));
        if seen != recorded.seen || !outcome.checks.is_empty() {
            self.record(PollUpdate::PullRequest { number, seen, checks: outcome.checks }).await?;
        }
        let revisited = revisits.into_iter().map(|(path, occasion)| ((number, path), occasion));
        self.cache.pulls.revisited.extend(revisited);
        Ok(())
    }

    /// Starts the runs of `due_files`, or finds why there are none.
    async fn judge(
        &mut self,
        pull: &PullRequest,
        recorded: &entity::PullRequest,
        base_commit: &str,
        due_files: &[String],
        comments: &mut RunComments<'_>,
    ) -> Result<PullOutcome, Problem> {
        let mut fetched = match self.fetch_pull_request(pull, base_commit).await {
            Ok(fetched) => fetched,
            Err(Failure::Retry(problem)) => return Err(problem),
            Err(Failure::NoRun(no_run)) => {
                return self.refuse(pull, base_commit, reason_of(&no_run)).await;
            }
        };
        if pull.fork_owner.is_some() || waits_for_comments(&fetched) {
            fetched.requested_by = comments.requested_by(self.cache).await?;
        }

        // A request outranks `[skip ci]`.
        if comments.new_request().is_some() {
            fetched.head.message.clear();
        }

        let suffix = status_suffix(&self.repository, &pull.target_branch);
        let last_valid_files = self.last_valid_files(&fetched).await?;
        let sources = [&*fetched.base_files, &*fetched.head_files, &*last_valid_files];
        let mut names = self.status_names(&sources, &suffix);
        names.retain(|path, _| due_files.contains(path));

        let mut outcome = PullOutcome::default();
        for (path, status_name) in names {
            let request = comments.new_request_for(&path);
            let step = self.next_step(pull, recorded, &path, &status_name, request);
            let is_renewal = matches!(&step, NextStep::Start(rerun) if is_unasked(rerun.as_ref()));
            let result = match step {
                NextStep::Keep(run) => {
                    Err(NoRun::Reported(CheckOutcome::Run { run, gate_approver: None }).into())
                }
                NextStep::Start(rerun) => {
                    self.start_pull_request(&mut fetched, &path, &status_name, rerun).await
                }
            };

            let previous = recorded.checks.get(&path).filter(|it| it.commit == pull.head_commit);
            let no_run = match result {
                Err(Failure::Retry(problem)) => {
                    let has_result = previous.is_some_and(|check| !is_waiting(check));
                    let status = (!has_result).then_some((path, status_name, &recorded.seen));
                    self.report_delay(pull, status, comments, &problem).await?;
                    return Err(problem);
                }
                Err(Failure::NoRun(no_run)) => no_run,
                Ok(()) => {
                    comments.mark_used();
                    let current = self.repository.pull_requests.get(&pull.number);
                    let run = current.and_then(|current| current.checks.get(&path)?.run());
                    outcome.answer.extend(run.map(|run| format!("Started {run} for {path}.")));
                    continue;
                }
            };
            if let NoRun::Reported(CheckOutcome::Run { run, .. }) = &no_run {
                comments.mark_used();
                outcome.answer.push(format!("{run} is already in progress for {path}."));
            } else {
                let reason = reason_of(&no_run).lines().next().unwrap_or_default();
                outcome.answer.push(format!("No run for {path}: {reason}."));
            }

            if leaves_check_as_is(previous, &no_run, is_renewal) {
                continue;
            }
            let head = (&fetched.head).into();
            self.record_no_run(&pull.head_ref, head, &path, reason_of(&no_run)).await?;
            if let NoRun::Reported(reported) = no_run {
                let (file, commit) = (path, pull.head_commit.clone());
                outcome.checks.push(CommitCheck { file, status_name, commit, outcome: reported });
            }
        }
        Ok(outcome)
    }

    /// Says why a run cannot start yet: in the answers to new requests, and in the check with the
    /// file and name in `status`. That also holds the old record, which keeps the pull request due.
    async fn report_delay(
        &mut self,
        pull: &PullRequest,
        status: Option<(String, String, &PullRequestSeen)>,
        comments: &RunComments<'_>,
        problem: &Problem,
    ) -> Result<(), Problem> {
        let reason = format!("the run cannot start yet: {}", summarize_reason(&problem.error));
        let occasion = format!("{} {:?} {reason}", pull.head_commit, comments.new_request());
        if self.cache.pulls.delays.insert(pull.number, occasion.clone()) == Some(occasion) {
            return Ok(());
        }

        for reply in comments.replies(&[format!("Accepted, but {reason}.")]) {
            self.record(reply).await?;
        }
        let Some((file, status_name, seen)) = status else { return Ok(()) };
        let (commit, outcome) = (pull.head_commit.clone(), CheckOutcome::Waiting(reason));
        // The record drops every check that is not of its own head, and is not given again.
        let recorded = self.repository.pull_requests.get(&pull.number);
        let others = recorded.into_iter().flat_map(|recorded| recorded.checks.values());
        let mut checks =
            Vec::from_iter(others.filter(|it| it.commit == commit && it.file != file).cloned());
        checks.push(CommitCheck { file, status_name, commit, outcome });
        self.record(PollUpdate::PullRequest { number: pull.number, seen: seen.clone(), checks })
            .await
    }

    /// Fails the checks of a head that can never be fetched, so that no later poll tries again.
    async fn refuse(
        &mut self,
        pull: &PullRequest,
        base_commit: &str,
        reason: &str,
    ) -> Result<PullOutcome, Problem> {
        let files = self.files_at(base_commit).await?;
        let suffix = status_suffix(&self.repository, &pull.target_branch);
        let status_names = self.status_names(&[&files], &suffix);
        let checks = status_names.into_iter().map(|(file, status_name)| CommitCheck {
            file,
            status_name,
            commit: pull.head_commit.clone(),
            outcome: CheckOutcome::Failed(reason.to_owned()),
        });

        let head = CommitName::unfetched(&pull.head_commit);
        self.record_no_run(&pull.head_ref, head, ALL_FILES, reason).await?;
        Ok(PullOutcome { checks: checks.collect(), answer: vec![format!("No run: {reason}.")] })
    }

    /// Cancels the runs of earlier heads, also if the new head starts none. A file with its own
    /// `concurrency:` keeps them.
    async fn cancel_outdated_runs(&self, pull: &PullRequest) -> Result<(), Problem> {
        let mut runs = self.unfinished_runs_of(pull.number);
        runs.retain(|run| {
            let mut groups = run.policy.groups.iter();
            run.git.commit != pull.head_commit
                && groups.any(|group| matches!(group.name, GroupName::PullRequest { .. }))
        });
        self.cancel(&runs, &format!("replaced by commit {}", short_id(&pull.head_commit))).await
    }
}

fn is_waiting(check: &CommitCheck) -> bool {
    matches!(check.outcome, CheckOutcome::Waiting(_))
}

/// Returns whether a pipeline file of the base branch has `start: comment`.
fn waits_for_comments(fetched: &FetchedPull<'_>) -> bool {
    let pipelines = fetched.base_files.values().filter_map(|file| file.pipeline());
    let mut triggers = pipelines.filter_map(|pipeline| pipeline.triggers.pull_request.as_ref());
    triggers.any(|trigger| trigger.start == Start::Comment)
}

/// Returns whether `no_run` is nothing new for the head's `previous` check.
fn leaves_check_as_is(previous: Option<&CommitCheck>, no_run: &NoRun, is_renewal: bool) -> bool {
    let (Some(previous), NoRun::Reported(outcome)) = (previous, no_run) else { return false };
    match outcome {
        // Compare only the run: recording it again would lose its `gate_approver`.
        CheckOutcome::Run { run, .. } => previous.run() == Some(run),
        // An outdated verdict says more than the reason why its renewal has to wait.
        CheckOutcome::Waiting(_) if is_renewal => true,
        _ => previous.outcome == *outcome,
    }
}
