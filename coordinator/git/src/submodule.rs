//! Checks out submodules. Git's own submodule commands never run: only the `path`, `url` and
//! `update = none` settings of `.gitmodules` have any effect.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::disk::{children, remove};
use crate::error::{GitError, GitErrorKind};
use crate::fetch::Fetcher;
use crate::names::hashed_name;
use crate::store::{BareRepository, SUBMODULES_DIR};
use crate::tree::{CommitTree, EntryKind, TreeEntry};
use crate::work_tree::{CheckoutWriter, WorkTree};

const DEPTH_MAX: usize = 8;
/// The most submodules in a checkout, at all depths together.
const COUNT_MAX: usize = 500;
/// How long the cache of a submodule is kept after its last use.
const UNUSED_CACHE_TTL: Duration = Duration::from_secs(14 * 24 * 3600);

impl CheckoutWriter<'_> {
    pub(crate) async fn write_submodules(
        &mut self,
        parent: &WorkTree,
        tree: &CommitTree,
    ) -> Result<(), GitError> {
        if tree.of_kind(EntryKind::Submodule).next().is_none() {
            return Ok(());
        }

        let urls = submodule_urls(&parent.repository, tree).await?;
        // A fork's commit may use only the URLs of a trusted commit, one of the repository itself.
        let trusted_submodules = match parent.trusted_tree().await? {
            Some(tree) => Some((submodule_urls(&parent.repository, &tree).await?, tree)),
            None => None,
        };

        for entry in tree.entries.values() {
            // As in a clone, a submodule that .gitmodules does not list stays an empty directory.
            let (EntryKind::Submodule, Some(url)) = (entry.kind, urls.get(&entry.path)) else {
                continue;
            };

            let in_submodule = |error: GitError| error.in_submodule(&entry.path.to_string_lossy());
            // A fork may move a submodule to a commit of its own, so the check is recursive.
            let trusted_commit = trusted_submodules
                .as_ref()
                .map(|(urls, tree)| trusted_commit(urls, tree, &entry.path, url))
                .transpose()
                .map_err(in_submodule)?;
            self.write_submodule(parent, entry, url, trusted_commit).await.map_err(in_submodule)?;
        }
        Ok(())
    }

    async fn write_submodule(
        &mut self,
        parent: &WorkTree,
        entry: &TreeEntry,
        url: &str,
        trusted_commit: Option<String>,
    ) -> Result<(), GitError> {
        self.submodule_count += 1;
        if parent.submodule_depth == DEPTH_MAX || self.submodule_count > COUNT_MAX {
            let cause = format!("the limit is {COUNT_MAX} submodules, nested {DEPTH_MAX} deep");
            return Err(GitError::new(GitErrorKind::Refused, "check it out", cause));
        }

        let refuse =
            |reason| GitError::new(GitErrorKind::Refused, "use its URL in .gitmodules", reason);
        let url = self.connector.reachable_url(parent.url.resolve(url).map_err(refuse)?);
        let work_tree = WorkTree {
            repository: BareRepository {
                dir: self.mirror_dir.join(SUBMODULES_DIR).join(hashed_name(&url.to_string())),
            },
            url,
            commit: entry.id.clone(),
            trusted_commit,
            dir: parent.dir.join(&entry.path),
            submodule_depth: parent.submodule_depth + 1,
        };

        let fetcher = Fetcher {
            connector: self.connector,
            url: &work_tree.url,
            repository: &work_tree.repository,
            bytes_max: self.size.bytes_max,
        };
        fetcher.fetch_commit(&work_tree.commit).await?;
        if let Some(trusted_commit) = work_tree
            .trusted_commit
            .as_ref()
            .filter(|trusted_commit| **trusted_commit != work_tree.commit)
        {
            fetcher.fetch_commit(trusted_commit).await?;
        }

        self.write(&work_tree).await?;
        work_tree.repository.collect_garbage().await
    }
}

/// Returns the URL of each submodule that a clone checks out, by path.
async fn submodule_urls(
    repository: &BareRepository,
    tree: &CommitTree,
) -> Result<BTreeMap<PathBuf, String>, GitError> {
    let config = tree.read_config_file(repository, ".gitmodules").await?;
    let urls = config.iter().filter_map(|(key, path)| {
        let name = key.strip_prefix("submodule.")?.strip_suffix(".path")?;
        let setting = |key: &str| config.get(&format!("submodule.{name}.{key}"));
        if setting("update").is_some_and(|update| update == "none") {
            return None;
        }
        Some((PathBuf::from(path), setting("url")?.clone()))
    });
    Ok(urls.collect())
}

/// Returns the commit of the submodule at `path` in the trusted tree, if it has the same URL there.
fn trusted_commit(
    trusted_urls: &BTreeMap<PathBuf, String>,
    trusted_tree: &CommitTree,
    path: &Path,
    url: &str,
) -> Result<String, GitError> {
    let has_same_url = trusted_urls.get(path).is_some_and(|trusted_url| trusted_url == url);
    match trusted_tree.entries.get(path) {
        Some(entry) if has_same_url && entry.kind == EntryKind::Submodule => Ok(entry.id.clone()),
        _ => {
            let cause =
                format!("it is new, or its URL differs from that at {}", trusted_tree.commit);
            Err(GitError::new(GitErrorKind::Untrusted, "check it out", cause))
        }
    }
}

/// Removes the caches of submodules that no recent checkout has used.
pub(crate) fn remove_unused_submodule_caches(mirror_dir: &Path) -> std::io::Result<()> {
    let is_unused = |dir: &PathBuf| {
        let last_used = fs_err::metadata(dir.join("HEAD")).and_then(|head| head.modified());
        last_used
            .map_or(true, |last_used| last_used.elapsed().is_ok_and(|age| age > UNUSED_CACHE_TTL))
    };
    children(&mirror_dir.join(SUBMODULES_DIR)).filter(is_unused).try_for_each(|dir| remove(&dir))
}
