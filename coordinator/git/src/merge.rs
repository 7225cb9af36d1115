//! Merges two commits in a bare repository.
//!
//! `git merge-tree --write-tree` needs git 2.38, so this runs `git merge-recursive` on a temporary
//! index and an empty work tree. It follows renames, and writes only the files that it merges. No
//! merge driver, filter or hook is configured, so none runs.

use std::collections::BTreeSet;
use std::path::Path;

use crate::checkout::Checkout;
use crate::disk::disk_io;
use crate::error::{GitError, GitErrorKind};
use crate::process::GitCommand;
use crate::store::{BareRepository, CHECKOUTS_DIR};
use crate::tree::{CheckoutSize, CommitTree};

/// The most merge bases. Git ignores those beyond this number.
const MERGE_BASES_MAX: usize = 20;

/// A fixed identity and time give the same commit for the same parents.
const COMMIT_ENVIRONMENT: [(&str, &str); 6] = [
    ("GIT_AUTHOR_NAME", "Runyard"),
    ("GIT_AUTHOR_EMAIL", "runyard@invalid"),
    ("GIT_AUTHOR_DATE", "@1 +0000"),
    ("GIT_COMMITTER_NAME", "Runyard"),
    ("GIT_COMMITTER_EMAIL", "runyard@invalid"),
    ("GIT_COMMITTER_DATE", "@1 +0000"),
];

/// The result of merging a head into a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The ID of the merge commit, which only the mirror has.
    Merged(String),
    /// The conflicting paths, sorted. Empty for a conflict that concerns no single file.
    Conflict(Vec<String>),
    /// The commits have no common ancestor.
    Unrelated,
}

impl BareRepository {
    pub(crate) async fn count_commits(&self, old: &str, new: &str) -> Result<u32, GitError> {
        let range = format!("{old}..{new}");
        let command = self.git_command(format!("count the commits {range}"));
        let command = command.args(["rev-list", "--count", &range, "--"]);
        let output = self.run_reading_commits(&[old, new], command).await?;
        Ok(trimmed(&output).parse().unwrap_or(u32::MAX))
    }

    pub(crate) async fn merge(
        &self,
        base: &str,
        head: &str,
        bytes_max: u64,
    ) -> Result<MergeOutcome, GitError> {
        let operation = format!("merge {head} into {base}");
        let merge_bases = self.merge_bases(base, head, &operation).await?;
        if merge_bases.is_empty() {
            return Ok(MergeOutcome::Unrelated);
        }

        // Git writes files of both sides, so both must be safe to check out.
        for commit in [base, head] {
            CheckoutSize::new(bytes_max).add_tree(&CommitTree::list(self, commit).await?)?;
        }
        let parent = self.dir.join(CHECKOUTS_DIR);
        let scratch = disk_io(move || Checkout::create(&parent)).await?;
        let git = || self.work_tree_command(&scratch, &operation);
        self.run_reading_commits(&[base], git().args(["read-tree", base])).await?;

        let merge = git().args(["merge-recursive"]).args(&merge_bases).args(["--", base, head]);
        if let Err(error) = merge.limit_dir_growth(scratch.path(), bytes_max).run().await {
            let paths = unmerged_paths(&git().args(["ls-files", "--unmerged", "-z"]).run().await?);
            let is_conflict = !paths.is_empty() || error.kind == GitErrorKind::NoResult;
            return if is_conflict { Ok(MergeOutcome::Conflict(paths)) } else { Err(error) };
        }

        let tree = trimmed(&git().args(["write-tree"]).run().await?);
        let commit = git().args(["commit-tree", "-p", base, "-p", head, "-m", "Merge", &tree]);
        let commit =
            COMMIT_ENVIRONMENT.iter().fold(commit, |commit, (name, value)| commit.env(name, value));
        Ok(MergeOutcome::Merged(trimmed(&commit.run().await?)))
    }

    async fn merge_bases(
        &self,
        base: &str,
        head: &str,
        operation: &str,
    ) -> Result<Vec<String>, GitError> {
        let command = self.git_command(operation).args(["merge-base", "--all", base, head]);
        let output = match self.run_reading_commits(&[base, head], command).await {
            Err(error) if error.kind == GitErrorKind::NoResult => Vec::new(),
            output => output?,
        };

        let merge_bases: Vec<String> = trimmed(&output).lines().map(str::to_owned).collect();
        if merge_bases.len() > MERGE_BASES_MAX {
            let cause = format!("the commits have more than {MERGE_BASES_MAX} merge bases");
            return Err(GitError::new(GitErrorKind::Refused, operation, cause));
        }
        Ok(merge_bases)
    }

    fn work_tree_command(&self, scratch: &Checkout, operation: &str) -> GitCommand {
        self.git_command(operation)
            .env("GIT_WORK_TREE", scratch.path())
            .env("GIT_INDEX_FILE", scratch.temp_dir.path().join("index"))
            .args([Path::new("-C"), scratch.path()])
    }
}

/// Parses the output of `git ls-files --unmerged -z`, which has a record for each side of a path.
fn unmerged_paths(output: &[u8]) -> Vec<String> {
    let output = String::from_utf8_lossy(output);
    let paths = output.split('\0').filter_map(|record| Some(record.split_once('\t')?.1));
    paths.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
}

fn trimmed(output: &[u8]) -> String {
    String::from_utf8_lossy(output).trim().to_owned()
}
