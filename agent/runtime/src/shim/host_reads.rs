//! Records which files of the host a stage opens, with fanotify on the mounts of its own namespace.
//!
//! The shim owns the watch, so it survives the agent. Notifications never block the stage. Only local
//! file systems are watched: a queued event keeps its file open, which on NFS would make the stage's
//! `rm -r` fail, and reading an event would hang the shim on a dead server.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::libc::{S_IFDIR, S_IFMT};
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use nix::sys::stat::fstat;

use super::read_only::unescaped;
use crate::clock::boottime_ms;
use crate::status::ExitStatus;

/// The file in the worker's directory. Each record is a letter for its kind, a path and a NUL.
const FILE: &str = "reads";
/// The word of the isolation report if every read was seen.
const ALL_SEEN: &str = "host-reads";
/// The word if every read outside the unwatched mounts was seen.
const LOCAL_SEEN: &str = "local-host-reads";
const LOCAL_FILE_SYSTEMS: [&str; 12] = [
    "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "overlay", "tmpfs", "squashfs", "exfat",
    "vfat",
];
/// After this many files, a folder counts as a whole, and the kernel stops reporting its files.
const FOLDER_FILES_MAX: usize = 32;
const RECORDS_MAX: usize = 100_000;
/// Events are read at most this often, so that a stage rarely wakes its shim.
const READ_INTERVAL_MS: u64 = 20;
/// Maximum number of reads from the queue in one turn of the shim's loop.
const BATCHES_MAX: usize = 256;

/// One group serves all shims of a keeper, because closing a group blocks for milliseconds. The marks
/// on a stage's mounts end with its namespace.
static GROUP: OnceLock<Option<Fanotify>> = OnceLock::new();

/// What a stage opened outside [`crate::WorkerSpec::watch_host_except`], by resolved path.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostReads {
    /// The files that it opened and had not written.
    pub files: BTreeSet<PathBuf>,
    /// The folders that it listed, or of which it opened many files.
    pub folders: BTreeSet<PathBuf>,
    /// The files that it wrote; of one folder, only the first few.
    pub written: BTreeSet<PathBuf>,
    /// The folders in which it may have opened more.
    pub unwatched: Vec<PathBuf>,
}

impl HostReads {
    /// Returns the folders with so many of `files`, the opened or the written ones, that more may be missing.
    pub fn full_folders(files: &BTreeSet<PathBuf>) -> BTreeSet<&Path> {
        let mut counts = BTreeMap::<&Path, usize>::new();
        for folder in files.iter().filter_map(|file| file.parent()) {
            *counts.entry(folder).or_default() += 1;
        }
        counts.retain(|_, count| *count >= FOLDER_FILES_MAX);
        counts.into_keys().collect()
    }

    /// Returns whether the worker in `dir` is known to have opened nothing.
    pub fn is_empty(dir: &Path, status: &ExitStatus) -> bool {
        has_word(status, ALL_SEEN) && !dir.join(FILE).exists()
    }

    /// Loads the reads of the finished worker in `dir`.
    pub fn load(dir: &Path, status: &ExitStatus) -> Self {
        let mut reads = Self::default();
        if has_word(status, LOCAL_SEEN) {
            let mounts = mount_points().into_iter().filter(|(_, is_local)| !is_local);
            reads.unwatched.extend(mounts.map(|(point, _)| point));
        } else if !has_word(status, ALL_SEEN) {
            reads.unwatched.push("/".into());
        }

        let records = std::fs::read(dir.join(FILE)).unwrap_or_default();
        for (kind, path) in records.split(|byte| *byte == 0).filter_map(<[u8]>::split_first) {
            let paths = match kind {
                b'w' => &mut reads.written,
                b'd' => &mut reads.folders,
                _ => &mut reads.files,
            };
            paths.insert(OsStr::from_bytes(path).into());
        }
        reads
    }
}

fn has_word(status: &ExitStatus, word: &str) -> bool {
    status.isolation_report.split(' ').any(|it| it == word)
}

/// Returns the mount points of this namespace, and whether each has a local file system.
fn mount_points() -> BTreeMap<PathBuf, bool> {
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let parse = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let (point, kind) = (fields.nth(1)?, fields.next()?);
        let is_local = LOCAL_FILE_SYSTEMS.iter().any(|it| it.as_bytes() == kind);
        Some((PathBuf::from(OsString::from_vec(unescaped(point))), is_local))
    };

    let mut points = BTreeMap::from([(PathBuf::from("/"), false)]);
    // A later mount covers an earlier one at the same point.
    points.extend(table.split(|byte| *byte == b'\n').filter_map(parse));
    points
}

/// A shim's watch on its stage.
#[derive(Debug)]
pub(crate) struct HostWatch<'a> {
    group: &'static Fanotify,
    except: &'a [PathBuf],
    /// The word for the isolation report. `None` once an event is lost.
    word: Option<&'static str>,
    records: BTreeSet<(u8, PathBuf)>,
    /// The device and inode of each written file, which may have been renamed since.
    written: BTreeSet<(u64, u64)>,
    /// The number of files of each folder that were written (`true`) or only opened.
    counts: BTreeMap<(PathBuf, bool), usize>,
    read_at_ms: u64,
}

