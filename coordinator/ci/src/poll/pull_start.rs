//! Starts the run of one pipeline file for a pull request, on its head or on its merge into the base.
//!
//! The base branch's file supplies the trigger, so a pull request cannot choose how it is checked out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_forge::PullRequest;
use runyard_git::{Commit, MergeOutcome};
use runyard_leader::triggers::{Change, PullRequestFacts, decide_pull_request};
use runyard_pipeline::{Checkout, PullRequestTrigger};
use runyard_state::entity::{
    Approval, BasePosition, PullRequestOrigin, Repository, Rerun, RunTrigger, TriggerEvent,
};
use runyard_support::truncate_with_ellipsis;
use runyard_types::FrozenText::{InvalidOnBase, MergeConflict};
use runyard_types::StageName;

use super::files::{PipelineFile, PipelineFiles, Submodules, imported_paths};
use super::pass::{Failure, Poll, TEXT_BYTES_MAX, short_id};
use super::pull_base::FileVersions;
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// Maximum number of conflicting paths that are named.
const CONFLICTS_SHOWN_MAX: usize = 3;
/// Number of a base branch's commits that are searched for a valid version of its pipeline files.
const VALID_FILES_COMMITS_MAX: usize = 20;

/// A pull request whose commits are in the mirror.
pub(super) struct FetchedPull<'a> {
    pull: &'a PullRequest,
    pub(super) head: Commit,
    base_commit: &'a str,
    commits_behind: u32,
    pub(super) head_files: Arc<PipelineFiles>,
    pub(super) base_files: Arc<PipelineFiles>,
    /// The files at the merge base. `None` if the head is not behind, or is unrelated to the base.
    merge_base_files: Option<Arc<PipelineFiles>>,
    /// The merge commit and its files, once a pipeline file has needed them.
    merged: Option<(String, Arc<PipelineFiles>)>,
    /// The user who asked for the run with a `/runyard run` comment.
    pub(super) requested_by: Option<String>,
}

/// Returns what follows a pipeline's name in the status of a pull request into `base`. Anyone who can
/// push can create a base branch with a weaker gate, so a pull request into another branch must not
/// set the status that the default branch requires.
pub(super) fn status_suffix(repository: &Repository, base: &str) -> String {
    let is_default = repository.default_branch.as_deref() == Some(base);
    if is_default { String::new() } else { format!(" (into {base})") }
}

/// Returns whether a new commit on the base may end the failure with this reason: a conflict, or a file
/// that is invalid on the base.
pub(super) fn depends_on_base(reason: &str) -> bool {
    let first_line = reason.lines().next().unwrap_or_default();
    MergeConflict.is_in(first_line) || InvalidOnBase.is_in(first_line)
}

pub(super) fn file_in<'a>(files: &'a PipelineFiles, path: &str) -> &'a PipelineFile {
    files.get(path).unwrap_or(&PipelineFile::Missing)
}

/// Returns the pull request trigger of the base branch's file `path`.
pub(super) fn base_trigger(
    base: &PipelineFile,
    path: &str,
    is_fork: bool,
) -> Result<PullRequestTrigger, Failure> {
    let trigger = match base {
        PipelineFile::Invalid(_) if is_fork => {
            return Err(Failure::invalid(format!(
                "pull requests from forks do not run while {path}{InvalidOnBase}the base branch; a \
                 maintainer must repair it first"
            )));
        }
        // A pull request that repairs an invalid file must be able to pass its required check.
        PipelineFile::Invalid(_) => Some(PullRequestTrigger::default()),
        _ => base.pipeline().and_then(|pipeline| pipeline.triggers.pull_request.clone()),
    };
    trigger.ok_or_else(|| {
        Failure::ignored("the base branch has no `triggers.pull_request` in this file")
    })
}

