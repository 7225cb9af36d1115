//! Reads up-to-date metadata of directory entries. It bypasses the attribute cache of a network
//! file system's client, which can be a minute old. Directories are refreshed too, or their
//! listings would be equally stale.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::libc::S_IFMT;
use rustix::fs::{AtFlags, StatxFlags, statx};

/// Number of names that one thread queries.
const PART: usize = 32;

/// The metadata of an entry that matters for a fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryMetadata {
    /// The file type bits, such as `S_IFDIR`.
    pub(super) kind: u32,
    pub(super) device: (u32, u32),
    pub(super) size: u64,
    /// Modification time, as seconds and nanoseconds.
    pub(super) written: (i64, u32),
}

impl EntryMetadata {
    /// Returns the metadata of `path`, resolved against `folder` if it is relative.
    pub(super) fn at(folder: impl AsFd, path: impl rustix::path::Arg) -> io::Result<Self> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let now = statx(folder, path, flags, StatxFlags::BASIC_STATS)?;
        Ok(Self {
            kind: u32::from(now.stx_mode) & S_IFMT,
            device: (now.stx_dev_major, now.stx_dev_minor),
            size: now.stx_size,
            written: (now.stx_mtime.tv_sec, now.stx_mtime.tv_nsec),
        })
    }

    /// Returns the metadata of an open file.
    pub(super) fn of(file: impl AsFd) -> io::Result<Self> {
        Self::at(file, c"")
    }

    /// Returns the metadata of `names` in `folder`, in order. Long lists are split among threads,
    /// because each query to a file server takes a round trip.
    pub(super) fn all(folder: BorrowedFd<'_>, names: &[CString]) -> Vec<io::Result<Self>> {
        let ask = |part: &[CString]| -> Vec<_> {
            part.iter().map(|name| Self::at(folder, CString::as_c_str(name))).collect()
        };
        if names.len() <= PART {
            return ask(names);
        }
        std::thread::scope(|scope| {
            let ask_apart = |part| {
                let thread = std::thread::Builder::new().name("survey".into());
                (part, thread.spawn_scoped(scope, move || ask(part)))
            };
            let asked: Vec<_> = names.chunks(PART).map(ask_apart).collect();
            let answers = asked.into_iter().flat_map(|(part, thread)| {
                // If no thread could be started, query on this one.
                thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(|| ask(part))
            });
            answers.collect()
        })
    }
}
