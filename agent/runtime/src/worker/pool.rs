//! A pool that reuses the directories of finished workers.
//!
//! Creating and removing files for each worker is expensive on ext4. Its allocator skips inodes
//! freed in the last few minutes, and examines each of them for every new file. The directory of a
//! worker that ended normally is therefore emptied and renamed, without creating or removing any of
//! its seven files. A directory that is not exactly as a shim leaves it is removed instead.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use fs_err as fs;
use nix::fcntl::{Flock, FlockArg};
use nix::libc;

use super::{WorkerDir, WorkerError};
use crate::shim::STATUS_RESERVED_BYTES;
use crate::spec::WorkerSpec;

/// Maximum number of pooled directories. Any further concurrent workers get new ones.
const SPARES_MAX: usize = 256;
/// A directory with a larger file than this is not worth reusing.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The name of the first segment of a worker's output ([`crate::spool`]).
const FIRST_SEGMENT: &str = "00000000000000000000.seg";

/// Creates and removes an agent's worker directories, reusing them where that is safe.
#[derive(Debug)]
pub struct WorkerDirPool {
    root: PathBuf,
    state: Mutex<DirPoolState>,
}

#[derive(Debug, Default)]
struct DirPoolState {
    free: Vec<PathBuf>,
    last_spare_id: u64,
}

impl WorkerDirPool {
    /// Opens a pool in `root`, a directory of workers that only this process uses. Removes the
    /// pooled and half-finished directories of an earlier process, which are all those whose names
    /// start with a dot.
    pub fn open(root: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        Ok(Self { root: root.to_path_buf(), state: Mutex::default() })
    }

    /// Like [`WorkerDir::create`], but reuses a pooled directory if there is one.
    pub fn create(&self, spec: &WorkerSpec) -> Result<WorkerDir, WorkerError> {
        let invalid_spec = |source| WorkerError::Spec { uid: spec.uid.clone(), source };
        spec.check().map_err(invalid_spec)?;

        let Some(spare) = self.lock().free.pop() else {
            return WorkerDir::create(&self.root, spec);
        };

        let path = self.root.join(&spec.uid);
        let written = open_without_following_symlinks(&spare.join("spec"))
            .and_then(|mut file| file.write_all(&spec.encode()));
        match written.and_then(|()| std::fs::rename(&spare, &path)) {
            Ok(()) => Ok(WorkerDir { path, uid: spec.uid.clone() }),
            Err(_) => {
                let _ = fs::remove_dir_all(&spare);
                WorkerDir::create(&self.root, spec)
            }
        }
    }

    /// Like [`WorkerDir::remove`], but returns the directory to the pool if its shim ended normally
    /// and left only the standard files.
    pub fn recycle(&self, worker: &WorkerDir) -> Result<(), WorkerError> {
        if self.lock().free.len() >= SPARES_MAX {
            return worker.remove();
        }

        // Holding the lock proves that no shim is alive, and the files show whether it ended
        // normally. A duplicate shim may be waiting for the lock. It cannot mistake the directory
        // for a new one while we hold the lock, and afterwards it finds the path gone.
        let Some(lock) = try_lock(&worker.path().join("lock")) else { return worker.remove() };
        let spare = {
            let mut state = self.lock();
            state.last_spare_id += 1;
            self.root.join(format!(".spare-{}", state.last_spare_id))
        };

        // Rename first, so that a crash midway leaves nothing that looks like a worker.
        fs::rename(worker.path(), &spare)?;
        if reset_directory(&spare, &lock).unwrap_or(false) {
            drop(lock);
            self.lock().free.push(spare);
        } else {
            drop(lock);
            fs::remove_dir_all(&spare)?;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, DirPoolState> {
        // Nothing panics while holding the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn try_lock(lock: &Path) -> Option<Flock<File>> {
    let file = open_without_following_symlinks(lock).ok()?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).ok()
}

/// Resets a worker's directory to its unstarted state. Returns `false` if it contains anything
/// unexpected.
fn reset_directory(path: &Path, lock: &File) -> io::Result<bool> {
    if names(path)? != ["lock", "spec", "spool", "status"] {
        return Ok(false);
    }

    let spool = path.join("spool");
    let segment = match names(&spool)?.as_slice() {
        [] => None,
        [name] if name == FIRST_SEGMENT => {
            Some(open_without_following_symlinks(&spool.join(name))?)
        }
        _ => return Ok(false),
    };
    let spec = open_without_following_symlinks(&path.join("spec"))?;
    let status = open_without_following_symlinks(&path.join("status"))?;
    for file in [Some(lock), Some(&spec), Some(&status), segment.as_ref()].into_iter().flatten() {
        if !is_reusable(file)? {
            return Ok(false);
        }
    }

    // Erase the output and the spec, which includes the environment, now rather than on reuse.
    if let Some(segment) = segment {
        segment.set_len(0)?;
    }
    spec.set_len(0)?;

    // Overwrite with spaces instead of truncating, because freeing and reallocating a block costs
    // more than keeping it.
    status.write_all_at(&[b' '; STATUS_RESERVED_BYTES], 0)?;
    status.set_len(STATUS_RESERVED_BYTES as u64)?;
    std::fs::rename(path.join("status"), path.join("status.new"))?;
    let len = usize::try_from(lock.metadata()?.len()).unwrap_or(usize::MAX);
    lock.write_all_at(&vec![b' '; len.min(STATUS_RESERVED_BYTES)], 0)?;
    Ok(len <= STATUS_RESERVED_BYTES)
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<std::fs::DirEntry>| {
        entry.map(|entry| entry.file_name().to_string_lossy().into_owned())
    };
    let mut names = std::fs::read_dir(folder)?.map(name).collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Opens a file without following symlinks.
fn open_without_following_symlinks(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// Returns whether a file is as a shim creates it: a small regular file that we own, that others
/// cannot write, and that has no other hard links.
fn is_reusable(file: &File) -> io::Result<bool> {
    let meta = file.metadata()?;
    let is_ours = meta.uid() == nix::unistd::Uid::effective().as_raw();
    let unsafe_permissions = meta.mode() & 0o077 & !0o044;
    Ok(meta.is_file()
        && is_ours
        && unsafe_permissions == 0
        && meta.nlink() == 1
        && meta.len() <= FILE_BYTES_MAX)
}
