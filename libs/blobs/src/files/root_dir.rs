//! Access to files below an open directory, without following symlinks.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, SFlag, mkdirat};

use super::syscalls::open_beneath;
use super::{FileError, placeholder_content};
use crate::tree::RelPath;

/// An open directory, held by its file descriptor. The path is used only in messages.
#[derive(Debug)]
pub struct RootDir {
    fd: OwnedFd,
    path: PathBuf,
}

/// Set if `openat2` is unavailable (macOS, kernels before 5.6, some sandboxes). Paths are then opened
/// one component at a time.
static NO_OPENAT2: AtomicBool = AtomicBool::new(false);

const READ_ONLY: OFlag = OFlag::O_RDONLY.union(OFlag::O_CLOEXEC);
const DIRECTORY: OFlag = READ_ONLY.union(OFlag::O_DIRECTORY);

impl RootDir {
    /// Opens a directory. The parent path is trusted, but the last component must not be a symlink.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let flags = DIRECTORY | OFlag::O_NOFOLLOW;
        let fd = nix::fcntl::open(path, flags, Mode::empty()).map_err(|errno| match errno {
            Errno::ELOOP => FileError::ThroughSymlink(path.display().to_string(), path.to_owned()),
            _ => errno_error("open", path, errno),
        })?;
        Ok(Self { fd, path: path.to_owned() })
    }

    /// Opens a directory, creating it and its parents if necessary.
    pub fn create(path: &Path) -> Result<Self, FileError> {
        fs_err::create_dir_all(path).map_err(|source| FileError::Io {
            operation: "create",
            path: path.to_owned(),
            source,
        })?;
        Self::open(path)
    }

    /// Opens a subdirectory as a new root, without following symlinks.
    pub fn open_subdir(&self, path: &RelPath) -> Result<Self, FileError> {
        Ok(Self { fd: self.open_dir(path)?, path: self.path.join(path.as_str()) })
    }

    /// Returns a `/proc/self/fd` path that refers to this directory even if its original path has
    /// been replaced. Valid while `self` is alive, and only on Linux.
    pub fn proc_fd_path(&self) -> PathBuf {
        // The trailing dot keeps the descriptor from being the last component, which would be
        // rejected as a symlink.
        PathBuf::from(format!("/proc/self/fd/{}/.", self.fd.as_raw_fd()))
    }

    /// Returns the path by which the directory was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens a file's content for reading, without blocking. The caller must check the file's type.
    pub fn open_file(&self, path: &RelPath) -> Result<File, FileError> {
        let entry = self.open_entry(path)?;
        let content = placeholder_content(&entry).map_err(|source| FileError::Io {
            operation: "open",
            path: self.path.join(path.as_str()),
            source,
        })?;
        Ok(content.unwrap_or(entry))
    }

    /// Like [`Self::open_file`], for a caller that needs the file's own metadata. It must read from
    /// the [`placeholder_content`], if there is one.
    pub fn open_entry(&self, path: &RelPath) -> Result<File, FileError> {
        let flags = READ_ONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        self.open_at(path, flags, Mode::empty()).map(File::from)
    }

    /// Opens an existing file for appending, without blocking.
    pub fn open_for_append(&self, path: &RelPath) -> Result<File, FileError> {
        let flags = OFlag::O_WRONLY | OFlag::O_APPEND | OFlag::O_CLOEXEC;
        let flags = flags | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        self.open_at(path, flags, Mode::empty()).map(File::from)
    }

    /// Opens a directory for reading.
    pub fn open_dir(&self, path: &RelPath) -> Result<OwnedFd, FileError> {
        self.open_at(path, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty())
    }

    /// Creates a file. Fails if it already exists.
    pub fn create_file(&self, path: &RelPath, executable: bool) -> Result<File, FileError> {
        let flags =
            OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mode = if executable { 0o755 } else { 0o644 };
        self.open_at(path, flags, Mode::from_bits_truncate(mode)).map(File::from)
    }

    /// Creates a directory whose parent exists. Succeeds if the directory already exists.
    pub fn create_dir(&self, path: &RelPath) -> Result<(), FileError> {
        let Some((parent, name)) = path.parent_and_name() else { return Ok(()) };
        let result =
            self.in_parent(&parent, |dir| mkdirat(dir, name, Mode::from_bits_truncate(0o755)))?;
        match result {
            Ok(()) => Ok(()),
            // The existing entry must be a directory, not a symlink to one.
            Err(Errno::EEXIST) => self.open_dir(path).map(drop),
            Err(errno) => Err(errno_error("create", &self.path.join(path.as_str()), errno)),
        }
    }

    /// Creates a relative symlink at `path` to `target`, a path from this root. Fails if `path`
    /// exists, or unless `target` is a file or directory that is reached without any symlink.
    pub fn create_link(&self, path: &RelPath, target: &RelPath) -> Result<(), FileError> {
        let to_error = |errno| errno_error("create", &self.path.join(path.as_str()), errno);
        let (parent, name) = path.parent_and_name().ok_or_else(|| to_error(Errno::EEXIST))?;
        if self.stat(target)?.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFLNK.bits() {
            return Err(FileError::ThroughSymlink(target.to_string(), self.path.clone()));
        }

        let text = target.relative_to(&parent);
        self.in_parent(&parent, |dir| nix::unistd::symlinkat(text.as_str(), dir, name))?
            .map_err(to_error)
    }

    /// Returns the text of the symlink at `path`.
    pub fn read_link(&self, path: &RelPath) -> Result<PathBuf, FileError> {
        let to_error = |errno| match errno {
            Errno::ENOENT => FileError::Missing(path.to_string(), self.path.clone()),
            _ => errno_error("read", &self.path.join(path.as_str()), errno),
        };
        let (parent, name) = path.parent_and_name().ok_or_else(|| to_error(Errno::EINVAL))?;
        let text = self.in_parent(&parent, |dir| nix::fcntl::readlinkat(dir, name))?;
        text.map(PathBuf::from).map_err(to_error)
    }

    /// Removes a file.
    pub fn remove_file(&self, path: &RelPath) -> Result<(), FileError> {
        let Some((parent, name)) = path.parent_and_name() else { return Ok(()) };
        let flag = nix::unistd::UnlinkatFlags::NoRemoveDir;
        self.in_parent(&parent, |dir| nix::unistd::unlinkat(dir, name, flag))?
            .map_err(|errno| errno_error("remove", &self.path.join(path.as_str()), errno))
    }

    /// Moves the entry at `path` to the same path below `dest`, replacing any file there.
    pub fn move_entry(&self, path: &RelPath, dest: &Self) -> Result<(), FileError> {
        let Some((parent, name)) = path.parent_and_name() else { return Ok(()) };
        let dest_dir = dest.open_dir(&parent)?;
        self.in_parent(&parent, |source_dir| {
            nix::fcntl::renameat(source_dir, name, &dest_dir, name)
        })?
        .map_err(|errno| errno_error("create", &dest.path.join(path.as_str()), errno))
    }

    /// Returns the metadata of `path`, without following a symlink.
    pub fn stat(&self, path: &RelPath) -> Result<nix::sys::stat::FileStat, FileError> {
        let Some((parent, name)) = path.parent_and_name() else {
            return nix::sys::stat::fstat(&self.fd)
                .map_err(|errno| errno_error("read", &self.path, errno));
        };
        let flag = nix::fcntl::AtFlags::AT_SYMLINK_NOFOLLOW;
        self.in_parent(&parent, |dir| nix::sys::stat::fstatat(dir, name, flag))?.map_err(|errno| {
            match errno {
                Errno::ENOENT => FileError::Missing(path.to_string(), self.path.clone()),
                _ => errno_error("read", &self.path.join(path.as_str()), errno),
            }
        })
    }

    fn in_parent<T>(
        &self,
        parent: &RelPath,
        syscall: impl FnOnce(BorrowedFd<'_>) -> nix::Result<T>,
    ) -> Result<nix::Result<T>, FileError> {
        if parent.is_empty() {
            return Ok(syscall(self.fd.as_fd()));
        }
        let dir = self.open_dir(parent)?;
        Ok(syscall(dir.as_fd()))
    }

    fn open_at(&self, path: &RelPath, flags: OFlag, mode: Mode) -> Result<OwnedFd, FileError> {
        let text = if path.is_empty() { "." } else { path.as_str() };
        let opened = if NO_OPENAT2.load(Ordering::Relaxed) {
            self.open_stepwise(path, flags, mode)
        } else {
            match open_beneath(&self.fd, text, flags, mode) {
                Err(Errno::ENOSYS | Errno::EPERM) => {
                    let opened = self.open_stepwise(path, flags, mode);
                    if opened.is_ok() {
                        NO_OPENAT2.store(true, Ordering::Relaxed);
                    }
                    opened
                }
                result => result,
            }
        };

        opened.map_err(|errno| match errno {
            Errno::ELOOP | Errno::EXDEV => {
                FileError::ThroughSymlink(path.to_string(), self.path.clone())
            }
            Errno::ENOENT => FileError::Missing(path.to_string(), self.path.clone()),
            Errno::ENXIO => {
                FileError::NotRegularFile { path: path.to_string(), kind: "a socket or pipe" }
            }
            _ => errno_error("open", &self.path.join(text), errno),
        })
    }

    fn open_stepwise(&self, path: &RelPath, flags: OFlag, mode: Mode) -> nix::Result<OwnedFd> {
        let flags = flags | OFlag::O_NOFOLLOW;
        let Some((parent, name)) = path.parent_and_name() else {
            return openat(&self.fd, ".", flags, mode);
        };

        let mut dir: Option<OwnedFd> = None;
        for component in parent.components() {
            let current_dir = dir.as_ref().map_or(self.fd.as_fd(), AsFd::as_fd);
            let next = openat(current_dir, component, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty());
            // With both `O_DIRECTORY` and `O_NOFOLLOW`, the kernel returns `ENOTDIR` for a symlink.
            dir = Some(
                next.map_err(|errno| if errno == Errno::ENOTDIR { Errno::ELOOP } else { errno })?,
            );
        }
        openat(dir.as_ref().map_or(self.fd.as_fd(), AsFd::as_fd), name, flags, mode)
    }
}

