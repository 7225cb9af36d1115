//! Reads up-to-date metadata of directory entries. It bypasses the attribute cache of a network
//! file system's client, which can be a minute old. Directories are refreshed too, or their
//! listings would be equally stale.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use nix::libc::S_IFMT;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// Number of names that one thread queries.
const NAMES_PER_THREAD: usize = 32;

/// Returns when a folder or link on the way to `path` was last put in its place, in Unix milliseconds.
pub(crate) fn swapped_ms(path: &Path) -> u64 {
    let of_step = |step: &Path| {
        let folder = step.parent()?;
        let entry = EntryMetadata::at(CWD, step).ok()?;
        let of_target = step.read_link().ok().map(|target| swapped_ms(&folder.join(target)));
        // A rename modifies the parent, but not the entry. A new file in the entry does the opposite.
        let is_moved = of_target.is_some() || entry.changed_ms > unix_ms(entry.modified);
        let parent_ms = unix_ms(EntryMetadata::at(CWD, folder.join(".")).ok()?.modified);
        is_moved.then_some(entry.changed_ms.min(parent_ms)).max(of_target)
    };
    // `exists` is false for a loop of links, which ends the recursion.
    path.ancestors().take_while(|step| step.exists()).filter_map(of_step).max().unwrap_or(0)
}

fn unix_ms((seconds, nanos): (i64, u32)) -> u64 {
    seconds.unsigned_abs().saturating_mul(1000).saturating_add(u64::from(nanos / 1_000_000))
}

/// The metadata of an entry that matters for a fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryMetadata {
    /// The file type bits, such as `S_IFDIR`.
    pub(super) kind: u32,
    pub(super) device: (u32, u32),
    pub(super) size: u64,
    /// Modification time, as seconds and nanoseconds.
    pub(super) modified: (i64, u32),
    /// The time of the last change of any kind, in Unix milliseconds.
    pub(super) changed_ms: u64,
}

impl EntryMetadata {
    /// Returns the metadata of `path`, resolved against `folder` if it is relative.
    pub(super) fn at(folder: impl AsFd, path: impl rustix::path::Arg) -> io::Result<Self> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let stat = statx(folder, path, flags, StatxFlags::BASIC_STATS)?;
        Ok(Self {
            kind: u32::from(stat.stx_mode) & S_IFMT,
            device: (stat.stx_dev_major, stat.stx_dev_minor),
            size: stat.stx_size,
            modified: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
            changed_ms: unix_ms((stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec)),
        })
    }

    /// Returns the metadata of an open file.
    pub(super) fn of_file(file: impl AsFd) -> io::Result<Self> {
        Self::at(file, c"")
    }

    /// Returns the metadata of `names` in `folder`, in order. Long lists are split among threads,
    /// because each query to a file server takes a round trip.
    pub(super) fn of_entries(folder: BorrowedFd<'_>, names: &[CString]) -> Vec<io::Result<Self>> {
        let query = |batch: &[CString]| -> Vec<_> {
            batch.iter().map(|name| Self::at(folder, CString::as_c_str(name))).collect()
        };
        if names.len() <= NAMES_PER_THREAD {
            return query(names);
        }

        std::thread::scope(|scope| {
            let query_on_thread = |batch| {
                let thread = std::thread::Builder::new().name("survey".into());
                (batch, thread.spawn_scoped(scope, move || query(batch)))
            };
            let threads: Vec<_> = names.chunks(NAMES_PER_THREAD).map(query_on_thread).collect();
            let results = threads.into_iter().flat_map(|(batch, thread)| {
                // If no thread could be started, query on this one.
                thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(|| query(batch))
            });
            results.collect()
        })
    }
}
