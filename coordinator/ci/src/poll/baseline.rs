//! Decides whether a new head starts a run, from what has changed since the last commit that ran.
//!
//! The result does not depend on which of the commits in between a poll has seen.

use runyard_git::{Commit, GitError};
use runyard_leader::triggers::{Change, PushFacts, decide_push};
use runyard_pipeline::{PushTrigger, matches_ref, skips_ci};
use runyard_state::entity::{RunState, RunTrigger};
use runyard_types::RunName;

use super::pass::{Failure, Poll};

/// Number of consecutive `[skip ci]` commits behind which a commit without it is still found.
const SKIPPED_COMMITS_MAX: usize = 1_000;

/// The commit with which a branch's new head is compared.
struct Baseline {
    commit: String,
    /// Whether its changes need no further run.
    is_covered: bool,
}

impl Poll<'_> {
    /// Returns why the new head of `git_ref` starts no run of `file`, if it does not.
    pub(super) async fn check_push(
        &self,
        on_push: &PushTrigger,
        git_ref: &str,
        head: &Commit,
        file: &str,
        imported_files: &[String],
    ) -> Result<(), Failure> {
        let push = PushFacts { git_ref, is_release: self.is_release_ref(git_ref) };
        let decide = |commit: &Commit, paths: Option<Vec<String>>| {
            let change = Change {
                message: &commit.message,
                paths: paths.as_deref(),
                pipeline_file: file,
                imported_files,
            };
            decide_push(on_push, push, change)
        };

        let is_marked = skips_ci(&head.message);
        let needs_history = git_ref.starts_with("refs/heads/")
            && matches_ref(on_push, git_ref)
            && (is_marked || !on_push.paths.is_empty());
        if !needs_history {
            return Ok(decide(head, None)?);
        }

        // `[skip ci]` speaks only for its own commit. The head runs in place of an earlier commit
        // that would have run if a poll had seen it.
        let baseline = self.baseline(git_ref, head, file).await?;
        if is_marked {
            let since = baseline.as_ref().map(|baseline| baseline.commit.as_str());
            let commits = self.mirror.first_parents(since, &head.id, SKIPPED_COMMITS_MAX).await?;
            if let Some(unmarked) = commits.iter().find(|commit| !skips_ci(&commit.message)) {
                let paths = self.uncovered_paths(baseline.as_ref(), unmarked).await?;
                if decide(unmarked, paths).is_ok() {
                    return Ok(());
                }
            }
        }

        let paths = self.uncovered_paths(baseline.as_ref(), head).await?;
        Ok(decide(head, paths)?)
    }

    /// Returns why a commit that has already started `run` starts no other. It is reported if a release
    /// branch was reset to it, because that undoes no release.
    pub(super) fn explain_repeated_commit(&self, trigger: &RunTrigger, run: &RunName) -> Failure {
        let reason = format!("the commit has already started {run}");
        let git_ref = &trigger.git_ref;
        let is_release_branch = git_ref.starts_with("refs/heads/") && self.is_release_ref(git_ref);
        match self.repository.last_push_run(git_ref, &trigger.file) {
            Some((last_run, commit)) if is_release_branch && commit != trigger.commit => {
                Failure::invalid(format!(
                    "{reason}, and returning to it does not undo {last_run}; push a new commit, or \
                     use `runyard rollback`"
                ))
            }
            _ => Failure::ignored(reason),
        }
    }

    /// Returns the baseline of a branch, or `None` if all of its files count as changed.
    async fn baseline(
        &self,
        git_ref: &str,
        head: &Commit,
        file: &str,
    ) -> Result<Option<Baseline>, GitError> {
        if let Some((run, commit)) = self.repository.last_push_run(git_ref, file) {
            // After a force push, a new leader cannot fetch the commit.
            if self.mirror.commit(commit).await?.is_none() {
                return Ok(None);
            }
            let is_covered = self.covers_its_commit(run).await;
            return Ok(Some(Baseline { commit: commit.to_owned(), is_covered }));
        }

        // What another branch shares with the default branch is left to that.
        let default_head = self.recorded_default_head().filter(|_| !self.affects_releases(git_ref));
        let Some((_, default_head)) = default_head else { return Ok(None) };
        let common = self.mirror.merge_base(&default_head, &head.id).await?;
        Ok(common.map(|commit| Baseline { commit, is_covered: true }))
    }

    /// Returns whether the run has come to a result, or still can. One that was cancelled, replaced,
    /// deleted or lost to an infrastructure error leaves its changes to the next commit.
    async fn covers_its_commit(&self, run: &RunName) -> bool {
        let project = &self.repository.project;
        let ctx = self.ctx.host.with_archived(project.as_str(), &run.to_string()).await;
        let Ok(ctx) = ctx else { return false };

        let view = ctx.replicated.local_view();
        view.state.run(project, run).is_some_and(|run| match run.state {
            RunState::Succeeded | RunState::Failed => true,
            RunState::Queued | RunState::Running => run.cancelled.is_none(),
            RunState::Cancelled | RunState::Error => false,
        })
    }

    /// Returns the paths in which `commit` differs from what has run, or `None` if all count.
    async fn uncovered_paths(
        &self,
        baseline: Option<&Baseline>,
        commit: &Commit,
    ) -> Result<Option<Vec<String>>, GitError> {
        match baseline.filter(|baseline| baseline.is_covered) {
            Some(baseline) => {
                self.mirror.changed_paths(&baseline.commit, &commit.id).await.map(Some)
            }
            None => Ok(None),
        }
    }
}