impl Poll<'_> {
    /// Fetches the head and the base. [`Failure::NoRun`] means that the head can never be fetched.
    pub(super) async fn fetch_pull_request<'a>(
        &self,
        pull: &'a PullRequest,
        base_commit: &'a str,
    ) -> Result<FetchedPull<'a>, Failure> {
        let base_ref = format!("refs/heads/{}", pull.target_branch);
        let base = self.fetch_commit(&base_ref, base_commit).await.map_err(Problem::from)?;
        let head = self.fetch_commit(&pull.head_ref, &pull.head_commit).await?;
        let (Some(_), Some(head)) = (base, head) else {
            let (commit, number) = (short_id(&pull.head_commit), pull.number);
            let error = format!("commit {commit} of pull request #{number} is not available yet");
            return Err(Problem::transient(error).into());
        };

        let commits_behind = self.mirror.count_commits(&head.id, base_commit).await?;
        let mut merge_base_files = None;
        if commits_behind > 0
            && let Some(merge_base) = self.mirror.merge_base(base_commit, &head.id).await?
        {
            merge_base_files = Some(self.files_with(&merge_base, Submodules::Reachable).await?);
        }

        Ok(FetchedPull {
            pull,
            base_commit,
            commits_behind,
            head_files: self
                .files_with(
                    &head.id,
                    Submodules::of_pull_request(pull.fork_owner.is_some(), base_commit),
                )
                .await?,
            base_files: self.files_at(base_commit).await?,
            head,
            merge_base_files,
            merged: None,
            requested_by: None,
        })
    }

    /// Returns the base's newest files in which those that are now invalid are valid, or none. They name
    /// the statuses, which a typing error must not rename.
    pub(super) async fn last_valid_files(
        &self,
        fetched: &FetchedPull<'_>,
    ) -> Result<Arc<PipelineFiles>, Problem> {
        let files = fetched.base_files.iter();
        let invalid = files.filter(|(_, file)| matches!(file, PipelineFile::Invalid(_)));
        let invalid: Vec<String> = invalid.map(|(path, _)| path.clone()).collect();
        if invalid.is_empty() {
            return Ok(Arc::default());
        }

        for commit in self.mirror.ancestry(fetched.base_commit, VALID_FILES_COMMITS_MAX).await? {
            let files = self.files_with(&commit.id, Submodules::Reachable).await?;
            if invalid.iter().all(|path| file_in(&files, path).pipeline().is_some()) {
                return Ok(files);
            }
        }
        Ok(Arc::default())
    }

    /// Applies the trigger's filters to `head`, whose changes count from its merge base with
    /// `base_commit`.
    pub(super) async fn apply_pull_trigger(
        &self,
        trigger: &PullRequestTrigger,
        facts: PullRequestFacts<'_>,
        (base_commit, head): (&str, &Commit),
        path: &str,
        imported_files: &[String],
    ) -> Result<Approval, Failure> {
        let paths = if trigger.paths.is_empty() {
            None
        } else {
            self.changed_paths_since(base_commit, &head.id).await?
        };
        let change = Change {
            message: &head.message,
            paths: paths.as_deref(),
            pipeline_file: path,
            imported_files,
        };
        Ok(decide_pull_request(trigger, facts, change)?)
    }

    /// Starts the run of one file, or returns why there is none.
    pub(super) async fn start_pull_request(
        &mut self,
        fetched: &mut FetchedPull<'_>,
        path: &str,
        status_name: &str,
        rerun: Option<Rerun>,
    ) -> Result<(), Failure> {
        let FetchedPull { pull, base_commit, commits_behind, .. } = *fetched;
        let (number, base) = (pull.number, &pull.target_branch);
        let is_fork = pull.fork_owner.is_some();
        let mut origin = PullRequestOrigin {
            number,
            base: base.clone(),
            fork: is_fork,
            rerun,
            ..Default::default()
        };
        let pull_trigger = base_trigger(file_in(&fetched.base_files, path), path, is_fork)?;

        // The comment that `start: comment` waits for has already started the run that is renewed.
        let requested_by = origin.renews_unasked().map(|_| "").or(fetched.requested_by.as_deref());
        let facts = PullRequestFacts {
            base,
            fork: is_fork,
            draft: pull.draft,
            labels: &pull.labels,
            requested_by,
        };
        // `[skip ci]` does not apply to a head that has run.
        let mut head = fetched.head.clone();
        if origin.rerun.is_some() {
            head.message.clear();
        }
        let commits = (base_commit, &head);
        let imported_files = imported_paths([&fetched.base_files, &fetched.head_files], path);
        origin.approval =
            self.apply_pull_trigger(&pull_trigger, facts, commits, path, &imported_files).await?;

        let is_merged = pull_trigger.checkout == Checkout::Merge;
        let (id, files) = if is_merged {
            self.merge_into_base(fetched).await?
        } else {
            (fetched.head.id.clone(), Arc::clone(&fetched.head_files))
        };
        let merge_base_files = fetched.merge_base_files.as_ref().filter(|_| !is_merged);
        let versions = FileVersions {
            judged: file_in(&files, path),
            base: file_in(&fetched.base_files, path),
            merge_base: merge_base_files.map(|files| file_in(files, path)),
        };
        let file = versions.judged_file(path, base)?;
        let gates = versions.gate_changes(&file.parsed.pipeline);
        origin.changed_gates = gates.own;
        origin.changed_tests = self.changed_tests_of(origin.rerun.as_ref()).unwrap_or_default();
        let has_base = is_merged || commits_behind == 0;
        let unreleased = match versions.base.pipeline().filter(|_| has_base) {
            Some(pipeline) => self.unreleased_changes(pipeline, base_commit, path).await?,
            None => None,
        };
        origin.base_position = Some(BasePosition {
            commit: base_commit.to_owned(),
            commits_behind,
            is_merged,
            has_newer_gates: gates.has_newer_on_base,
            unreleased,
        });

        let trigger =
            self.pull_run_trigger(origin, (&pull.head_ref, &fetched.head.id), path, status_name);
        // No branch of the repository can have a colon in its name.
        let branch = match &pull.fork_owner {
            Some(owner) => format!("{owner}:{}", pull.source_branch),
            None => pull.source_branch.clone(),
        };
        let params = &versions.params(&file.parsed.pipeline, &pull_trigger);
        let commit = &Commit { id, ..head };
        let trusted_commit = is_fork.then_some(base_commit);
        let file = &versions.with_ignored_warnings_of_base(file);
        self.submit(RunRequest { trigger, commit, branch, file, params, trusted_commit }).await
    }

    /// Returns the changes to tests that the replaced run found, so that they need no second approval.
    fn changed_tests_of(&self, rerun: Option<&Rerun>) -> Option<BTreeMap<StageName, String>> {
        let view = self.ctx.replicated.local_view();
        let replaced = view.state.run(&self.repository.project, &rerun?.replaces)?;
        Some(replaced.policy.pull_request()?.changed_tests.clone())
    }

    /// Returns the trigger of a run whose status goes to `commit` of `git_ref`.
    pub(super) fn pull_run_trigger(
        &self,
        origin: PullRequestOrigin,
        (git_ref, commit): (&str, &str),
        path: &str,
        status_name: &str,
    ) -> RunTrigger {
        RunTrigger {
            repository: self.repository.name.clone(),
            file: path.to_owned(),
            git_ref: git_ref.to_owned(),
            commit: commit.to_owned(),
            event: TriggerEvent::PullRequest(origin),
            status_name: status_name.to_owned(),
            withheld_secrets: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns the commit that merging the pull request would give, and its pipeline files.
    async fn merge_into_base(
        &self,
        fetched: &mut FetchedPull<'_>,
    ) -> Result<(String, Arc<PipelineFiles>), Failure> {
        if fetched.commits_behind == 0 {
            return Ok((fetched.head.id.clone(), Arc::clone(&fetched.head_files)));
        }
        if let Some(merged) = &fetched.merged {
            return Ok(merged.clone());
        }

        let base = &fetched.pull.target_branch;
        let _permit = self.transfer_permits.acquire().await;
        let problem = match self.mirror.merge(fetched.base_commit, &fetched.head.id).await? {
            MergeOutcome::Merged(commit) => {
                let is_fork = fetched.pull.fork_owner.is_some();
                let files = self
                    .files_with(&commit, Submodules::of_pull_request(is_fork, fetched.base_commit))
                    .await?;
                return Ok(fetched.merged.insert((commit, files)).clone());
            }
            MergeOutcome::Conflict(paths) => describe_conflict(base, &paths),
            MergeOutcome::Unrelated => format!("the branch has no commit in common with {base}"),
        };
        Err(Failure::invalid(format!("{MergeConflict}{problem}; merge or rebase, and push")))
    }
}

fn describe_conflict(base: &str, paths: &[String]) -> String {
    let shown = paths.iter().take(CONFLICTS_SHOWN_MAX).map(|path| path.replace('\n', " "));
    let shown = truncate_with_ellipsis(&shown.collect::<Vec<_>>().join(", "), TEXT_BYTES_MAX);
    match (paths.len(), paths.len().saturating_sub(CONFLICTS_SHOWN_MAX)) {
        (0, _) => format!("the branch conflicts with {base}"),
        (_, 0) => format!("the branch conflicts with {base} in {shown}"),
        (_, more) => format!("the branch conflicts with {base} in {shown} and {more} more"),
    }
}
