//! Handles the branches and tags that were created, moved or deleted since the last poll.
//!
//! A *file* here is a pipeline file. A *no-run* is the reason why a commit starts no run.

use std::collections::BTreeSet;

use runyard_git::{Commit, RemoteRefs};
use runyard_leader::merge_queue::is_merge_queue_ref;
use runyard_leader::triggers::NoRun;
use runyard_pipeline::{imported_paths, matches_ref};
use runyard_state::PollUpdate;
use runyard_state::entity::{CheckOutcome, RunTrigger, TriggerEvent, TriggerSource};

use super::delays::StatusTarget;
use super::files::PipelineFile;
use super::pass::{ALL_FILES, CommitName, Failure, Poll, reason_of, short_id};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// For how many commits of a push, apart from its head, it is recorded why they start no run.
const EARLIER_COMMITS_MAX: usize = 10;
/// Number of refs that may fail to fetch before the rest is left to the next poll.
const FETCH_FAILURES_MAX: usize = 5;

impl Poll<'_> {
    pub(super) async fn handle_pushes(&mut self, remote: &RemoteRefs) -> Result<(), Problem> {
        let default_ref = Self::default_head(remote).map(|(git_ref, _)| git_ref);
        if remote.default_branch != self.repository.default_branch {
            self.record(PollUpdate::DefaultBranch(remote.default_branch.clone())).await?;
        }
        // The first poll records the existing refs as handled, so only the default branch can run.
        if !self.repository.knows_refs {
            for (git_ref, commit) in &remote.refs {
                if Some(git_ref) != default_ref.as_ref() {
                    self.record_head(git_ref, Some(commit)).await?;
                }
            }
            self.record(PollUpdate::KnowsRefs).await?;
        }
        self.flush_updates().await?;
        self.handle_deleted_refs(remote).await?;

        let mut moved = self.fetch_moved_refs(remote).await?;
        // The default branch comes first, because the others take `notify:` from it. Tags follow in
        // commit order.
        moved.sort_by_key(|(git_ref, commit)| {
            let is_other_ref = Some(git_ref) != default_ref.as_ref();
            // Comparing lengths first puts `v9` before `v10`.
            (is_other_ref, commit.time_ms, git_ref.len(), git_ref.clone())
        });
        for (git_ref, commit) in &moved {
            let result = self.handle_push(git_ref, commit).await;
            self.keep_problem(result);
            if Some(git_ref) == default_ref.as_ref() {
                self.flush_updates().await?;
            }
        }
        self.flush_updates().await
    }

    async fn record_head(&mut self, git_ref: &str, commit: Option<&String>) -> Result<(), Problem> {
        self.record(PollUpdate::Head { git_ref: git_ref.to_owned(), commit: commit.cloned() }).await
    }

    /// Forgets deleted refs and cancels their runs. A release run finishes, because stopping it
    /// could interrupt a rollout.
    async fn handle_deleted_refs(&mut self, remote: &RemoteRefs) -> Result<(), Problem> {
        let heads = self.repository.heads.clone();
        let deleted: BTreeSet<&String> =
            heads.keys().filter(|git_ref| !remote.refs.contains_key(*git_ref)).collect();
        if deleted.is_empty() {
            return Ok(());
        }

        let runs = self.unfinished_runs(|run, trigger| {
            deleted.contains(&trigger.git_ref) && run.policy.release_trigger().is_none()
        });
        self.cancel(&runs, "its branch or tag was deleted").await?;

        for git_ref in deleted {
            let commit = CommitName::unfetched(&heads[git_ref]);
            self.record_no_run(git_ref, commit, ALL_FILES, "the ref was deleted").await?;
            self.record_head(git_ref, None).await?;
            self.mirror.forget_ref(git_ref).await;
        }
        Ok(())
    }

    /// Fetches the refs whose heads have changed, and returns them with their commits.
    async fn fetch_moved_refs(
        &mut self,
        remote: &RemoteRefs,
    ) -> Result<Vec<(String, Commit)>, Problem> {
        let heads = self.repository.heads.clone();
        let moved = remote.refs.iter().filter(|(git_ref, id)| heads.get(*git_ref) != Some(id));
        let mut to_fetch: Vec<(String, String)> =
            moved.map(|(git_ref, id)| (git_ref.clone(), id.clone())).collect();
        to_fetch.sort_by_key(|(git_ref, _)| !self.is_release_ref(git_ref));
        if to_fetch.len() > 1 {
            // On failure each ref is fetched on its own, so that one cannot block the others.
            let _ = self.fetch(&to_fetch).await;
        }

        let mut commits = Vec::new();
        let mut failures = 0;
        for (git_ref, id) in to_fetch {
            let reason = match self.fetch_commit(&git_ref, &id).await.map_err(Failure::from) {
                Ok(Some(commit)) => {
                    commits.push((git_ref, commit));
                    continue;
                }
                Ok(None) if git_ref.starts_with("refs/tags/") => {
                    "the tag does not point to a commit".to_owned()
                }
                // The branch has moved again. The next poll sees its new head.
                Ok(None) => continue,
                Err(Failure::NoRun(no_run)) => {
                    self.refuse_unfetched(&git_ref, &id, reason_of(&no_run)).await?;
                    reason_of(&no_run).to_owned()
                }
                Err(Failure::Retry(problem)) => {
                    self.keep_poll_problem(Err(problem));
                    failures += 1;
                    if failures == FETCH_FAILURES_MAX {
                        break;
                    }
                    continue;
                }
            };
            self.record_no_run(&git_ref, CommitName::unfetched(&id), ALL_FILES, &reason).await?;
            self.record_head(&git_ref, Some(&id)).await?;
        }
        Ok(commits)
    }

    /// Reports a head that can never be fetched, for the files that it would probably have run.
    async fn refuse_unfetched(
        &mut self,
        git_ref: &str,
        commit: &str,
        reason: &str,
    ) -> Result<(), Problem> {
        // The recorded head of the default branch may be unfetchable too.
        let default_files = self.default_branch_files().await.unwrap_or_default();
        let suffix = self.status_suffix(git_ref);

        for (file, status_name) in self.status_names(&[&default_files], &suffix) {
            if self.expects_run(git_ref, default_files.get(&file)) {
                let source =
                    TriggerSource::Push { file: file.clone(), git_ref: git_ref.to_owned() };
                let status = StatusTarget { file, status_name, commit: commit.to_owned() };
                self.refuse_trigger(source, status, reason).await?;
            }
        }
        Ok(())
    }

    /// Returns what follows the pipeline's name in the status of a push. A commit can be the head of
    /// several refs, whose statuses must not overwrite each other.
    fn status_suffix(&self, git_ref: &str) -> String {
        match git_ref.strip_prefix("refs/heads/") {
            Some(_) if self.is_default_branch(git_ref) => " (push)".to_owned(),
            Some(branch) => format!(" (push to {branch})"),
            None => format!(" (tag {})", git_ref.trim_start_matches("refs/tags/")),
        }
    }

    /// Returns whether a ref whose own file cannot be read should have run, going by the same file on
    /// the default branch.
    fn expects_run(&self, git_ref: &str, default_file: Option<&PipelineFile>) -> bool {
        let on_push = default_file.and_then(|file| file.pipeline()?.triggers.push.as_ref());
        self.affects_releases(git_ref)
            || on_push.is_some_and(|on_push| matches_ref(on_push, git_ref))
    }

    /// Handles every pipeline file for a new head, then records the head.
    async fn handle_push(&mut self, git_ref: &str, commit: &Commit) -> Result<(), Problem> {
        if is_merge_queue_ref(git_ref) {
            self.handle_merge_queue(git_ref, commit).await?;
            return self.record_head(git_ref, Some(&commit.id)).await;
        }
        self.explain_earlier_commits(git_ref, &commit.id).await?;
        Box::pin(self.record_merges(git_ref, &commit.id)).await?;

        let files = self.files_at(&commit.id).await?;
        let default_files = match self.default_branch_files().await {
            // A previous head that cannot be read must not hold up its own successor.
            Err(_) if self.is_default_branch(git_ref) => Default::default(),
            default_files => default_files?,
        };
        if self.is_default_branch(git_ref) {
            self.record_webhooks(&files).await?;
        }

        let suffix = self.status_suffix(git_ref);
        for (path, status_name) in self.status_names(&[&files, &default_files], &suffix) {
            let trigger = RunTrigger {
                repository: self.repository.name.clone(),
                file: path.clone(),
                git_ref: git_ref.to_owned(),
                commit: commit.id.clone(),
                event: TriggerEvent::Push,
                status_name: status_name.clone(),
                withheld_secrets: BTreeSet::new(),
                warnings: Vec::new(),
            };
            let file = files.get(&path).unwrap_or(&PipelineFile::Missing);
            let started = self.start_push(trigger, commit, file, default_files.get(&path)).await;

            let status = StatusTarget { file: path, status_name, commit: commit.id.clone() };
            self.report_push(git_ref, commit, status, started).await?;
        }

        self.record_head(git_ref, Some(&commit.id)).await
    }

    /// Records what became of a push for one file. Fails if the next poll must try again.
    async fn report_push(
        &mut self,
        git_ref: &str,
        commit: &Commit,
        status: StatusTarget,
        started: Result<(), Failure>,
    ) -> Result<(), Problem> {
        let source = TriggerSource::Push { file: status.file.clone(), git_ref: git_ref.to_owned() };
        let no_run = match started {
            Ok(()) => return self.unblock_after_run(&source, git_ref, &commit.id).await,
            Err(Failure::NoRun(no_run)) => no_run,
            Err(Failure::Retry(problem)) => {
                self.delay_trigger(source, Some(status), &problem);
                return Err(problem);
            }
        };

        self.record_no_run(git_ref, commit.into(), &status.file, reason_of(&no_run)).await?;
        match no_run {
            NoRun::Reported(CheckOutcome::Failed(reason)) => {
                return self.refuse_trigger(source, status, &reason).await;
            }
            NoRun::Reported(outcome) => self.record(status.with(outcome)).await?,
            NoRun::Ignored(_) => {}
        }
        self.unblock_triggers(|other, _| *other == source).await
    }

    async fn explain_earlier_commits(&mut self, git_ref: &str, head: &str) -> Result<(), Problem> {
        let previous = self.repository.heads.get(git_ref);
        let Some(previous) = previous.filter(|_| git_ref.starts_with("refs/heads/")) else {
            return Ok(());
        };

        // After a force push and a failover, the previous head may be gone.
        let pushed = self.mirror.commits_between(previous, head, EARLIER_COMMITS_MAX + 1).await;
        let reason = format!("only the newest commit starts a run: {}", short_id(head));
        for commit in pushed.unwrap_or_default().iter().rev().filter(|commit| commit.id != head) {
            self.record_no_run(git_ref, commit.into(), ALL_FILES, &reason).await?;
        }
        Ok(())
    }

    /// Starts the run of one file, or returns why there is none. `default_file` is the same file on the
    /// default branch.
    async fn start_push(
        &mut self,
        trigger: RunTrigger,
        commit: &Commit,
        file: &PipelineFile,
        default_file: Option<&PipelineFile>,
    ) -> Result<(), Failure> {
        if let Some(run) = self.repository.started.get(&trigger.dedup_key()) {
            return Err(self.explain_repeated_commit(&trigger, run));
        }

        let git_ref = trigger.git_ref.clone();
        let file = file.valid(&trigger.file).map_err(|reason| {
            if self.expects_run(&git_ref, default_file) {
                Failure::invalid(reason)
            } else {
                Failure::ignored(reason)
            }
        })?;
        let on_push = file.parsed.pipeline.triggers.push.as_ref();
        let on_push = on_push.ok_or_else(|| Failure::ignored("the file has no `triggers.push`"))?;
        let imported_files = imported_paths(&file.parsed.pipeline, &trigger.file);
        self.check_push(on_push, &git_ref, commit, &trigger.file, &imported_files).await?;

        let branch = git_ref.strip_prefix("refs/heads/").unwrap_or_default().to_owned();
        let params = &on_push.params;
        let request = RunRequest { trigger, commit, branch, file, params, trusted_commit: None };
        match self.submit(request).await {
            // The commit is older than a released one, or met `if-running: skip`. Its author expects
            // a release, so this is reported.
            Err(Failure::NoRun(NoRun::Ignored(reason))) if self.is_release_ref(&git_ref) => {
                Err(Failure::invalid(reason))
            }
            started => started,
        }
    }
}
