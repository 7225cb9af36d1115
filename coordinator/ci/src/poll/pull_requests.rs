//! Handles the pull requests that were opened, changed or closed since the last poll.
//!
//! A *check* is the outcome of one pipeline file for a pull request's head, which the forge shows
//! as a commit status.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_forge::{Forge, PullRequest};
use runyard_git::{Commit, RemoteRefs};
use runyard_leader::triggers::{Change, NoRun, PullRequestFacts, decide_pull_request};
use runyard_pipeline::{Pipeline, PullRequestTrigger, StageKind, Start};
use runyard_state::PollUpdate;
use runyard_state::entity::{
    CheckOutcome, CommitCheck, GroupName, PullRequestOrigin, PullRequestSeen, Run, RunTrigger,
    TriggerEvent,
};
use runyard_types::{Digest, StageName, encode};

use super::files::{PipelineFile, commit_status_names};
use super::pass::{ALL_FILES, CommitName, Failure, Poll, reason_of, short_id};
use super::run_requests::{COMMENTS_UNREAD, RunComments};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// A pull request whose commits are in the mirror.
struct FetchedPull<'a> {
    pull: &'a PullRequest,
    head: &'a Commit,
    base_commit: &'a str,
    /// The user who asked for the run with a `/runyard run` comment.
    requested_by: Option<&'a str>,
}

