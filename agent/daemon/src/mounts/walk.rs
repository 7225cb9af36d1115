//! Computes a digest of the file tree at a host path.
//!
//! Each directory is read through its open descriptor, in name order. The walk therefore holds only
//! the listings along its current path, and replacing a directory during the walk cannot redirect
//! it.

use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::libc::{S_IFDIR, S_IFLNK, S_IFREG};
use nix::sys::stat::Mode;
use runyard_remote::ListedFiles;
use runyard_types::Digest;
use rustix::fs::CWD;

use super::entries::EntryMetadata;
use super::network_fs;

/// Maximum directory depth. Each ancestor directory is held open during the walk.
const DEPTH_MAX: usize = 128;
/// Maximum number of names held in memory at once.
const NAMES_MAX: usize = 1_000_000;
/// Number of entries whose metadata is fetched in one batch, by at most eight threads.
const BATCH_ENTRIES: usize = 256;
/// Bytes read from a file at a time.
const READ_BYTES: usize = 1 << 20;
/// Python's bytecode, which a mere import writes. It is left out, unless a dataset version lists it.
const BYTECODE: &str = "__pycache__";
/// The hash context. Increment its number whenever identical files would get a different digest.
const HASH_CONTEXT: &str = "runyard mount survey 1";

const DIR_FLAGS: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_CLOEXEC).union(OFlag::O_NOFOLLOW).union(OFlag::O_DIRECTORY);
/// Open flags that never block, even if the file has been replaced by something else.
const FILE_FLAGS: OFlag = OFlag::O_RDONLY
    .union(OFlag::O_CLOEXEC)
    .union(OFlag::O_NOFOLLOW)
    .union(OFlag::O_NONBLOCK)
    .union(OFlag::O_NOCTTY);

/// The fingerprint of a file tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MountFingerprint {
    pub(crate) digest: Digest,
    /// Whether the whole tree is on network file systems, so that other hosts see the same
    /// contents.
    pub(crate) is_on_network_fs: bool,
    /// When an entry last changed, in Unix milliseconds. `None` for host data that does not exist.
    pub(crate) changed_ms: Option<u64>,
}

/// Progress counters of a walk.
#[derive(Debug, Default)]
pub(crate) struct WalkProgress {
    /// Files, directories and symlinks visited.
    pub(crate) files: AtomicU64,
    /// Bytes read from files.
    pub(crate) bytes: AtomicU64,
}

/// The reason why a digest could not be computed.
#[derive(Debug, thiserror::Error)]
pub(super) enum WalkError {
    #[error("failed to read `{}`", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A symlink points outside the mount, so its target could change undetected.
    #[error(
        "`{}` is a symlink to `{}`, outside the mount, where changes cannot be detected; mount a directory \
         that contains both",
        link.display(), resolved.display()
    )]
    SymlinkEscapes { link: PathBuf, resolved: PathBuf },
    #[error("`{}` was modified during the scan", path.display())]
    Changing { path: PathBuf },
    #[error("`{}` contains {excess}", path.display())]
    TooLarge { path: PathBuf, excess: &'static str },
    #[error("the scan was cancelled")]
    Cancelled,
}

