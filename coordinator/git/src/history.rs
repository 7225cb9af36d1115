//! Reads commits, differences and single files from a bare repository.

use std::path::{Path, PathBuf};

use crate::error::{GitError, GitErrorKind};
use crate::store::BareRepository;
use crate::tree::{EntryKind, TreeEntry, list_recursively};

/// The file mode of a submodule in a tree.
const SUBMODULE_MODE: &str = "160000";
const DIRECTORY_MODE: &str = "040000";

/// A commit's metadata. Text that is not UTF-8 is converted lossily.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub id: String,
    /// `Name <mail>`.
    pub author: String,
    pub subject: String,
    /// The whole message, including the subject.
    pub message: String,
    /// The committer's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

impl BareRepository {
    pub(crate) async fn commit(&self, id: &str) -> Result<Option<Commit>, GitError> {
        match self.log(&[id], id, 1).await {
            // Git peels the ID of a tag object to a commit with another ID.
            Ok(commits) => Ok(commits.into_iter().find(|commit| commit.id == id)),
            Err(error) if error.kind == GitErrorKind::CommitAbsent => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists up to `limit` commits of `range`, whose ends are `ids`.
    pub(crate) async fn log(
        &self,
        ids: &[&str],
        range: &str,
        limit: usize,
    ) -> Result<Vec<Commit>, GitError> {
        // Ordering walks the whole range, which for a single ID is its whole history.
        self.log_with_flag(ids, range, limit, (ids.len() > 1).then_some("--date-order")).await
    }

    /// Lists `head` and its first parents that `since` does not contain, newest first.
    pub(crate) async fn first_parents(
        &self,
        since: Option<&str>,
        head: &str,
        limit: usize,
    ) -> Result<Vec<Commit>, GitError> {
        let range = since.map_or_else(|| head.to_owned(), |since| format!("{since}..{head}"));
        let ids = [since.unwrap_or(head), head];
        self.log_with_flag(&ids, &range, limit, Some("--first-parent")).await
    }

    async fn log_with_flag(
        &self,
        ids: &[&str],
        range: &str,
        limit: usize,
        flag: Option<&str>,
    ) -> Result<Vec<Commit>, GitError> {
        let command = self
            .git_command(format!("read the commits {range}"))
            .args(["log", "-z", "--no-mailmap", "--format=%H%x00%an <%ae>%x00%ct%x00%s%x00%B"])
            .args([format!("--max-count={}", limit.min(i32::MAX as usize))])
            .args(flag)
            .args(["--end-of-options", range, "--"]);
        let output = self.run_reading_commits(ids, command).await?;

        let output = String::from_utf8_lossy(&output);
        let fields: Vec<&str> = output.split('\0').collect();
        let (records, _) = fields.as_chunks();
        let commits = records.iter().map(|&[id, author, time, subject, message]| Commit {
            id: id.to_owned(),
            author: author.to_owned(),
            subject: subject.to_owned(),
            message: message.trim_end().to_owned(),
            time_ms: time.parse::<u64>().unwrap_or(0).saturating_mul(1000),
        });
        Ok(commits.collect())
    }

    /// Returns the ID of the only commit that starts with `digits`, if one of `heads` contains it.
    pub(crate) async fn find_contained_commit(
        &self,
        digits: &str,
        heads: &[&str],
    ) -> Result<Option<String>, GitError> {
        if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let Some(id) = self.present_commits(&[digits]).await?.pop_first() else { return Ok(None) };

        // This lists the commit unless a head contains it. A head that is not fetched contains nothing.
        let exclusions = self.present_commits(heads).await?;
        let revisions =
            exclusions.iter().fold(format!("{id}\n"), |text, head| text + "^" + head + "\n");
        let command = self.git_command(format!("find commit {id} in the branches and tags"));
        let command = command.args(["rev-list", "--max-count=1", "--stdin"]).stdin(revisions);
        let output = self.run_reading_commits(&[id.as_str()], command).await?;
        Ok(output.is_empty().then_some(id))
    }

    pub(crate) async fn merge_base(&self, a: &str, b: &str) -> Result<Option<String>, GitError> {
        let command = self.git_command(format!("find the merge base of {a} and {b}"));
        match self
            .run_reading_commits(&[a, b], command.args(["merge-base", "--end-of-options", a, b]))
            .await
        {
            Ok(output) => Ok(Some(String::from_utf8_lossy(&output).trim().to_owned())),
            Err(GitError { kind: GitErrorKind::NoResult | GitErrorKind::CommitAbsent, .. }) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn changed_paths(
        &self,
        old: &str,
        new: &str,
    ) -> Result<Vec<String>, GitError> {
        let command = self
            .git_command(format!("compare {old} with {new}"))
            .args(["diff-tree", "-r", "-z", "--raw", "--no-renames"])
            .args(["--ignore-submodules=none", "--end-of-options", old, new, "--"]);
        let output = self.run_reading_commits(&[old, new], command).await?;

        // Each change is `:OLD_MODE NEW_MODE …` and a path.
        let output = String::from_utf8_lossy(&output);
        let fields: Vec<&str> = output.split_terminator('\0').collect();
        let (changes, _) = fields.as_chunks();
        let paths = changes.iter().flat_map(|&[header, path]| {
            let mut modes = header.trim_start_matches(':').split(' ').take(2);
            listed_paths(path, modes.any(|mode| mode == SUBMODULE_MODE))
        });
        Ok(paths.collect())
    }

    pub(crate) async fn list_paths(&self, commit: &str) -> Result<Vec<String>, GitError> {
        // Each push to the default branch comes here, so this reads no file's size and sorts nothing.
        let output = list_recursively(self, commit, &["--end-of-options", commit]).await?;
        let output = String::from_utf8_lossy(&output);
        let entries = output.split('\0').filter_map(|record| record.split_once('\t'));
        let paths = entries
            .filter(|(header, _)| !header.starts_with(DIRECTORY_MODE))
            .flat_map(|(header, path)| listed_paths(path, header.starts_with(SUBMODULE_MODE)));
        Ok(paths.collect())
    }

    pub(crate) async fn list_directory(
        &self,
        commit: &str,
        dir: &Path,
    ) -> Result<Vec<(PathBuf, bool)>, GitError> {
        let command = self.git_command(format!("list {dir:?} at commit {commit}"));
        let command = command.args(["ls-tree", "-l", "-z", "--end-of-options", commit]);
        let output = self.run_reading_commits(&[commit], command.args([dir.join("./")])).await?;

        let entries = output.split(|&byte| byte == 0).filter_map(|record| {
            let entry = TreeEntry::parse(record)?;
            let is_dir = matches!(entry.kind, EntryKind::Directory | EntryKind::Submodule);
            Some((PathBuf::from(entry.path.file_name()?), is_dir))
        });
        Ok(entries.collect())
    }

    pub(crate) async fn read_file(
        &self,
        commit: &str,
        path: &str,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, GitError> {
        let operation = format!("read {path:?} at commit {commit}");
        let refuse = |kind, cause: &str| Err(GitError::new(kind, &operation, cause));
        let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        if path.starts_with('/') || path.contains('\0') || parts.is_empty() || parts.contains(&"..")
        {
            return refuse(GitErrorKind::InvalidName, "the path is not inside the repository");
        }

        let list_args = ["ls-tree", "-l", "-z", "--end-of-options", commit, &parts.join("/")];
        let output = self
            .run_reading_commits(&[commit], self.git_command(&operation).args(list_args))
            .await?;
        let Some(entry) = output.strip_suffix(b"\0").and_then(TreeEntry::parse) else {
            return Ok(None);
        };

        match entry.kind {
            EntryKind::File if entry.bytes > bytes_max => {
                let cause = format!("it has {} bytes, and the limit is {bytes_max}", entry.bytes);
                refuse(GitErrorKind::TooLarge, &cause)
            }
            EntryKind::File => {
                let command = self.git_command(&operation).args(["cat-file", "blob", &entry.id]);
                self.run_reading_commits(&[commit], command.limit_stdout(bytes_max)).await.map(Some)
            }
            EntryKind::Symlink => refuse(GitErrorKind::Refused, "it is a symlink"),
            EntryKind::Directory | EntryKind::Submodule => {
                refuse(GitErrorKind::Refused, "it is a directory")
            }
        }
    }
}

/// Returns `path`, and for a submodule also `path/`, which stands for its files.
fn listed_paths(path: &str, is_submodule: bool) -> Vec<String> {
    std::iter::once(path.to_owned()).chain(is_submodule.then(|| format!("{path}/"))).collect()
}
