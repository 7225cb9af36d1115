//! The production `Disk`, backed by the operating system's file system.

use std::{
    fs::{File, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use fs_err as fs;

use super::{DirLock, Disk, DiskFile, LockError};

/// Block of zeros used for preallocation.
static ZEROS: [u8; 1 << 18] = [0; 1 << 18];

/// Name of the file whose `flock` marks a directory as in use.
const LOCK_FILE: &str = "lock";

/// How long to wait for a file descriptor when none is available. After that the error is treated
/// like a disk failure, and the restart frees all descriptors.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(60);
const DESCRIPTOR_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `open`, retrying for up to `timeout` while file descriptors are exhausted, which is not a
/// disk failure. `open` must return raw OS errors: those from `fs-err` carry no errno.
fn open_with_fd_retry<T>(timeout: Duration, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let started_at = Instant::now();
    loop {
        match open() {
            Err(error) if is_fd_exhaustion(&error) && started_at.elapsed() < timeout => {
                thread::sleep(DESCRIPTOR_RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// The system-wide limit on open files has been reached.
const ENFILE: i32 = 23;
/// This process's limit on open files has been reached.
const EMFILE: i32 = 24;

fn is_fd_exhaustion(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE))
}

/// The operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = dir.ancestors().take_while(|path| !path.exists()).collect();
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

        // A new directory is durable only once its entry in the parent is synced.
        for new_dir in missing {
            match new_dir.parent() {
                Some(parent) if parent.as_os_str().is_empty() => self.sync_dir(Path::new("."))?,
                Some(parent) => self.sync_dir(parent)?,
                None => {}
            }
        }
        Ok(())
    }

    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError> {
        let path = dir.join(LOCK_FILE);
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(LockError::Io)?;

        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut text = String::new();
                // Limit the read, because the file may contain anything and a PID is short.
                let read = file.take(32).read_to_string(&mut text);
                let pid = read.ok().and_then(|_| text.trim().parse().ok());
                return Err(LockError::Held { pid });
            }
            Err(TryLockError::Error(e)) => return Err(LockError::Io(e)),
        }

        // The PID only improves a second server's error message. The `flock` provides the
        // exclusion, even on a full disk.
        if let Err(error) = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id())) {
            tracing::warn!(path = %path.display(), %error, "failed to write PID to lock file");
        }
        Ok(Box::new(OsLock { file }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        let file = open_with_fd_retry(DESCRIPTOR_TIMEOUT, || options.open(path))?;
        Ok(Box::new(OsFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = File::options();
        options.read(true).write(true);
        let file = open_with_fd_retry(DESCRIPTOR_TIMEOUT, || options.open(path))?;
        Ok(Box::new(OsFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in open_with_fd_retry(DESCRIPTOR_TIMEOUT, || dir.read_dir())? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        open_with_fd_retry(DESCRIPTOR_TIMEOUT, || File::options().read(true).open(dir))?.sync_all()
    }
}

#[derive(Debug)]
struct OsFile(File);

impl DiskFile for OsFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        let mut offset = 0;
        while offset < bytes {
            let count = (bytes - offset).min(ZEROS.len() as u64);
            self.0.write_all_at(&ZEROS[..count as usize], offset)?;
            offset += count;
        }
        Ok(())
    }
}

/// An `flock` guard. The kernel releases the lock when the last descriptor is closed, including
/// after `kill -9`.
#[derive(Debug)]
struct OsLock {
    file: File,
}

impl DirLock for OsLock {}

impl Drop for OsLock {
    fn drop(&mut self) {
        // Closing is not enough: a child just forked by another thread holds a copy of the
        // descriptor until it calls exec.
        let _ = self.file.unlock();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn f45_wal_open_retries_only_on_descriptor_exhaustion() {
        let tries = Cell::new(0);
        let refuse = |number: i32, times: u32| {
            tries.set(0);
            open_with_fd_retry(Duration::from_secs(60), || {
                tries.set(tries.get() + 1);
                if tries.get() > times { Ok(()) } else { Err(io::Error::from_raw_os_error(number)) }
            })
        };
        refuse(EMFILE, 2).expect("there is one in the end");
        assert_eq!(tries.get(), 3);
        let denied = refuse(13, 2).expect_err("it will not get better");
        assert_eq!((denied.kind(), tries.get()), (io::ErrorKind::PermissionDenied, 1));
        let never = open_with_fd_retry(Duration::ZERO, || {
            Err::<(), _>(io::Error::from_raw_os_error(ENFILE))
        });
        assert!(is_fd_exhaustion(&never.expect_err("none came")));
    }
}
