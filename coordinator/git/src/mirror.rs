//! The public operations on a repository: their validation, locking and timeouts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use crate::checkout::Checkout;
use crate::disk::disk_io;
use crate::error::{GitError, GitErrorKind, with_timeout};
use crate::fetch::{Fetcher, RemoteRefs, list_refs};
use crate::history::Commit;
use crate::merge::MergeOutcome;
use crate::names::{check_commit_ids, is_ref_name, mirror_ref};
use crate::remote::{Connector, Remote};
use crate::store::BareRepository;
use crate::submodule::remove_unused_submodule_caches;
use crate::work_tree::check_out;

type DirLock = tokio::sync::Mutex<()>;

/// Limits on the time and size of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// For listing refs, and for each read of the mirror.
    pub list_timeout: Duration,
    /// For a fetch, and for a checkout with its submodules and LFS files.
    pub fetch_timeout: Duration,
    /// For what one fetch adds to the mirror, and for the files of one checkout.
    pub bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            list_timeout: Duration::from_secs(60),
            fetch_timeout: Duration::from_secs(600),
            bytes_max: 2 << 30,
        }
    }
}

/// A local cache of a remote repository. It may be deleted or damaged at any time: an operation
/// then fails with an error that is not permanent, and the next [`fetch`](Self::fetch) restores it.
///
/// Operations on the same directory wait for each other. Dropping a future kills its git processes.
#[derive(Clone, Debug)]
pub struct Mirror {
    repository: BareRepository,
    known_hosts: PathBuf,
    remote: Remote,
    limits: Limits,
    lock: Arc<DirLock>,
}

impl Mirror {
    /// Describes a mirror in `dir`, which must hold nothing else. SSH host keys are recorded in
    /// `known_hosts`, outside `dir`, on first contact. Neither path has to exist.
    pub fn new(dir: PathBuf, known_hosts: PathBuf, remote: Remote, limits: Limits) -> Self {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let (dir, known_hosts) = (absolute(dir), absolute(known_hosts));
        Self {
            lock: dir_lock(&dir),
            repository: BareRepository { dir },
            known_hosts,
            remote,
            limits,
        }
    }

