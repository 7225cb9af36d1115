//! What the entries of a folder are now. A file server is asked each time, whatever its client remembers: that may be a
//! minute old. So it is for folders too, or their names would be those of a minute ago.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::libc::S_IFMT;
use rustix::fs::{AtFlags, StatxFlags, statx};

/// Names that one thread asks for.
const PART: usize = 32;

/// What an entry is, as far as it counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryMetadata {
    /// `S_IFDIR` and its like.
    pub(super) kind: u32,
    pub(super) device: (u32, u32),
    pub(super) size: u64,
    /// When it was written to last: seconds, and their nanoseconds.
    pub(super) written: (i64, u32),
}

impl EntryMetadata {
    /// What a path is, below an open folder if it does not begin at the root.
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

    /// What an open file is.
    pub(super) fn of(file: impl AsFd) -> io::Result<Self> {
        Self::at(file, c"")
    }

    /// What these names are in a folder, in their order. Many are asked for by several threads: the answers of a file
    /// server come one after the other, each after a while.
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
                // Where there is no thread to be had, it is asked for here.
                thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(|| ask(part))
            });
            answers.collect()
        })
    }
}
