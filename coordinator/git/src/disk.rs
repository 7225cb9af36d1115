//! File system helpers for directories that git may change, or an operator delete, at any time.

use std::io;
use std::path::{Path, PathBuf};

use runyard_transport::task::blocking;

use crate::error::GitError;

/// Runs file system work on a blocking thread, and reports any failure as a disk error.
pub(crate) async fn disk_io<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, GitError> {
    blocking(work).await.map_err(GitError::disk)?.map_err(GitError::disk)
}

/// Lists the readable entries of `dir`.
pub(crate) fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs_err::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Lists the files below `dir` with their sizes, without following symlinks.
pub(crate) fn files_below(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = Vec::new();
    let mut pending_dirs = vec![dir.to_owned()];
    while let Some(dir) = pending_dirs.pop() {
        for path in children(&dir) {
            match fs_err::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_dir() => pending_dirs.push(path),
                Ok(metadata) => files.push((path, metadata.len())),
                Err(_) => {}
            }
        }
    }
    files
}

pub(crate) fn bytes_below(dir: &Path) -> u64 {
    files_below(dir).iter().map(|(_, bytes)| bytes).sum()
}

/// Removes a file or a directory tree, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs_err::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs_err::remove_dir_all(path),
        Ok(_) => fs_err::remove_file(path),
        Err(_) => Ok(()),
    }
}
