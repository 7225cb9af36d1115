//! Brings a user's directory to the content of a tree, writing only the files that differ.
//!
//! Files are downloaded into a staging directory inside the destination, and moved into place once
//! all are complete. Staged data is verified before it is reused, so an interrupted download can be
//! resumed.

mod compare;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use self::compare::{DirectoryDifference, verified_prefix};
use super::{FileError, RootDir, check_name_clashes};
use crate::tree::{RelPath, Tree, TreeFile};

/// The name of the staging directory. It exists only while a checkout is unfinished.
pub const STAGING_DIR: &str = ".runyard-pull";

/// What a checkout may destroy.
#[derive(Debug, Clone, Default)]
pub struct CheckoutOptions {
    /// Replace entries that differ from the tree's.
    pub overwrite: bool,
    /// Delete the selected files that the tree lacks.
    pub delete: bool,
    /// A stat cache of the destination, which saves reading unchanged files.
    pub stat_cache: Option<PathBuf>,
}

/// Unlocks explicitly, because a child process that is being started shares the descriptor.
#[derive(Debug)]
struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// A planned checkout. It holds a lock on the destination.
#[derive(Debug)]
pub struct Checkout {
    tree: Tree,
    dest: RootDir,
    delete: bool,
    difference: DirectoryDifference,
    _lock: DirectoryLock,
}

/// The downloads that remain after the staged data has been verified.
#[derive(Debug, Default)]
pub struct PendingDownloads<'c> {
    /// Files of which nothing is staged.
    pub unstaged: Vec<&'c TreeFile>,
    /// Partly staged files, each with the number of chunks that it has.
    pub partial: Vec<(&'c TreeFile, usize)>,
}

impl Checkout {
    /// Compares `dest`, which is created if necessary, with `tree`. `is_selected` says which other
    /// paths count as extra. A file that has a size but no chunks differs from every local file.
    ///
    /// # Errors
    /// Fails with [`FileError::WouldOverwrite`] if `options` do not allow a necessary replacement,
    /// and with [`FileError::NameClash`] if the disk would take two names for the same.
    pub fn plan(
        tree: Tree,
        dest: &Path,
        is_selected: &dyn Fn(&str) -> bool,
        options: &CheckoutOptions,
    ) -> Result<Self, FileError> {
        if tree.entry_paths().any(|path| path == STAGING_DIR) {
            return Err(crate::tree::NameError::NotAName(STAGING_DIR.to_owned()).into());
        }

        fs_err::create_dir_all(dest).map_err(io_error("create", dest))?;
        let dest = RootDir::open(&dest.canonicalize().map_err(io_error("open", dest))?)?;
        let lock = DirectoryLock(File::from(dest.open_dir(&RelPath::default())?));
        // Other errors mean that the file system cannot lock a directory, as NFS cannot.
        if let Err(TryLockError::WouldBlock) = lock.0.try_lock() {
            return Err(FileError::Locked(dest.path().to_owned()));
        }

        let difference = DirectoryDifference::compute(&tree, &dest, is_selected, options)?;
        let kept = difference.kept_neighbours.iter().map(RelPath::as_str).chain([STAGING_DIR]);
        check_name_clashes(dest.path(), tree.entry_paths().chain(kept))?;

        let mut refused = Vec::new();
        if !options.overwrite {
            refused.extend(difference.replaced_files.iter().chain(&difference.files_in_the_way));
        }
        if !(options.overwrite && options.delete) {
            refused.extend(&difference.replaced_dirs);
        }
        if let Some(first) = refused.iter().min() {
            let first = first.to_string();
            let count = refused.len() as u64;
            let has_directory = !difference.replaced_dirs.is_empty();
            return Err(FileError::WouldOverwrite { first, count, has_directory });
        }

        Ok(Self { tree, dest, delete: options.delete, difference, _lock: lock })
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the files that the destination lacks or has with other content.
    pub fn needed_files(&self) -> impl Iterator<Item = &TreeFile> {
        self.difference.needed_file_indices.iter().map(|index| &self.tree.files[*index])
    }

    /// Returns the destination's selected files that the tree lacks, sorted.
    pub fn extra_files(&self) -> &[PathBuf] {
        &self.difference.extra_files
    }

    /// Returns the directory into which the needed files must be written.
    pub fn staging_path(&self) -> PathBuf {
        self.dest.path().join(STAGING_DIR)
    }

    /// Creates the staging directory, and keeps what is valid of an earlier download.
    pub fn prepare(&self) -> Result<PendingDownloads<'_>, FileError> {
        let is_resumed = self.staging_path().symlink_metadata().is_ok();
        let staging = RootDir::create(&self.staging_path())?;
        for dir in &self.tree.dirs {
            // A download of another tree may have left a file there.
            if is_resumed && staging.open_dir(dir).is_err() {
                remove(&staging.path().join(dir.as_str()))?;
            }
            staging.create_dir(dir)?;
        }
        if !is_resumed {
            return Ok(PendingDownloads {
                unstaged: self.needed_files().collect(),
                partial: Vec::new(),
            });
        }

        let mut pending = PendingDownloads::default();
        for file in self.needed_files() {
            let path = staging.path().join(file.path.as_str());
            let Some((chunks @ 1.., bytes)) = verified_prefix(&staging, file) else {
                remove(&path)?;
                pending.unstaged.push(file);
                continue;
            };
            staging
                .open_for_append(&file.path)?
                .set_len(bytes)
                .map_err(io_error("truncate", &path))?;
            if chunks < file.chunks.len() {
                pending.partial.push((file, chunks));
            }
        }
        Ok(pending)
    }

    /// Moves the staged files into place, and removes the staging directory. If this is
    /// interrupted, a new checkout finishes it.
    pub fn commit(&self) -> Result<(), FileError> {
        let staging = RootDir::open(&self.staging_path())?;
        let difference = &self.difference;
        let local_path = |path: &RelPath| self.dest.path().join(path.as_str());

        for path in difference.files_in_the_way.iter().chain(&difference.replaced_dirs) {
            remove(&local_path(path))?;
        }
        if self.delete {
            difference
                .extra_files
                .iter()
                .try_for_each(|path| remove(&self.dest.path().join(path)))?;
            for dir in difference.extra_dirs.iter().rev() {
                // It stays if it has files that are not selected.
                let _ = fs_err::remove_dir(self.dest.path().join(dir));
            }
        }

        if difference.is_dest_empty {
            // The staging directory is exactly the tree, so whole directories can be moved.
            let paths = self.tree.dirs.iter().chain(self.needed_files().map(|file| &file.path));
            let top_level: BTreeSet<_> =
                paths.filter(|path| !path.as_str().contains('/')).collect();
            top_level.into_iter().try_for_each(|path| staging.move_entry(path, &self.dest))?;
        } else {
            self.tree.dirs.iter().try_for_each(|dir| self.dest.create_dir(dir))?;
            self.needed_files().try_for_each(|file| staging.move_entry(&file.path, &self.dest))?;
        }

        for link in
            self.tree.links.iter().filter(|link| !difference.unchanged_links.contains(&link.path))
        {
            self.dest.create_link(&link.path, &link.target)?;
        }
        remove(staging.path())
    }
}

/// Removes a file, link or directory, if there is one.
fn remove(path: &Path) -> Result<(), FileError> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs_err::remove_dir_all(path),
        Ok(_) => fs_err::remove_file(path),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
    .map_err(io_error("remove", path))
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> FileError {
    move |source| FileError::Io { operation, path: path.to_owned(), source }
}
