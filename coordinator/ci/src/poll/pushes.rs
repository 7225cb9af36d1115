//! Handles the branches and tags that were created, moved or deleted since the last poll.
//!
//! A *file* here is a pipeline file. A *no-run* is the reason why a commit starts no run.

use std::collections::BTreeSet;

use runyard_git::{Commit, RemoteRefs};
use runyard_leader::triggers::{Change, NoRun, decide_push};
use runyard_state::PollUpdate;
use runyard_state::entity::{CommitCheck, RunTrigger, TriggerEvent};

use super::files::{PipelineFile, commit_status_names};
use super::pass::{ALL_FILES, CommitName, Failure, Poll, reason_of, short_id};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// For how many commits of a push, apart from its head, it is recorded why they start no run.
const EARLIER_COMMITS_MAX: usize = 10;
/// Number of refs that may fail to fetch before the rest is left to the next poll.
const FETCH_FAILURES_MAX: usize = 5;

/// The new head of a branch or tag.
struct Push<'a> {
    git_ref: &'a str,
    commit: &'a Commit,
    /// The commit against which the trigger's `paths:` filter is checked, if any.
    baseline: Option<Baseline<'a>>,
}

#[derive(Clone, Copy)]
enum Baseline<'a> {
    /// The branch's previous head.
    Previous(&'a str),
    /// The head of the default branch, for a new branch.
    DefaultBranch(&'a str),
}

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
            let previous = self.repository.heads.get(git_ref).cloned();
            let default_head = self.recorded_default_head().map(|(_, head)| head);
            let baseline = match (&previous, &default_head) {
                _ if git_ref.starts_with("refs/tags/") => None,
                (Some(previous), _) => Some(Baseline::Previous(previous)),
                (None, Some(default_head)) => Some(Baseline::DefaultBranch(default_head)),
                (None, None) => None,
            };
            let result = self.handle_push(&Push { git_ref, commit, baseline }).await;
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
                Err(Failure::NoRun(no_run)) => reason_of(&no_run).to_owned(),
                Err(Failure::Retry(problem)) => {
                    self.keep_problem(Err(problem));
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

    /// Handles every pipeline file for a new head, then records the head.
    async fn handle_push(&mut self, push: &Push<'_>) -> Result<(), Problem> {
        let Push { git_ref, commit, .. } = *push;
        self.explain_earlier_commits(push).await?;

        let files = self.files_at(&commit.id).await?;
        let default_files = self.default_branch_files().await?;
        let paths = self.repository.settings.files.clone();
        // A commit can be the head of several refs, whose statuses must not overwrite each other.
        let suffix = match (git_ref.strip_prefix("refs/heads/"), &self.repository.default_branch) {
            (Some(branch), Some(default)) if branch == default => " (push)".to_owned(),
            (Some(branch), _) => format!(" (push to {branch})"),
            (None, _) => format!(" (tag {})", git_ref.trim_start_matches("refs/tags/")),
        };
        let status_names = commit_status_names(&paths, &[&files, &default_files], &suffix);

        for (path, status_name) in status_names {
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
            let no_run = match self.start_push(push, trigger, file, default_files.get(&path)).await
            {
                Ok(()) => continue,
                Err(Failure::Retry(problem)) => return Err(problem),
                Err(Failure::NoRun(no_run)) => no_run,
            };

            self.record_no_run(git_ref, commit.into(), &path, reason_of(&no_run)).await?;
            // A reported reason is also shown on the forge, as a commit status.
            if let NoRun::Reported(outcome) = no_run {
                let check =
                    CommitCheck { file: path, status_name, commit: commit.id.clone(), outcome };
                self.record(PollUpdate::Status(check)).await?;
            }
        }

        self.record_head(git_ref, Some(&commit.id)).await
    }

    async fn explain_earlier_commits(&mut self, push: &Push<'_>) -> Result<(), Problem> {
        let Some(Baseline::Previous(previous)) = push.baseline else { return Ok(()) };
        let head = &push.commit.id;
        // After a force push and a failover, the previous head may be gone.
        let pushed = self.mirror.commits_between(previous, head, EARLIER_COMMITS_MAX + 1).await;
        let reason = format!("only the newest commit starts a run: {}", short_id(head));
        for commit in pushed.unwrap_or_default().iter().rev().filter(|commit| commit.id != *head) {
            self.record_no_run(push.git_ref, commit.into(), ALL_FILES, &reason).await?;
        }
        Ok(())
    }

    /// Starts the run of one file, or returns why there is none. `default_file` is the same file on the
    /// default branch.
    async fn start_push(
        &mut self,
        push: &Push<'_>,
        trigger: RunTrigger,
        file: &PipelineFile,
        default_file: Option<&PipelineFile>,
    ) -> Result<(), Failure> {
        if let Some(run) = self.repository.started.get(&trigger.dedup_key()) {
            return Err(Failure::ignored(format!("the commit has already started {run}")));
        }

        let file = file.valid(&trigger.file).map_err(|reason| {
            // The file cannot say whether it applies to this ref, so the default branch does.
            let on_push = default_file.and_then(|file| file.pipeline()?.triggers.push.as_ref());
            let applies = on_push.is_some_and(|on_push| on_push.matches_ref(push.git_ref));
            if applies || self.is_release_ref(push.git_ref) {
                Failure::invalid(reason)
            } else {
                Failure::ignored(reason)
            }
        })?;
        let on_push = file.parsed.pipeline.triggers.push.as_ref();
        let on_push = on_push.ok_or_else(|| Failure::ignored("the file has no `triggers.push`"))?;

        let head = &push.commit.id;
        let baseline = if on_push.paths.is_empty() { None } else { push.baseline };
        let paths = match baseline {
            Some(Baseline::Previous(previous)) if self.mirror.commit(previous).await?.is_some() => {
                Some(self.mirror.changed_paths(previous, head).await?)
            }
            Some(Baseline::DefaultBranch(default)) => {
                self.changed_paths_since(default, head).await?
            }
            Some(Baseline::Previous(_)) | None => None,
        };
        let change = Change {
            message: &push.commit.message,
            paths: paths.as_deref(),
            pipeline_file: &trigger.file,
        };
        decide_push(on_push, push.git_ref, change)?;

        let branch = push.git_ref.strip_prefix("refs/heads/").unwrap_or_default().to_owned();
        let params = &on_push.params;
        let request =
            RunRequest { trigger, commit: push.commit, branch, file, params, trusted_commit: None };
        self.submit(request).await
    }
}
