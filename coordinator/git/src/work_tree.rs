//! Writes a commit, its LFS files and its submodules into a checkout.

use std::path::{Path, PathBuf};
use std::pin::Pin;

use crate::checkout::Checkout;
use crate::disk::disk_io;
use crate::error::GitError;
use crate::process::GitCommand;
use crate::prune::TreePruner;
use crate::remote::Connector;
use crate::selection::PathSelection;
use crate::store::{BareRepository, CHECKOUTS_DIR};
use crate::tree::{CheckoutSize, CommitTree, EntryKind};
use crate::url::GitUrl;

/// The most partial checkouts to try before the whole commit is checked out.
const PARTIAL_ROUNDS_MAX: usize = 4;

/// One repository's part of a checkout: the top-level repository or a submodule.
pub(crate) struct WorkTree {
    pub(crate) repository: BareRepository,
    pub(crate) url: GitUrl,
    pub(crate) commit: String,
    /// For a fork, the commit whose submodule URLs and LFS server may be used.
    pub(crate) trusted_commit: Option<String>,
    pub(crate) dir: PathBuf,
    /// The number of repositories above this one.
    pub(crate) submodule_depth: usize,
}

/// The state of one checkout in progress.
pub(crate) struct CheckoutWriter<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) mirror_dir: &'a Path,
    pub(crate) checkout: Checkout,
    pub(crate) size: CheckoutSize,
    pub(crate) submodule_count: usize,
    selection: &'a PathSelection,
    /// The symlinks written so far, relative to the checkout's root.
    links: Vec<PathBuf>,
}

/// Checks out `paths`. Where a symlink leads is known only once it is written, so a checkout whose
/// links leave the selection is repeated with a larger one.
pub(crate) async fn check_out(
    connector: &Connector,
    repository: &BareRepository,
    commit: &str,
    trusted_commit: Option<&str>,
    paths: &[PathBuf],
    bytes_max: u64,
) -> Result<Checkout, GitError> {
    let mut selection = PathSelection::default().extended(paths, &[], |_| None);
    let mut rounds = 0;
    loop {
        let parent = repository.dir.join(CHECKOUTS_DIR);
        let checkout = disk_io(move || Checkout::create(&parent)).await?;
        let root = WorkTree {
            repository: repository.clone(),
            url: connector.url.clone(),
            commit: commit.to_owned(),
            trusted_commit: trusted_commit.map(str::to_owned),
            dir: checkout.path().to_owned(),
            submodule_depth: 0,
        };

        let mut writer = CheckoutWriter {
            connector,
            mirror_dir: &repository.dir,
            checkout,
            size: CheckoutSize::new(bytes_max),
            submodule_count: 0,
            selection: &selection,
            links: Vec::new(),
        };
        writer.write(&root).await?;

        let CheckoutWriter { checkout, links, .. } = writer;
        let (paths, dir) = (paths.to_vec(), root.dir);
        let (complete, needed) = disk_io(move || {
            let read_link = |path: &Path| fs_err::read_link(dir.join(path)).ok();
            let needed = selection.clone().extended(&paths, &links, read_link);
            // An incomplete checkout is deleted here, where that may block.
            Ok(((needed == selection).then_some(checkout), needed))
        })
        .await?;
        if let Some(checkout) = complete {
            return Ok(checkout);
        }

        rounds += 1;
        selection = if rounds < PARTIAL_ROUNDS_MAX { needed } else { PathSelection::everything() };
    }
}

impl CheckoutWriter<'_> {
    /// Writes `work_tree`. The future is boxed because submodules make it recursive.
    pub(crate) fn write<'a>(
        &'a mut self,
        work_tree: &'a WorkTree,
    ) -> Pin<Box<dyn Future<Output = Result<(), GitError>> + Send + 'a>> {
        Box::pin(async move {
            let WorkTree { repository, commit, .. } = work_tree;
            let root = self.checkout.path().to_owned();
            let prefix = work_tree.dir.strip_prefix(&root).map_err(GitError::disk)?;
            let selection = self.selection;
            let mut pruner = TreePruner { repository, commit, selection, directories: Vec::new() };
            let tree_id = pruner.prune(commit, prefix).await?;

            let tree = CommitTree::list_tree(repository, commit, &tree_id).await?;
            self.size.add_tree(&tree)?;
            self.links.extend(tree.of_kind(EntryKind::Symlink).map(|link| prefix.join(&link.path)));

            let index = self.index_file(work_tree);
            let dir = work_tree.dir.clone();
            let dot_git = dir.join(".git");
            disk_io(move || crate::disk::remove(&index).and_then(|()| fs_err::create_dir(dot_git)))
                .await?;

            // Git converts line endings as a clone does. No filter is configured, so none runs.
            // Attributes such as `ident` can make files larger than their blobs.
            let command = self
                .git_command(work_tree, format!("check out commit {}", work_tree.commit))
                .args(["read-tree", "--reset", "-u", "--no-recurse-submodules", &tree_id])
                .limit_dir_growth(&dir, self.size.bytes_max);
            repository.run_reading_commits(&[commit], command).await?;

            // Git creates no empty directory, but a symlink may lead through one that was emptied.
            let pruned = pruner.directories;
            disk_io(move || {
                pruned.iter().try_for_each(|dir| fs_err::create_dir_all(root.join(dir)))
            })
            .await?;

            self.write_lfs_files(work_tree, &tree).await?;
            self.write_submodules(work_tree, &tree).await
        })
    }

    /// Starts a command that uses the files and the index of `work_tree`.
    pub(crate) fn git_command(
        &self,
        work_tree: &WorkTree,
        operation: impl Into<String>,
    ) -> GitCommand {
        work_tree
            .repository
            .git_command(operation)
            .env("GIT_WORK_TREE", &work_tree.dir)
            .env("GIT_INDEX_FILE", self.index_file(work_tree))
            .args([Path::new("-C"), &work_tree.dir])
    }

    fn index_file(&self, work_tree: &WorkTree) -> PathBuf {
        self.checkout.temp_dir.path().join(format!("index-{}", work_tree.submodule_depth))
    }
}

impl WorkTree {
    /// Lists the trusted commit, unless there is none or it is the commit being checked out.
    pub(crate) async fn trusted_tree(&self) -> Result<Option<CommitTree>, GitError> {
        match self.trusted_commit.as_ref().filter(|trusted_commit| **trusted_commit != self.commit)
        {
            Some(trusted_commit) => {
                CommitTree::list(&self.repository, trusted_commit).await.map(Some)
            }
            None => Ok(None),
        }
    }
}
