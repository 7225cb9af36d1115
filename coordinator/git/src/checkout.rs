//! The temporary directory that holds a checkout.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::disk::{children, remove};
use crate::error::{GitError, GitErrorKind};

/// The files of one commit. Dropping it deletes them, which blocks the thread.
#[derive(Debug)]
pub struct Checkout {
    /// Holds the work tree and git's index files.
    pub(crate) temp_dir: TempDir,
    /// A lock on `temp_dir`, which tells it from the leftovers of a killed process.
    _lock: File,
    path: PathBuf,
    pub(crate) skipped_lfs_pointers: Vec<PathBuf>,
}

impl Checkout {
    /// Returns the root of the work tree. Its `.git` is an empty directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the LFS pointer files that a clone also leaves as they are, relative to the root.
    /// They have no `filter=lfs` attribute, or `.lfsconfig` excludes them from fetching.
    pub fn skipped_lfs_pointers(&self) -> &[PathBuf] {
        &self.skipped_lfs_pointers
    }

    /// Returns a file's content, or `None` if there is no such path. It follows no symlink, because one
    /// may lead to the coordinator's own files.
    pub(crate) fn read_file(
        &self,
        path: &Path,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, GitError> {
        let full_path = self.path.join(path);
        let Ok(metadata) = full_path.symlink_metadata() else { return Ok(None) };
        let is_direct = full_path.canonicalize().is_ok_and(|it| it == full_path);
        if !is_direct || !metadata.is_file() || metadata.len() > bytes_max {
            let cause = format!("it is a symlink, a directory, or has over {bytes_max} bytes");
            return Err(GitError::new(
                GitErrorKind::Refused,
                format!("read {}", path.display()),
                cause,
            ));
        }
        fs_err::read(full_path).map(Some).map_err(GitError::disk)
    }

    /// Creates an empty checkout in `parent`, and removes abandoned ones.
    pub(crate) fn create(parent: &Path) -> io::Result<Self> {
        fs_err::create_dir_all(parent)?;
        for path in children(parent) {
            if File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok()) {
                remove(&path)?;
            }
        }

        let parent = parent.canonicalize()?;
        let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let temp_dir = tempfile::Builder::new()
            .prefix("runyard-")
            .permissions(owner_only)
            .tempdir_in(parent)?;
        let lock = File::open(temp_dir.path())?;
        lock.lock()?;

        let path = temp_dir.path().join("tree");
        fs_err::create_dir(&path)?;
        Ok(Self { temp_dir, _lock: lock, path, skipped_lfs_pointers: Vec::new() })
    }
}