pub(super) fn errno_error(operation: &'static str, path: &Path, errno: Errno) -> FileError {
    FileError::Io { operation, path: path.to_owned(), source: errno.into() }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::symlink;

    use super::*;

    fn path(text: &str) -> RelPath {
        RelPath::parse(text).expect(text)
    }

    #[test]
    fn a13_root_dir_never_follows_symlinks_with_either_open_method() {
        let dir = tempfile::tempdir().expect("a directory");
        let outside = tempfile::tempdir().expect("a directory");
        fs_err::write(outside.path().join("secret"), "s").expect("writes");
        fs_err::create_dir(dir.path().join("in")).expect("creates");
        symlink(outside.path(), dir.path().join("in/link")).expect("links");
        symlink(outside.path().join("secret"), dir.path().join("in/file")).expect("links");
        let root = RootDir::open(dir.path()).expect("opens");
        for bad in ["in/link/secret", "in/file", "in/link"] {
            assert!(
                matches!(root.open_file(&path(bad)), Err(FileError::ThroughSymlink(..))),
                "{bad}"
            );
            let step = root.open_stepwise(&path(bad), READ_ONLY, Mode::empty());
            assert_eq!(step.expect_err(bad), Errno::ELOOP, "{bad}");
        }
        assert!(root.create_file(&path("in/link/new"), false).is_err());
        assert!(root.create_file(&path("in/file"), false).is_err());
        assert!(root.create_dir(&path("in/link")).is_err());
        assert!(root.create_dir(&path("in/link/x")).is_err());
        assert_eq!(std::fs::read_dir(outside.path()).expect("lists").count(), 1);
        assert!(RootDir::open(&dir.path().join("in/link")).is_err());
    }

    #[test]
    fn stepwise_open_creates_and_reads_only_below_the_root() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(dir.path().join("a/b")).expect("creates");
        symlink("b", dir.path().join("a/link")).expect("links");
        symlink("absent", dir.path().join("a/dangling")).expect("links");
        let root = RootDir::open(dir.path()).expect("opens");
        let create = |text| {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
            root.open_stepwise(&path(text), flags, Mode::S_IRWXU).map(drop)
        };

        assert_eq!(create("a/b/new"), Ok(()));
        assert_eq!(create("a/b/new"), Err(Errno::EEXIST));
        assert_eq!(create("a/dangling"), Err(Errno::EEXIST));
        assert_eq!(create("a/link/other"), Err(Errno::ELOOP));
        assert_eq!(create("a/absent/new"), Err(Errno::ENOENT));
        for text in ["", "a/b", "a/b/new"] {
            root.open_stepwise(&path(text), READ_ONLY, Mode::empty()).expect(text);
        }
    }

    #[test]
    fn create_file_is_exclusive_and_sets_executable_bit() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let root = RootDir::create(&dir.path().join("a/b")).expect("creates");
        root.create_dir(&path("c")).expect("creates");
        root.create_dir(&path("c")).expect("it is there");
        root.create_file(&path("c/x"), true).expect("creates").write_all(b"hi").expect("writes");
        assert!(root.create_file(&path("c/x"), true).is_err());
        let mut text = String::new();
        let mut file = root.open_file(&path("c/x")).expect("opens");
        file.read_to_string(&mut text).expect("reads");
        assert_eq!(text, "hi");
        assert_ne!(file.metadata().expect("stats").permissions().mode() & 0o100, 0);
        assert!(matches!(root.open_file(&path("c/y")), Err(FileError::Missing(..))));
        root.remove_file(&path("c/x")).expect("removes");
    }
}
