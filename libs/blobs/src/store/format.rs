//! The file that says which versions of runyard may open a store, and the lock beside it.

use std::path::Path;

use fs_err::File;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::backend::WriteOptions;
use super::{StoreError, StoreFiles};

pub(super) const FORMAT_FILE: &str = "format";
/// Only a store in a directory has this file.
pub(super) const LOCK_FILE: &str = "lock";

/// A store's format only rises. Versions that do not know a format refuse the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoreFormat {
    Standalone = 1,
    /// A cluster has written to the store, so there may be data in the writers' directories.
    Shared = 2,
    /// Every new pack gets a name that is never reused. Every bucket has this format.
    UniquePackNames = 3,
}

impl StoreFormat {
    fn text(self) -> String {
        format!("runyard blobs {}\n", self as u8)
    }
}

/// Returns the store's format, or `None` if it has none yet. Fails if this version does not know
/// the format.
pub(super) fn read(files: &StoreFiles) -> Result<Option<StoreFormat>, StoreError> {
    let Some(text) = files.backend.get(FORMAT_FILE)? else { return Ok(None) };
    let formats = [StoreFormat::Standalone, StoreFormat::Shared, StoreFormat::UniquePackNames];
    match formats.into_iter().find(|format| format.text().as_bytes() == text) {
        Some(format) => Ok(Some(format)),
        None => {
            let text = String::from_utf8_lossy(&text[..text.len().min(100)]).into_owned();
            Err(StoreError::Format(files.location().display_path(""), text))
        }
    }
}

/// Raises the store's format to `needed`, before any data that requires it is written. Returns the
/// resulting format.
pub(super) fn raise(
    files: &StoreFiles,
    needed: StoreFormat,
    work_dir: Option<&Path>,
) -> Result<StoreFormat, StoreError> {
    if let Some(current) = read(files)?.filter(|current| *current >= needed) {
        return Ok(current);
    }

    let options = WriteOptions { work_dir, ..WriteOptions::default() };
    files.backend.put(FORMAT_FILE, &[needed.text().into()], options)?;
    Ok(needed)
}

/// Returns whether `dir` contains a store. If it did before and no longer does, its file system is
/// not mounted.
pub fn store_exists(dir: &Path) -> bool {
    StoreFiles::folder(dir).has_store().unwrap_or(false)
}

pub(super) fn lock(
    dir: &Path,
    is_shared: bool,
) -> Result<Option<Flock<std::fs::File>>, StoreError> {
    let path = dir.join(LOCK_FILE);
    let options = File::options().read(true).write(true).create(true).truncate(false).clone();
    let file = options.open(&path).map_err(StoreError::io("open", &path))?.into_file();

    let mode =
        if is_shared { FlockArg::LockSharedNonblock } else { FlockArg::LockExclusiveNonblock };
    match Flock::lock(file, mode) {
        Ok(lock) => Ok(Some(lock)),
        // Fencing protects a cluster's coordinators from each other even on file systems without
        // locks.
        Err((_, error)) if is_shared && error != Errno::EWOULDBLOCK => {
            tracing::warn!(%error, "failed to lock shared blob store; a standalone coordinator could also open it");
            Ok(None)
        }
        Err((_, error)) => Err(StoreError::from_lock_error(dir, error)),
    }
}