    /// Lists the server's branches, tags and GitLab merge trains, without using the mirror.
    pub async fn list_refs(&self) -> Result<RemoteRefs, GitError> {
        let connector = self.connector()?;
        let patterns = ["HEAD", "refs/heads/*", "refs/tags/*", "refs/merge-requests/*/train"];
        let listing = list_refs(&connector, &patterns);
        let mut remote_refs =
            with_timeout(self.limits.list_timeout, "list the refs", Box::pin(listing)).await?;

        // The patterns also match at the end of a longer name.
        let prefixes = ["refs/heads/", "refs/tags/", "refs/merge-requests/"];
        remote_refs.refs.retain(|name, _| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        Ok(remote_refs)
    }

    /// Fetches the full history of each `(ref, commit)` whose commit is absent. A commit may still
    /// be absent afterwards if its ref has moved or been deleted.
    ///
    /// If some refs exceed the size limit, the error is permanent and the other refs are fetched.
    pub async fn fetch(&self, ref_commits: &[(String, String)]) -> Result<(), GitError> {
        for (name, commit) in ref_commits {
            check_commit_ids(&[commit])?;
            if !is_ref_name(name) {
                let operation = format!("fetch {name:?}");
                let cause = "it is not a valid ref name";
                return Err(GitError::new(GitErrorKind::InvalidName, operation, cause));
            }
        }

        let connector = &self.connector()?;
        let repository = &self.repository;
        let Limits { fetch_timeout, bytes_max, .. } = self.limits;
        let fetcher = Fetcher { connector, url: &connector.url, repository, bytes_max };
        let _guard = self.lock.lock().await;
        with_timeout(fetch_timeout, "fetch", Box::pin(fetcher.fetch_refs(ref_commits))).await?;

        let collection = Box::pin(repository.collect_garbage());
        if let Err(error) = with_timeout(fetch_timeout, "collect garbage", collection).await {
            tracing::warn!(%error, "failed to collect garbage in git mirror");
        }
        Ok(())
    }

    /// Returns a commit, or `None` if `id` is absent or not a commit.
    pub async fn commit(&self, id: &str) -> Result<Option<Commit>, GitError> {
        self.read(&[id], self.repository.commit(id)).await
    }

    /// Returns the ID of the only commit that starts with `digits`, if it is one of the fetched `heads`
    /// or an ancestor of one.
    pub async fn find_contained_commit(
        &self,
        digits: &str,
        heads: &[&str],
    ) -> Result<Option<String>, GitError> {
        self.read(heads, self.repository.find_contained_commit(digits, heads)).await
    }

    /// Returns up to `limit` commits of `old..new`, newest first. Fails if either is absent.
    pub async fn commits_between(
        &self,
        old: &str,
        new: &str,
        limit: usize,
    ) -> Result<Vec<Commit>, GitError> {
        self.read(&[old, new], self.repository.log(&[old, new], &format!("{old}..{new}"), limit))
            .await
    }

    /// Returns the number of commits in `old..new`. Fails if either is absent.
    pub async fn count_commits(&self, old: &str, new: &str) -> Result<u32, GitError> {
        self.read(&[old, new], self.repository.count_commits(old, new)).await
    }

    /// Merges `head` into `base`. The same commits give the same merge commit, which no ref protects
    /// from garbage collection after a day.
    pub async fn merge(&self, base: &str, head: &str) -> Result<MergeOutcome, GitError> {
        check_commit_ids(&[base, head])?;
        let _guard = self.lock.lock().await;
        let merge = Box::pin(self.repository.merge(base, head, self.limits.bytes_max));
        with_timeout(self.limits.fetch_timeout, "merge the commits", merge).await
    }

    /// Returns a commit and its nearest ancestors, `limit` in all and newest first.
    pub async fn ancestry(&self, id: &str, limit: usize) -> Result<Vec<Commit>, GitError> {
        self.read(&[id], self.repository.log(&[id], id, limit)).await
    }

    /// Returns the best common ancestor, or `None` if the commits are unrelated or one is absent.
    pub async fn merge_base(&self, a: &str, b: &str) -> Result<Option<String>, GitError> {
        self.read(&[a, b], self.repository.merge_base(a, b)).await
    }

    /// Returns up to `limit` of `head` and its first parents that `since` does not contain, newest
    /// first. Fails if either is absent.
    pub async fn first_parents(
        &self,
        since: Option<&str>,
        head: &str,
        limit: usize,
    ) -> Result<Vec<Commit>, GitError> {
        let commits = [since.unwrap_or(head), head];
        self.read(&commits, self.repository.first_parents(since, head, limit)).await
    }

    /// Returns the paths of a commit's files. A submodule is listed as `PATH` and as `PATH/`.
    pub async fn list_paths(&self, commit: &str) -> Result<Vec<String>, GitError> {
        self.read(&[commit], self.repository.list_paths(commit)).await
    }

    /// Returns the names in a directory of a commit, each with whether it is a directory or a
    /// submodule. Empty if the commit has no such directory.
    pub async fn list_directory(
        &self,
        commit: &str,
        dir: &Path,
    ) -> Result<Vec<(PathBuf, bool)>, GitError> {
        self.read(&[commit], self.repository.list_directory(commit, dir)).await
    }

    /// Returns the paths that differ, with both paths of a rename. A submodule is listed as `PATH`
    /// and as `PATH/`. Fails if a commit is absent.
    pub async fn changed_paths(&self, old: &str, new: &str) -> Result<Vec<String>, GitError> {
        self.read(&[old, new], self.repository.changed_paths(old, new)).await
    }

    /// Returns a file's content as committed, or `None` if the commit has no such path. A symlink,
    /// a directory or a file over `bytes_max` is a permanent error.
    pub async fn read_file(
        &self,
        commit: &str,
        path: &str,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, GitError> {
        self.read(&[commit], self.repository.read_file(commit, path, bytes_max)).await
    }

    /// Like [`Self::read_file`], for a file in a submodule, which is fetched as for [`Self::checkout`].
    pub async fn read_submodule_file(
        &self,
        commit: &str,
        trusted_commit: Option<&str>,
        path: &str,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, GitError> {
        if self.read_file(commit, ".gitmodules", bytes_max).await?.is_none() {
            return Ok(None);
        }
        let path = PathBuf::from(path);
        let checkout =
            self.checkout_paths(commit, trusted_commit, std::slice::from_ref(&path)).await?;
        let read = disk_io(move || Ok(checkout.read_file(&path, bytes_max)));
        read.await?
    }

    /// Writes the files that `git clone --recurse-submodules` with LFS would give for `commit`.
    ///
    /// For a fork's commit, `trusted_commit` is a fetched commit of the repository itself. Submodule URLs
    /// and the LFS server must then be the same in both, at every depth.
    pub async fn checkout(
        &self,
        commit: &str,
        trusted_commit: Option<&str>,
    ) -> Result<Checkout, GitError> {
        self.checkout_paths(commit, trusted_commit, &[PathBuf::new()]).await
    }

    /// Like [`Self::checkout`], but may leave out what is not at or below one of `paths`. These are
    /// relative to the root, may pass through `..`, symlinks and submodules, and need not exist.
    ///
    /// A symlink in the checkout resolves as in a full one. If it leads elsewhere, a file there has
    /// its content, but a directory may lack entries.
    pub async fn checkout_paths(
        &self,
        commit: &str,
        trusted_commit: Option<&str>,
        paths: &[PathBuf],
    ) -> Result<Checkout, GitError> {
        check_commit_ids(&[commit, trusted_commit.unwrap_or(commit)])?;
        let connector = self.connector()?;

        let _guard = self.lock.lock().await;
        let dir = self.repository.dir.clone();
        disk_io(move || remove_unused_submodule_caches(&dir)).await?;

        let bytes_max = self.limits.bytes_max;
        let checkout =
            check_out(&connector, &self.repository, commit, trusted_commit, paths, bytes_max);
        with_timeout(self.limits.fetch_timeout, "check out the commit", Box::pin(checkout)).await
    }

    /// Lets garbage collection remove the commits that only the ref `name` reached.
    pub async fn forget_ref(&self, name: &str) {
        let command = self.repository.git_command("delete a ref");
        let deletion = command.args(["update-ref", "-d", &mirror_ref(name)]).run();
        if let Err(error) = self.read(&[], deletion).await {
            tracing::debug!(%error, "failed to delete ref from git mirror");
        }
    }

    fn connector(&self) -> Result<Connector, GitError> {
        Connector::new(&self.remote, &self.known_hosts)
    }

    /// Validates `commits`, and only then starts `work`.
    async fn read<T>(
        &self,
        commits: &[&str],
        work: impl Future<Output = Result<T, GitError>>,
    ) -> Result<T, GitError> {
        check_commit_ids(commits)?;
        let _guard = self.lock.lock().await;
        with_timeout(self.limits.list_timeout, "read the repository", Box::pin(work)).await
    }
}

/// Returns the lock that all mirrors of `dir` in this process share.
fn dir_lock(dir: &Path) -> Arc<DirLock> {
    static LOCKS: Mutex<BTreeMap<PathBuf, Weak<DirLock>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(dir).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(dir.to_owned(), Arc::downgrade(&lock));
    lock
}
