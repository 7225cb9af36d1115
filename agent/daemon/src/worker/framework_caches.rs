//! The node's store of Hugging Face, PyTorch, Triton and vLLM caches.
//!
//! There is one entry per project and Unix user, so that files written by a root container never
//! block a stage user. An entry's directory belongs to the agent, and its modification time is the
//! last use. Stages get only `data/` inside it, and the agent creates nothing in there.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::fcntl::{Flock, FlockArg};
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::Account;
use runyard_runtime::environment::bytes_on_disk;
use runyard_runtime::workspace::remove_all;

use crate::state_dir::AgentPaths;
use crate::stored_pipelines;

const DATA: &str = "data";
/// The prefix of an entry that is being deleted. No project's name starts with a dot.
const EVICTED: &str = ".evicted-";

/// Returns whether a worker uses its project's cache. A fork's worker, which has a cache scope, must
/// not.
pub(super) fn uses_framework_cache(spec: &WorkerSpec) -> bool {
    spec.cache_scope.is_empty() && !stored_pipelines::uses_home_caches(spec)
}

/// The directory that holds the framework caches of all projects. Its methods block.
#[derive(Debug)]
pub(crate) struct FrameworkCaches {
    dir: PathBuf,
}

/// The framework cache of one project and user.
#[derive(Debug)]
pub(crate) struct FrameworkCache {
    /// `PROJECT` for the agent's own user, or else `PROJECT@USER`.
    pub(crate) name: String,
    pub(crate) last_used: SystemTime,
}

impl FrameworkCaches {
    pub(crate) fn new(paths: &AgentPaths) -> Self {
        Self { dir: paths.cache().join("frameworks") }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.dir
    }

    /// Returns the project that an entry belongs to.
    pub(crate) fn project_of_entry(name: &str) -> &str {
        name.split('@').next().unwrap_or(name)
    }

    /// Returns the directory for a project's stages that run as `user`, creating it if necessary.
    /// The worker must be registered, which protects the directory from eviction.
    pub(super) fn open(&self, project: &str, user: Option<&Account>) -> io::Result<PathBuf> {
        make_dir(&self.dir, 0o711)?;
        let _lock = self.lock()?;

        let (entry, mode) = match user {
            Some(user) => (self.dir.join(format!("{project}@{}", user.name)), 0o711),
            None => (self.dir.join(project), 0o700),
        };
        let data = entry.join(DATA);
        make_dir(&entry, mode)?;
        make_dir(&data, 0o700)?;
        if let Some(account) = user {
            std::os::unix::fs::lchown(&data, Some(account.user.uid), Some(account.user.gid))?;
        }

        File::open(entry)?.set_modified(SystemTime::now())?;
        Ok(data)
    }

    /// Lists the entries, least recently used first.
    pub(crate) fn list(&self) -> Vec<FrameworkCache> {
        let describe = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            Some(FrameworkCache { name, last_used: entry.metadata().ok()?.modified().ok()? })
        };
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut caches: Vec<_> = entries.filter_map(describe).collect();
        caches.sort_by_key(|entry| entry.last_used);
        caches
    }

    /// Returns an entry's size on disk. Walks the entry.
    pub(crate) fn bytes(&self, name: &str) -> u64 {
        bytes_on_disk(&self.dir.join(name).join(DATA))
    }

    /// Records that an entry is still in use, so that a long stage's cache does not count as old.
    pub(crate) fn touch(&self, name: &str) {
        // On failure the entry is only evicted sooner.
        let _ = File::open(self.dir.join(name)).and_then(|dir| dir.set_modified(SystemTime::now()));
    }

    /// Removes an entry unless its project `is_in_use`. Returns whether it was removed.
    pub(crate) fn remove(&self, name: &str, is_in_use: impl Fn(&str) -> bool) -> io::Result<bool> {
        // Rename first, so that no stage sees a partly deleted cache. What an interrupted removal
        // leaves is listed as an entry that no project uses.
        let evicted = self.dir.join(format!("{EVICTED}{:x}", rand::random::<u64>()));
        let lock = self.lock()?;
        if is_in_use(Self::project_of_entry(name)) {
            return Ok(false);
        }
        match fs_err::rename(self.dir.join(name), &evicted) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            renamed => renamed?,
        }
        drop(lock);

        remove_all(&evicted).map(|()| true)
    }

    /// Takes the lock that keeps an entry from being opened while its removal is being decided.
    fn lock(&self) -> io::Result<Flock<File>> {
        Flock::lock(File::open(&self.dir)?, FlockArg::LockExclusive).map_err(|(_, e)| e.into())
    }
}

/// Creates a directory with exactly `mode`, unless it exists.
fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => {
            created.and_then(|()| fs_err::set_permissions(path, Permissions::from_mode(mode)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn framework_cache_persists_per_project_and_is_removed_only_when_unused() {
        let dir = tempfile::tempdir().expect("a folder");
        let caches = FrameworkCaches { dir: dir.path().join("frameworks") };
        let data = caches.open("vision", None).expect("opened");
        assert_eq!(caches.bytes("vision"), 0);
        fs_err::write(data.join("model"), "weights").expect("written");
        assert!(caches.open("vision", None).expect("opened").join("model").exists());
        assert!(!caches.open("audio", None).expect("opened").join("model").exists());
        assert!(caches.bytes("vision") > 0);
        assert!(!caches.remove("vision", |project| project == "vision").expect("kept"));
        assert!(caches.remove("vision", |project| project == "audio").expect("removed"));
        let names: Vec<_> = caches.list().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["audio"]);
        assert_eq!(FrameworkCaches::project_of_entry("vision@alice"), "vision");
    }
}
