//! The directory in which a fetch keeps its files until it has all of them, so that a retry on this
//! node continues.

use std::fs::File;
use std::path::{Path, PathBuf};

use runyard_remote::{RemoteManifest, is_source_variable};
use runyard_types::{Digest, encode};

/// The variable with the directory that holds a project's staging directories.
pub(crate) const STAGING_VARIABLE: &str = "RUNYARD_FETCH_STAGING";
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// A staging directory that this process has locked.
pub(super) struct StagingDir {
    path: PathBuf,
    _lock: File,
}

impl StagingDir {
    /// Returns `None` if the stage has no such directory or needs none, or if another fetch is using
    /// it.
    pub(super) fn open(manifest: &RemoteManifest) -> Option<Self> {
        if manifest.files.len() < 2 || manifest.source.starts_with("mount:") {
            return None;
        }

        let parent = PathBuf::from(std::env::var_os(STAGING_VARIABLE)?);
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let mut settings: Vec<_> = variables.filter(|(name, _)| is_source_variable(name)).collect();
        settings.sort_unstable();
        // The files are not synced, so they cannot be trusted after a crash of the host.
        let boot_id = fs_err::read_to_string(BOOT_ID_FILE).ok()?;

        let scope = Digest::of(&encode(&(boot_id, &manifest.source, settings)));
        Self::lock(parent.join(scope.to_string()))
    }

    fn lock(path: PathBuf) -> Option<Self> {
        // The lock is on a file that is never removed, so that all processes lock the same one.
        let lock = File::create(path.with_extension("lock")).ok()?;
        lock.try_lock().ok()?;
        fs_err::create_dir_all(&path).ok()?;
        Some(Self { path, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Removes what earlier attempts have left. If that fails, the cache's eviction does it.
    pub(super) fn remove(self) {
        let _ = fs_err::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_has_one_user_at_a_time() {
        let parent = tempfile::tempdir().expect("a folder");
        let path = parent.path().join("scope");
        let first = StagingDir::lock(path.clone()).expect("it is free");
        assert!(StagingDir::lock(path.clone()).is_none());

        first.remove();
        assert!(!path.exists());
    }
}