fn seen_record(pull: &PullRequest, last_comment: u64) -> PullRequestSeen {
    let labels: BTreeSet<&String> = pull.labels.iter().collect();
    PullRequestSeen {
        head: pull.head_commit.clone(),
        base: pull.target_branch.clone(),
        draft: pull.draft,
        labels: (!labels.is_empty()).then(|| Digest::of(&encode(&labels))),
        last_comment,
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
        // The first poll only records the pull requests that are already open.
        if !self.repository.knows_pull_requests {
            for pull in &open {
                let reason = "the pull request is older than the connection to Runyard; its next \
                              commit starts a run";
                self.record_no_run(
                    &pull.head_ref,
                    CommitName::unfetched(&pull.head_commit),
                    ALL_FILES,
                    reason,
                )
                .await?;
                let seen = seen_record(pull, COMMENTS_UNREAD);
                self.record(PollUpdate::PullRequest {
                    number: pull.number,
                    seen,
                    checks: Vec::new(),
                })
                .await?;
            }
            return self.record(PollUpdate::KnowsPullRequests).await;
        }

        self.handle_closed(&open).await?;
        for pull in &open {
            let result = self.handle_open(&forge, remote, pull).await;
            self.keep_problem(result);
        }
        Ok(())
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
        let recorded = self.repository.pull_requests.clone();
        for &number in recorded.keys().filter(|number| !open.contains(number)) {
            let runs = self.unfinished_runs_of(number);
            self.cancel(&runs, "its pull request was closed").await?;
            if runs.is_empty() {
                self.record(PollUpdate::PullRequestGone(number)).await?;
                self.mirror.forget_ref(&format!("refs/pull/{number}/head")).await;
                self.mirror.forget_ref(&format!("refs/merge-requests/{number}/head")).await;
            }
        }
        Ok(())
    }

    async fn handle_open(
        &mut self,
        forge: &Forge,
        remote: &RemoteRefs,
        pull: &PullRequest,
    ) -> Result<(), Problem> {
        let recorded = self.repository.pull_requests.get(&pull.number).cloned().unwrap_or_default();
        let mut comments = RunComments::new(forge, pull, &recorded.seen);
        // An interrupted poll may have started a run for a head that has since been replaced.
        let is_current = recorded.checks.values().all(|check| check.commit == pull.head_commit);
        if is_current && seen_record(pull, recorded.seen.last_comment) == recorded.seen {
            self.approve_by_comment(&mut comments, &recorded).await?;
            let mut outcomes = recorded.checks.values().map(|check| &check.outcome);
            if !outcomes.any(|outcome| matches!(outcome, CheckOutcome::Waiting(_)))
                || comments.requested_by(self.cache).await?.is_none()
            {
                return Ok(());
            }
        }

        let base_ref = format!("refs/heads/{}", pull.target_branch);
        // The forge may be ahead of the refs that were listed. The next poll catches up.
        let Some(base_commit) = remote.refs.get(&base_ref) else { return Ok(()) };
        // Anyone who can push can create a base branch with a weaker gate, so a pull request into
        // another branch must not set the status that the default branch requires.
        let is_default = remote.default_branch.as_ref() == Some(&pull.target_branch);
        let status_suffix =
            if is_default { String::new() } else { format!(" (into {})", pull.target_branch) };

        let base = self.fetch_commit(&base_ref, base_commit).await?;
        let head = match self.fetch_commit(&pull.head_ref, &pull.head_commit).await {
            Err(error) if error.is_permanent() => {
                let reason = format!("{error}; {}", error.remedy());
                return self.refuse(pull, base_commit, &status_suffix, &reason).await;
            }
            head => head?,
        };
        let (Some(_), Some(head)) = (base, head) else {
            let error = format!(
                "commit {} of pull request #{} is not available yet",
                short_id(&pull.head_commit),
                pull.number
            );
            return Err(Problem::transient(error));
        };

        let base_files = self.files_at(base_commit).await?;
        let files = self.files_at(&head.id).await?;
        let mut triggers =
            base_files.values().filter_map(|file| file.pipeline()?.triggers.pull_request.as_ref());
        let requested_by = if pull.fork_owner.is_some()
            || triggers.any(|trigger| trigger.start == Start::Comment)
        {
            comments.requested_by(self.cache).await?
        } else {
            None
        };
        let requested_by = requested_by.as_deref();
        let fetched = FetchedPull { pull, head: &head, base_commit, requested_by };

        let paths = self.repository.settings.files.clone();
        let mut checks = Vec::new();
        for (path, status_name) in
            commit_status_names(&paths, &[&base_files, &files], &status_suffix)
        {
            let [base, file] = [&base_files, &files]
                .map(|files| files.get(&path).unwrap_or(&PipelineFile::Missing));
            let no_run =
                match self.start_pull_request(&fetched, &path, &status_name, base, file).await {
                    Ok(()) => {
                        comments.mark_used();
                        continue;
                    }
                    Err(Failure::Retry(problem)) => return Err(problem),
                    Err(Failure::NoRun(no_run)) => no_run,
                };

            let previous = recorded.checks.get(&path).filter(|check| check.commit == head.id);
            let is_recorded = |outcome: &CheckOutcome| match (outcome, previous) {
                // Compare only the run: recording it again would lose its `gate_approver`.
                (CheckOutcome::Run { run, .. }, Some(previous)) => previous.run() == Some(run),
                (_, previous) => previous.is_some_and(|previous| previous.outcome == *outcome),
            };
            if matches!(&no_run, NoRun::Reported(outcome) if is_recorded(outcome)) {
                continue;
            }
            self.record_no_run(&pull.head_ref, (&head).into(), &path, reason_of(&no_run)).await?;
            if let NoRun::Reported(outcome) = no_run {
                checks.push(CommitCheck {
                    file: path,
                    status_name,
                    commit: head.id.clone(),
                    outcome,
                });
            }
        }

        self.cancel_outdated_runs(pull).await?;
        let seen = seen_record(pull, comments.cursor());
        if seen != recorded.seen || !checks.is_empty() {
            self.record(PollUpdate::PullRequest { number: pull.number, seen, checks }).await?;
        }
        Ok(())
    }

    /// Fails the checks of a head that can never be fetched, so that no later poll tries again.
    async fn refuse(
        &mut self,
        pull: &PullRequest,
        base_commit: &str,
        status_suffix: &str,
        reason: &str,
    ) -> Result<(), Problem> {
        let files = self.files_at(base_commit).await?;
        let status_names =
            commit_status_names(&self.repository.settings.files, &[&files], status_suffix);
        let checks = status_names.into_iter().map(|(file, status_name)| CommitCheck {
            file,
            status_name,
            commit: pull.head_commit.clone(),
            outcome: CheckOutcome::Failed(reason.to_owned()),
        });
        let update = PollUpdate::PullRequest {
            number: pull.number,
            seen: seen_record(pull, COMMENTS_UNREAD),
            checks: checks.collect(),
        };

        self.record_no_run(
            &pull.head_ref,
            CommitName::unfetched(&pull.head_commit),
            ALL_FILES,
            reason,
        )
        .await?;
        self.cancel_outdated_runs(pull).await?;
        self.record(update).await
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

    /// Starts the run of one file, or returns why there is none. The triggers are those of `base`.
    async fn start_pull_request(
        &mut self,
        fetched: &FetchedPull<'_>,
        path: &str,
        status_name: &str,
        base: &PipelineFile,
        file: &PipelineFile,
    ) -> Result<(), Failure> {
        let FetchedPull { pull, head, base_commit, requested_by } = *fetched;
        let is_fork = pull.fork_owner.is_some();
        let mut origin = PullRequestOrigin {
            number: pull.number,
            base: pull.target_branch.clone(),
            fork: is_fork,
            ..Default::default()
        };
        let key =
            TriggerEvent::PullRequest(origin.clone()).dedup_key(path, &pull.head_ref, &head.id);
        if let Some(run) = self.repository.started.get(&key).cloned() {
            return Err(NoRun::Reported(CheckOutcome::Run { run, gate_approver: None }).into());
        }

        // A pull request that repairs an invalid file must be able to pass its required check.
        let repair_trigger = PullRequestTrigger::default();
        let pull_trigger = match base {
            PipelineFile::Invalid(_) if is_fork => {
                return Err(Failure::invalid(format!(
                    "pull requests from forks do not run while {path} is invalid on the base \
                     branch; a maintainer must repair it first"
                )));
            }
            PipelineFile::Invalid(_) => Some(&repair_trigger),
            _ => base.pipeline().and_then(|pipeline| pipeline.triggers.pull_request.as_ref()),
        };
        let pull_trigger = pull_trigger.ok_or_else(|| {
            Failure::ignored("the base branch has no `triggers.pull_request` in this file")
        })?;

        let paths = if pull_trigger.paths.is_empty() {
            None
        } else {
            self.changed_paths_since(base_commit, &head.id).await?
        };
        let facts = PullRequestFacts {
            base: &pull.target_branch,
            fork: is_fork,
            draft: pull.draft,
            labels: &pull.labels,
            requested_by,
        };
        let change =
            Change { message: &head.message, paths: paths.as_deref(), pipeline_file: path };
        origin.approval = decide_pull_request(pull_trigger, facts, change)?;
        let file = file.valid(path).map_err(Failure::invalid)?;
        origin.changed_gates = changed_gates(&file.parsed.pipeline, base.pipeline());

        let trigger = RunTrigger {
            repository: self.repository.name.clone(),
            file: path.to_owned(),
            git_ref: pull.head_ref.clone(),
            commit: head.id.clone(),
            event: TriggerEvent::PullRequest(origin),
            status_name: status_name.to_owned(),
            withheld_secrets: BTreeSet::new(),
            warnings: Vec::new(),
        };
        // No branch of the repository can have a colon in its name.
        let branch = match &pull.fork_owner {
            Some(owner) => format!("{owner}:{}", pull.source_branch),
            None => pull.source_branch.clone(),
        };
        let params = &pull_trigger.params;
        let trusted_commit = is_fork.then_some(base_commit);
        self.submit(RunRequest { trigger, commit: head, branch, file, params, trusted_commit })
            .await
    }
}

/// Returns the stages whose change an operator must approve. If the base branch's file is invalid,
/// its gates are unknown, so a pipeline without gates needs approval too.
fn changed_gates(head: &Pipeline, base: Option<&Pipeline>) -> Vec<StageName> {
    if let Some(base) = base {
        return head.changed_gates(base);
    }

    let is_gate = |kind: &StageKind| matches!(kind, StageKind::Gate(_));
    let has_gates = head.stages.iter().any(|stage| is_gate(&stage.kind));
    let stages = head.stages.iter().filter(|stage| !has_gates || is_gate(&stage.kind));
    stages.map(|stage| stage.name.clone()).collect()
}