impl<'a> HostWatch<'a> {
    /// Starts to watch. The caller must be root, in the stage's own mount namespace.
    pub(crate) fn start(except: &'a [PathBuf]) -> Option<Self> {
        let flags =
            InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK | InitFlags::FAN_UNLIMITED_QUEUE;
        let file_flags = EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK;
        let group = GROUP.get_or_init(|| Fanotify::init(flags, file_flags).ok()).as_ref()?;
        // Forget the previous stage's last events, and the folders that were ignored for it.
        while group.read_events().is_ok() {}
        group.mark(MarkFlags::FAN_MARK_FLUSH, MaskFlags::empty(), AT_FDCWD, Some("/")).ok()?;

        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_MOUNT;
        let mask = MaskFlags::FAN_CLOSE | MaskFlags::FAN_MODIFY | MaskFlags::FAN_ONDIR;
        let (mut unwatched, mut has_failed) = (Vec::new(), false);
        for (point, is_local) in mount_points() {
            if except.iter().chain(&unwatched).any(|it| point.starts_with(it)) {
                continue;
            }
            if is_local {
                has_failed |= group.mark(flags, mask, AT_FDCWD, Some(&point)).is_err();
            } else {
                unwatched.push(point);
            }
        }

        let word = if unwatched.is_empty() { ALL_SEEN } else { LOCAL_SEEN };
        Some(Self {
            group,
            except,
            word: (!has_failed).then_some(word),
            records: BTreeSet::new(),
            written: BTreeSet::new(),
            counts: BTreeMap::new(),
            read_at_ms: boottime_ms(),
        })
    }

    /// Returns the descriptor to poll, or else the milliseconds until it is due.
    pub(crate) fn due_fd(&self) -> Result<BorrowedFd<'_>, u64> {
        match (self.read_at_ms + READ_INTERVAL_MS).saturating_sub(boottime_ms()) {
            0 => Ok(self.group.as_fd()),
            ms => Err(ms),
        }
    }

    /// Records queued events. Returns whether the queue is empty.
    pub(crate) fn read_events(&mut self) -> bool {
        for _ in 0..BATCHES_MAX {
            match self.group.read_events() {
                Ok(events) => {
                    for event in &events {
                        if self.record(event).is_none() {
                            self.word = None;
                        }
                    }
                }
                Err(Errno::EAGAIN) => {
                    self.read_at_ms = boottime_ms();
                    return true;
                }
                Err(_) => self.word = None,
            }
        }
        false
    }

    /// Returns `None` if the event is lost.
    fn record(&mut self, event: &FanotifyEvent) -> Option<()> {
        let fd = event.fd()?;
        let link = std::fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).ok()?;
        let link = link.as_os_str().as_bytes();
        let path = Path::new(OsStr::from_bytes(link.strip_suffix(b" (deleted)").unwrap_or(link)));
        let is_wanted = !self.except.iter().any(|it| path.starts_with(it));
        let mut is_written = event.mask().contains(MaskFlags::FAN_MODIFY);

        if is_wanted {
            if self.records.len() >= RECORDS_MAX {
                return None;
            }
            let file = fstat(fd).ok()?;
            if file.st_mode & S_IFMT == S_IFDIR {
                self.records.insert((b'd', path.to_owned()));
                return Some(());
            }
            // SQLite reads through a writable descriptor, so that alone is no write.
            is_written |= event.mask().contains(MaskFlags::FAN_CLOSE_WRITE) && file.st_size == 0;
            if is_written {
                self.written.insert((file.st_dev, file.st_ino));
            }
            is_written |= self.written.contains(&(file.st_dev, file.st_ino));
            if !self.records.insert((if is_written { b'w' } else { b'r' }, path.to_owned())) {
                return Some(());
            }
        }

        if self.counts.len() >= RECORDS_MAX {
            self.counts.clear();
        }
        let folder = path.parent()?;
        let count = self.counts.entry((folder.to_owned(), is_written)).or_default();
        *count += 1;
        if *count == FOLDER_FILES_MAX {
            if is_wanted && !is_written {
                self.records.insert((b'd', folder.to_owned()));
            }
            let writes = MaskFlags::FAN_MODIFY | MaskFlags::FAN_CLOSE_WRITE;
            let events = if is_written { writes } else { MaskFlags::FAN_CLOSE };
            let flags = MarkFlags::FAN_MARK_ADD
                | MarkFlags::FAN_MARK_IGNORE_SURV
                | MarkFlags::FAN_MARK_DONT_FOLLOW;
            // This only saves time. It needs Linux 6.0.
            let mask = events | MaskFlags::FAN_EVENT_ON_CHILD;
            let _ = self.group.mark(flags, mask, AT_FDCWD, Some(folder));
        }
        Some(())
    }

    /// Saves the records in the current directory, and returns the word for the isolation report.
    pub(crate) fn finish(mut self) -> Option<&'static str> {
        let is_drained = self.read_events();
        let mut bytes = Vec::new();
        for (kind, path) in &self.records {
            bytes.push(*kind);
            bytes.extend_from_slice(path.as_os_str().as_bytes());
            bytes.push(0);
        }

        let is_saved = bytes.is_empty() || std::fs::write(FILE, bytes).is_ok();
        if is_drained && is_saved { self.word } else { None }
    }
}
