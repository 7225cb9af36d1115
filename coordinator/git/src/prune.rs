//! Writes a tree object with only the selected entries of a commit. Git checks it out like any other
//! tree, and the directories that are left out are never read.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use crate::error::GitError;
use crate::selection::PathSelection;
use crate::store::BareRepository;
use crate::tree::{EntryKind, TreeEntry, is_safe};

/// The most directories of one commit to prune, at two processes each. Further ones stay whole.
const DIRECTORIES_MAX: usize = 64;

/// Prunes the tree of one commit.
pub(crate) struct TreePruner<'a> {
    pub(crate) repository: &'a BareRepository,
    pub(crate) commit: &'a str,
    pub(crate) selection: &'a PathSelection,
    /// The directories that were pruned, relative to the checkout's root.
    pub(crate) directories: Vec<PathBuf>,
}

impl TreePruner<'_> {
    /// Returns the ID of the pruned copy of the tree `id`, which belongs at `dir` in the checkout.
    /// The future is boxed because it is recursive.
    pub(crate) fn prune<'a>(
        &'a mut self,
        id: &'a str,
        dir: &'a Path,
    ) -> Pin<Box<dyn Future<Output = Result<String, GitError>> + Send + 'a>> {
        Box::pin(async move {
            if self.selection.has_subtree(dir) || self.directories.len() == DIRECTORIES_MAX {
                return Ok(id.to_owned());
            }
            let listing = self.git(&["ls-tree", "-l", "-z", id], Vec::new()).await?;
            // A malformed tree stays whole, so that listing it refuses the commit.
            let Some(entries) = parse_directory(&listing) else { return Ok(id.to_owned()) };
            self.directories.push(dir.to_owned());

            let mut records = Vec::new();
            for entry in entries {
                let path = dir.join(&entry.path);
                if !self.selection.has_entry(&path) {
                    continue;
                }
                let (kind, id) = match entry.kind {
                    EntryKind::Directory => ("tree", self.prune(&entry.id, &path).await?),
                    EntryKind::Submodule => ("commit", entry.id),
                    EntryKind::File | EntryKind::Symlink => ("blob", entry.id),
                };
                records.extend(format!("{:o} {kind} {id}\t", entry.mode).bytes());
                records.extend(entry.path.as_os_str().as_bytes());
                records.push(0);
            }

            let output = self.git(&["mktree", "-z"], records).await?;
            Ok(String::from_utf8_lossy(&output).trim().to_owned())
        })
    }

    async fn git(&self, args: &[&str], input: Vec<u8>) -> Result<Vec<u8>, GitError> {
        let operation = format!("select the files of commit {}", self.commit);
        let command = self.repository.git_command(operation).args(args).stdin(input);
        self.repository.run_reading_commits(&[self.commit], command).await
    }
}

/// Parses the listing of one directory. Returns `None` if a name is not allowed.
fn parse_directory(listing: &[u8]) -> Option<Vec<TreeEntry>> {
    let is_valid = |entry: &TreeEntry| is_safe(&entry.path) && entry.path.iter().count() == 1;
    let records = listing.split(|&byte| byte == 0).filter(|record| !record.is_empty());
    records.map(|record| TreeEntry::parse(record).filter(is_valid)).collect()
}
