//! Writes a commit, its LFS files and its submodules into a checkout.

use std::path::{Path, PathBuf};
use std::pin::Pin;

use crate::checkout::Checkout;
use crate::disk::blocking;
use crate::error::GitError;
use crate::process::GitCommand;
use crate::remote::Connector;
use crate::store::{BareRepository, CHECKOUTS_DIR};
use crate::tree::{CheckoutSize, CommitTree};
use crate::url::GitUrl;

/// One repository's part of a checkout: the top-level repository or a submodule.
pub(crate) struct WorkTree {
    pub(crate) repository: BareRepository,
    pub(crate) url: GitUrl,
    pub(crate) commit: String,
    /// For a fork, the commit whose submodule URLs and LFS server may be used.
    pub(crate) trusted: Option<String>,
    pub(crate) dir: PathBuf,
    /// The number of repositories above this one.
    pub(crate) depth: usize,
}

/// The state of one checkout in progress.
pub(crate) struct CheckoutWriter<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) mirror_dir: &'a Path,
    pub(crate) checkout: Checkout,
    pub(crate) size: CheckoutSize,
    pub(crate) submodule_count: usize,
}

pub(crate) async fn check_out(
    connector: &Connector,
    repository: &BareRepository,
    commit: &str,
    trusted: Option<&str>,
    bytes_max: u64,
) -> Result<Checkout, GitError> {
    let parent = repository.dir.join(CHECKOUTS_DIR);
    let checkout = blocking(move || Checkout::create(&parent)).await?;
    let root = WorkTree {
        repository: repository.clone(),
        url: connector.url.clone(),
        commit: commit.to_owned(),
        trusted: trusted.map(str::to_owned),
        dir: checkout.path().to_owned(),
        depth: 0,
    };
    let size = CheckoutSize::new(bytes_max);
    let mirror_dir = &repository.dir;
    let mut writer = CheckoutWriter { connector, mirror_dir, checkout, size, submodule_count: 0 };
    writer.write(&root).await?;
    Ok(writer.checkout)
}

impl CheckoutWriter<'_> {
    /// Writes `work`. The future is boxed because submodules make it recursive.
    pub(crate) fn write<'a>(
        &'a mut self,
        work: &'a WorkTree,
    ) -> Pin<Box<dyn Future<Output = Result<(), GitError>> + Send + 'a>> {
        Box::pin(async move {
            let tree = CommitTree::list(&work.repository, &work.commit).await?;
            self.size.add_tree(&tree)?;
            let index = self.index_file(work);
            let (dir, dot_git) = (work.dir.clone(), work.dir.join(".git"));
            blocking(move || {
                crate::disk::remove(&index).and_then(|()| fs_err::create_dir(dot_git))
            })
            .await?;
            // Git converts line endings as a clone does. No filter is configured, so none runs.
            // Attributes such as `ident` can make files larger than their blobs.
            let command = self
                .git(work, format!("check out commit {}", work.commit))
                .args(["read-tree", "--reset", "-u", "--no-recurse-submodules", &work.commit])
                .limit_growth(&dir, self.size.bytes_max);
            work.repository.read(&[&work.commit], command).await?;
            self.write_lfs_files(work, &tree).await?;
            self.write_submodules(work, &tree).await
        })
    }

    /// Starts a command that uses the files and the index of `work`.
    pub(crate) fn git(&self, work: &WorkTree, operation: impl Into<String>) -> GitCommand {
        work.repository
            .git(operation)
            .env("GIT_WORK_TREE", &work.dir)
            .env("GIT_INDEX_FILE", self.index_file(work))
            .args([Path::new("-C"), &work.dir])
    }

    fn index_file(&self, work: &WorkTree) -> PathBuf {
        self.checkout.container.path().join(format!("index-{}", work.depth))
    }
}

impl WorkTree {
    /// Lists the trusted commit, unless there is none or it is the commit being checked out.
    pub(crate) async fn trusted_tree(&self) -> Result<Option<CommitTree>, GitError> {
        match self.trusted.as_ref().filter(|trusted| **trusted != self.commit) {
            Some(trusted) => CommitTree::list(&self.repository, trusted).await.map(Some),
            None => Ok(None),
        }
    }
}