/// Computes the fingerprint of `root`, which must be a canonical path.
///
/// The digest covers each entry's relative path and type. For a file it covers the size and
/// modification time, or with `hashes_content` the bytes. For a symlink it covers the target text.
/// With `listed`, other entries are left out.
/// `is_awaited` is polled frequently, and the walk aborts when it returns `false`.
pub(super) fn fingerprint(
    root: &Path,
    hashes_content: bool,
    listed: Option<&ListedFiles>,
    progress: &WalkProgress,
    is_awaited: &dyn Fn() -> bool,
) -> Result<MountFingerprint, WalkError> {
    let buffer = vec![0; if hashes_content { READ_BYTES } else { 0 }];
    let hash = blake3::Hasher::new_derive_key(HASH_CONTEXT);
    let all_on_network_fs = network_fs::is_on_network_fs(root);
    let device = (0, 0);
    let mut walk = MountWalker {
        root,
        hashes_content,
        listed,
        progress,
        is_awaited,
        hash,
        buffer,
        names: 0,
        all_on_network_fs,
        device,
        changed_ms: 0,
    };

    let metadata =
        EntryMetadata::at(CWD, root).map_err(|error| walk.unreadable(Path::new(""), error))?;
    walk.device = metadata.device;
    if metadata.kind == S_IFDIR {
        let top = Dir::open(root, DIR_FLAGS, Mode::empty());
        let top = top.map_err(|errno| walk.unreadable(Path::new(""), errno))?;
        walk.note_folder_change(&top, metadata.changed_ms);
        walk.walk_tree(top)?;
    } else {
        // Open a single file through its parent directory, like any other entry.
        let parent = root.parent().unwrap_or(Path::new("/"));
        let folder = Dir::open(parent, DIR_FLAGS, Mode::empty());
        let folder = folder.map_err(|errno| walk.unreadable(Path::new(""), errno))?;
        let name = CString::new(root.file_name().unwrap_or_default().as_bytes());
        walk.hash_entry(&folder, &name.unwrap_or_default(), Ok(metadata), Path::new(""))?;
    }

    let digest = Digest::from_bytes(*walk.hash.finalize().as_bytes());
    Ok(MountFingerprint {
        digest,
        is_on_network_fs: walk.all_on_network_fs,
        changed_ms: Some(walk.changed_ms),
    })
}

struct MountWalker<'a> {
    root: &'a Path,
    hashes_content: bool,
    listed: Option<&'a ListedFiles>,
    progress: &'a WalkProgress,
    is_awaited: &'a dyn Fn() -> bool,
    hash: blake3::Hasher,
    buffer: Vec<u8>,
    /// Number of names currently held.
    names: usize,
    /// Whether everything seen so far is on a network file system.
    all_on_network_fs: bool,
    /// The device of the directory checked last.
    device: (u32, u32),
    changed_ms: u64,
}

/// An open directory on the walk's stack, with its remaining entries.
struct WalkFrame {
    dir: Dir,
    path: PathBuf,
    name_count: usize,
    names: std::vec::IntoIter<CString>,
    /// The current batch of entries, with their metadata.
    batch: std::vec::IntoIter<(CString, io::Result<EntryMetadata>)>,
}

impl WalkFrame {
    fn next(&mut self) -> Option<(CString, io::Result<EntryMetadata>)> {
        if self.batch.len() == 0 {
            let names: Vec<_> = self.names.by_ref().take(BATCH_ENTRIES).collect();
            let entries = EntryMetadata::of_entries(self.dir.as_fd(), &names);
            self.batch = names.into_iter().zip(entries).collect::<Vec<_>>().into_iter();
        }
        self.batch.next()
    }
}

