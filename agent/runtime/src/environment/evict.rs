//! Lists cached Python environments and evicts them to stay within a size limit.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use nix::fcntl::FlockArg;

use super::build::COMPLETE_MARKER;
use super::cache::remove_environment;
use super::files::scratch_dir;
use super::key::is_environment_key;
use super::{EnvironmentCache, EnvironmentError};

/// The result of an eviction pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EvictionSummary {
    /// Keys of the evicted environments, least recently used first.
    pub keys: Vec<String>,
    /// Bytes freed on disk.
    pub freed_bytes: u64,
    /// Bytes that remain, including environments in use.
    pub remaining_bytes: u64,
}

/// An entry in the environment cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedEnvironment {
    /// The environment's content key.
    pub key: String,
    /// Bytes on disk.
    pub bytes: u64,
    /// When the environment was last requested, or the Unix epoch if it is incomplete.
    pub last_used: SystemTime,
    /// Whether a worker uses the environment or it is being built.
    pub in_use: bool,
}

impl EnvironmentCache {
    /// Returns the cache directory.
    pub fn folder(&self) -> &Path {
        &self.dir
    }

    /// Lists all environments, least recently used first. Walks every environment to compute its
    /// size.
    pub fn list(&self) -> Vec<CachedEnvironment> {
        self.scan(bytes_on_disk)
    }

    /// Returns the last use and key of each unused environment, least recently used first. Reads
    /// only the top-level directory.
    pub fn idle(&self) -> Vec<(SystemTime, String)> {
        let skip_size = |_: &Path| 0;
        let idle = self.scan(skip_size).into_iter().filter(|environment| !environment.in_use);
        idle.map(|environment| (environment.last_used, environment.key)).collect()
    }

    fn scan(&self, measure: impl Fn(&Path) -> u64) -> Vec<CachedEnvironment> {
        let Ok(entries) = std::fs::read_dir(&self.dir) else { return Vec::new() };
        let describe = |entry: std::fs::DirEntry| {
            let last_used = entry
                .path()
                .join(COMPLETE_MARKER)
                .metadata()
                .and_then(|metadata| metadata.modified());
            let key = entry.file_name().to_string_lossy().into_owned();
            CachedEnvironment {
                bytes: measure(&entry.path()) + measure(&scratch_dir(&entry.path())),
                last_used: last_used.unwrap_or(SystemTime::UNIX_EPOCH),
                in_use: !matches!(
                    self.try_lock(&key, FlockArg::LockExclusiveNonblock),
                    Ok(Some(_))
                ),
                key,
            }
        };
        let is_environment = |entry: &std::fs::DirEntry| {
            entry.file_name().to_str().is_some_and(is_environment_key) && entry.path().is_dir()
        };

        let mut environments: Vec<CachedEnvironment> =
            entries.flatten().filter(is_environment).map(describe).collect();
        environments.sort_by(|a, b| (a.last_used, &a.key).cmp(&(b.last_used, &b.key)));
        environments
    }

    /// Evicts the least recently used environments until the cache takes at most `limit_bytes` on
    /// disk. Environments that are pinned, being built or impossible to remove stay, even if the
    /// cache then exceeds the limit.
    pub fn evict(&self, limit_bytes: u64) -> EvictionSummary {
        let environments = self.list();
        let mut summary = EvictionSummary {
            remaining_bytes: environments.iter().map(|environment| environment.bytes).sum(),
            ..EvictionSummary::default()
        };

        for environment in environments {
            if summary.remaining_bytes <= limit_bytes {
                break;
            }
            match self.remove_if_unused(&environment.key) {
                Ok(true) => {
                    summary.remaining_bytes -= environment.bytes;
                    summary.freed_bytes += environment.bytes;
                    summary.keys.push(environment.key);
                }
                Ok(false) => {}
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        error,
                        "failed to evict Python environment; trying the next one"
                    );
                }
            }
        }
        summary
    }

    /// Removes an environment. Returns `false` without removing it if it is in use.
    pub fn remove_if_unused(&self, key: &str) -> Result<bool, EnvironmentError> {
        // If the lock is held, the environment is in use.
        let Ok(Some(lock)) = self.try_lock(key, FlockArg::LockExclusiveNonblock) else {
            return Ok(false);
        };
        remove_environment(&self.dir.join(key))?;
        drop(lock);
        Ok(true)
    }
}

/// Returns the disk usage of a directory's contents, recursively.
pub fn bytes_on_disk(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => metadata.blocks() * 512 + bytes_on_disk(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_eviction_ignores_unrelated_directories() {
        let dir = tempfile::tempdir().expect("a folder");
        let half = "0123456789abcdef".repeat(2);
        for name in [half.as_str(), "lost+found", "datasets", half.to_uppercase().as_str()] {
            std::fs::create_dir(dir.path().join(name)).expect("made");
        }
        let environments = EnvironmentCache::new(dir.path().to_path_buf());
        let idle: Vec<String> = environments.idle().into_iter().map(|(_, key)| key).collect();
        assert_eq!(idle, [half]);
    }
}