impl MountWalker<'_> {
    /// Walks everything under `top`, using an explicit stack rather than recursion.
    fn walk_tree(&mut self, top: Dir) -> Result<(), WalkError> {
        let mut stack = vec![self.list(top, PathBuf::new())?];
        while let Some(frame) = stack.last_mut() {
            let Some((name, metadata)) = frame.next() else {
                self.names -= frame.name_count;
                stack.pop();
                continue;
            };

            let path = frame.path.join(OsStr::from_bytes(name.to_bytes()));
            if let Some(child) = self.hash_entry(&frame.dir, &name, metadata, &path)? {
                if stack.len() >= DEPTH_MAX {
                    let excess = "too many levels of directories";
                    return Err(WalkError::TooLarge { path: self.root.join(path), excess });
                }
                stack.push(self.list(child, path)?);
            }
        }
        Ok(())
    }

    /// Counts the time of a folder's last change, unless its bytecode may account for that.
    fn note_folder_change(&mut self, dir: &Dir, changed_ms: u64) {
        let bytecode = EntryMetadata::at(dir.as_fd(), Path::new(BYTECODE));
        if !bytecode.is_ok_and(|it| it.changed_ms >= changed_ms) {
            self.changed_ms = self.changed_ms.max(changed_ms);
        }
    }

    /// Reads and sorts the names in a directory.
    fn list(&mut self, mut dir: Dir, path: PathBuf) -> Result<WalkFrame, WalkError> {
        let mut names = Vec::new();
        for entry in dir.iter() {
            let entry = entry.map_err(|errno| self.unreadable(&path, errno))?;
            let name = entry.file_name();
            if !matches!(name.to_bytes(), b"." | b"..") {
                names.push(name.to_owned());
            }
            if self.names + names.len() > NAMES_MAX {
                let excess = "too many files";
                return Err(WalkError::TooLarge { path: self.root.join(path), excess });
            }
            if names.len() % 1024 == 0 {
                self.check_cancelled()?;
            }
        }

        if let Some(listed) = self.listed {
            names.retain(|name| listed.contains(&path.join(OsStr::from_bytes(name.to_bytes()))));
        } else {
            names.retain(|name| name.to_bytes() != BYTECODE.as_bytes());
        }
        names.sort_unstable();
        self.names += names.len();
        Ok(WalkFrame {
            dir,
            path,
            name_count: names.len(),
            names: names.into_iter(),
            batch: Vec::new().into_iter(),
        })
    }

    /// Hashes one entry. If it is a directory, returns it opened.
    fn hash_entry(
        &mut self,
        dir: &Dir,
        name: &CString,
        metadata: io::Result<EntryMetadata>,
        path: &Path,
    ) -> Result<Option<Dir>, WalkError> {
        self.check_cancelled()?;
        self.progress.files.fetch_add(1, Ordering::Relaxed);
        let metadata = metadata.map_err(|error| self.unreadable(path, error))?;
        if metadata.kind != S_IFDIR {
            self.changed_ms = self.changed_ms.max(metadata.changed_ms);
        }

        self.hash_field(path.as_os_str().as_bytes());
        self.hash.update(&metadata.kind.to_le_bytes());
        match metadata.kind {
            S_IFDIR => {
                let child = Dir::openat(dir, name.as_c_str(), DIR_FLAGS, Mode::empty());
                let child = child.map_err(|errno| self.unreadable(path, errno))?;
                self.note_folder_change(&child, metadata.changed_ms);
                // The directory may be the mount point of another file system.
                if self.all_on_network_fs && metadata.device != self.device {
                    self.all_on_network_fs = network_fs::is_open_dir_on_network_fs(&child);
                    self.device = metadata.device;
                }
                return Ok(Some(child));
            }
            S_IFLNK => {
                let target = readlinkat(dir, name.as_c_str());
                let target = target.map_err(|errno| self.unreadable(path, errno))?;
                self.check_symlink_inside_tree(path)?;
                self.hash_field(target.as_bytes());
            }
            S_IFREG if self.hashes_content => self.hash_contents(dir, name, path)?,
            S_IFREG => {
                let (seconds, nanoseconds) = metadata.modified;
                self.hash.update(&metadata.size.to_le_bytes());
                self.hash.update(&seconds.to_le_bytes());
                self.hash.update(&u64::from(nanoseconds).to_le_bytes());
            }
            // Pipes, sockets and devices have no contents of their own.
            _ => {}
        }
        Ok(None)
    }

    /// Hashes a file's contents. Fails if the file changes while it is read.
    fn hash_contents(&mut self, dir: &Dir, name: &CString, path: &Path) -> Result<(), WalkError> {
        let opened = openat(dir, name.as_c_str(), FILE_FLAGS, Mode::empty());
        let mut file = File::from(opened.map_err(|errno| self.unreadable(path, errno))?);
        let before = EntryMetadata::of_file(&file).map_err(|error| self.unreadable(path, error))?;

        let mut hash = blake3::Hasher::new();
        let mut size = 0_u64;
        loop {
            self.check_cancelled()?;
            let len = match file.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(source) => {
                    return Err(WalkError::Unreadable { path: self.root.join(path), source });
                }
            };
            hash.update(&self.buffer[..len]);
            size += len as u64;
            self.progress.bytes.fetch_add(len as u64, Ordering::Relaxed);
        }

        let after = EntryMetadata::of_file(&file).map_err(|error| self.unreadable(path, error))?;
        if (before.size, before.modified) != (after.size, after.modified) || after.size != size {
            return Err(WalkError::Changing { path: self.root.join(path) });
        }
        self.hash.update(hash.finalize().as_bytes());
        Ok(())
    }

    /// Rejects a symlink whose target is outside the tree. A dangling symlink is allowed, and only
    /// its text counts.
    fn check_symlink_inside_tree(&self, path: &Path) -> Result<(), WalkError> {
        let link = self.root.join(path);
        match link.canonicalize() {
            Ok(real) if real.starts_with(self.root) => Ok(()),
            Ok(resolved) => Err(WalkError::SymlinkEscapes { link, resolved }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) if error.raw_os_error() == Some(Errno::ELOOP as i32) => Ok(()),
            Err(source) => Err(WalkError::Unreadable { path: link, source }),
        }
    }

    fn check_cancelled(&self) -> Result<(), WalkError> {
        if (self.is_awaited)() { Ok(()) } else { Err(WalkError::Cancelled) }
    }

    /// Hashes a variable-length field with a length prefix, so that field boundaries affect the
    /// digest.
    fn hash_field(&mut self, bytes: &[u8]) {
        self.hash.update(&(bytes.len() as u64).to_le_bytes());
        self.hash.update(bytes);
    }

    fn unreadable(&self, path: &Path, source: impl Into<io::Error>) -> WalkError {
        let path =
            if path.as_os_str().is_empty() { self.root.to_owned() } else { self.root.join(path) };
        WalkError::Unreadable { path, source: source.into() }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::time::{Duration, SystemTime};

    use nix::unistd::{Uid, setfsuid};

    use super::*;

    /// Creates two files and a nested third, in forward or reverse order, all with the same
    /// modification time.
    fn folder(backwards: bool) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a folder");
        let mut files = [("a.csv", "1,2\n"), ("b.csv", "3\n"), ("deep/er/c.csv", "")];
        if backwards {
            files.reverse();
        }
        for (name, text) in files {
            let path = dir.path().join(name);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs_err::write(&path, text).expect("written");
            touch(&path, 1_000);
        }
        dir
    }

    fn touch(path: &Path, second: u64) {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        let file = File::options().write(true).open(path).expect("opened");
        file.set_modified(time).expect("touched");
    }

    fn looked(root: &Path, content: bool) -> Result<Digest, WalkError> {
        let root = root.canonicalize().expect("it is there");
        fingerprint(&root, content, None, &WalkProgress::default(), &|| true)
            .map(|found| found.digest)
    }

    /// Returns the listing digest and the content digest.
    fn both(root: &Path) -> [Digest; 2] {
        [false, true].map(|content| looked(root, content).expect("a digest"))
    }

    #[test]
    fn mount_digest_is_independent_of_location_and_creation_order() {
        let (one, other) = (folder(false), folder(true));
        assert_eq!(both(one.path()), both(other.path()));
        let [listed, read] = both(one.path());
        assert_ne!(listed, read);
        // A mount may also be a single file.
        assert_eq!(both(&one.path().join("a.csv")), both(&other.path().join("a.csv")));
        assert_ne!(both(&one.path().join("a.csv")), both(&one.path().join("b.csv")));
    }

    #[test]
    fn mount_digests_detect_changes_and_mtime_affects_only_listing_digest() {
        type Change = fn(&Path);
        let changes: [(&str, Change, [bool; 2]); 7] = [
            ("a time", |root| touch(&root.join("a.csv"), 1_001), [true, false]),
            (
                "bytes, at the same time",
                |root| {
                    fs_err::write(root.join("a.csv"), "2,1\n").expect("written");
                    touch(&root.join("a.csv"), 1_000);
                },
                [false, true],
            ),
            (
                "a size",
                |root| {
                    fs_err::write(root.join("a.csv"), "1,2\n\n").expect("written");
                    touch(&root.join("a.csv"), 1_000);
                },
                [true, true],
            ),
            (
                "a name",
                |root| fs_err::rename(root.join("a.csv"), root.join("a2.csv")).expect("renamed"),
                [true, true],
            ),
            (
                "a place",
                |root| fs_err::rename(root.join("a.csv"), root.join("deep/a.csv")).expect("moved"),
                [true, true],
            ),
            (
                "an empty folder",
                |root| fs_err::create_dir(root.join("new")).expect("made"),
                [true, true],
            ),
            (
                "a link for a file",
                |root| {
                    fs_err::remove_file(root.join("b.csv")).expect("removed");
                    symlink("a.csv", root.join("b.csv")).expect("linked");
                },
                [true, true],
            ),
        ];
        for (what, change, counts) in changes {
            let dir = folder(false);
            let before = both(dir.path());
            change(dir.path());
            let after = both(dir.path());
            assert_eq!([before[0] != after[0], before[1] != after[1]], counts, "{what}");
        }
    }

    #[test]
    fn mount_digest_hashes_symlink_targets_and_rejects_escaping_links() {
        let (dir, outside) = (folder(false), folder(false));
        let link = dir.path().join("link");
        let mut seen = Vec::new();
        for target in ["a.csv", "b.csv", "deep", "nowhere", "link"] {
            symlink(target, &link).expect("linked");
            seen.push(looked(dir.path(), false).expect(target));
            fs_err::remove_file(&link).expect("removed");
        }
        seen.dedup();
        assert_eq!(seen.len(), 5);
        symlink(outside.path(), &link).expect("linked");
        let refused = looked(dir.path(), false).expect_err("it leads out");
        assert!(matches!(refused, WalkError::SymlinkEscapes { .. }), "{refused}");
        // A symlink is allowed if the mount contains both it and its target.
        let above = tempfile::tempdir().expect("a folder");
        fs_err::create_dir(above.path().join("x")).expect("made");
        fs_err::create_dir(above.path().join("y")).expect("made");
        symlink("../y", above.path().join("x/link")).expect("linked");
        looked(above.path(), false).expect("it stays inside");
    }

    #[test]
    fn unreadable_or_cancelled_mount_scan_yields_no_digest() {
        let dir = folder(false);
        let mode = |path: &Path, bits| {
            let mode = std::fs::Permissions::from_mode(bits);
            fs_err::set_permissions(path, mode).expect("changed");
        };
        mode(dir.path(), 0o755);
        mode(&dir.path().join("deep"), 0o000);
        let root = dir.path().to_owned();
        // Root can read everything, so read on a thread with another fsuid.
        let looked = std::thread::spawn(move || {
            if Uid::effective().is_root() {
                setfsuid(Uid::from_raw(65_534));
            }
            looked(&root, false)
        });
        let refused = looked.join().expect("no panic").expect_err("it is closed");
        mode(&dir.path().join("deep"), 0o755);
        let message = refused.to_string();
        assert!(message.starts_with("failed to read `") && message.contains("deep`"), "{message}");
        let unwanted = fingerprint(dir.path(), false, None, &WalkProgress::default(), &|| false);
        assert!(matches!(unwanted, Err(WalkError::Cancelled)), "{unwanted:?}");
    }

    #[test]
    fn mount_digest_covers_every_file_across_batches() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |number: usize| dir.path().join(format!("{number:05}"));
        let count = BATCH_ENTRIES + 300;
        for number in 0..count {
            fs_err::write(path(number), "").expect("written");
            touch(&path(number), 1_000);
        }
        let mut seen = std::collections::BTreeSet::new();
        seen.insert(looked(dir.path(), false).expect("a digest"));
        for number in [0, 100, BATCH_ENTRIES - 1, BATCH_ENTRIES, count - 1] {
            touch(&path(number), 1_001);
            assert!(seen.insert(looked(dir.path(), false).expect("a digest")), "{number}");
            touch(&path(number), 1_000);
            assert!(!seen.insert(looked(dir.path(), false).expect("a digest")), "{number}");
        }
    }

    #[test]
    fn bytecode_changes_neither_the_digest_nor_the_time() {
        let dir = tempfile::tempdir().expect("a folder");
        let scan = || fingerprint(dir.path(), false, None, &WalkProgress::default(), &|| true);
        let before = scan().expect("a digest");
        fs_err::create_dir(dir.path().join(BYTECODE)).expect("made");
        fs_err::write(dir.path().join("__pycache__/a.pyc"), "1").expect("written");
        assert_eq!(scan().expect("a digest"), MountFingerprint { changed_ms: Some(0), ..before });
    }

    #[test]
    fn mount_scan_does_not_block_on_fifo() {
        let dir = folder(false);
        let before = both(dir.path());
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).expect("made");
        let after = both(dir.path());
        assert!(before[0] != after[0] && before[1] != after[1]);
    }
}
