//! Small disks: file systems that a test fills, seen by nobody but the test and what it starts.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use crate::isolated::run_isolated;
use crate::{PowerCutDisk, wait_for};

const NOTHING: Option<&str> = None;
/// How long a folder that nobody uses any more may take to be at rest.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// The right to mount, in this thread and in the processes that it starts.
#[derive(Debug)]
pub struct MountNamespace(());

/// Runs a test in a thread that has mounts of its own, which end with it and with what it started,
/// however they end. Skipped, loudly, where the kernel does not allow that.
///
/// # Panics
/// When the test does.
pub fn with_disks(body: impl FnOnce(&MountNamespace) + Send) {
    let mounts = || match own_mounts() {
        Ok(()) => Ok(MountNamespace(())),
        Err(errno) => Err(format!("mounts of its own need root: {errno}")),
    };
    run_isolated(mounts, |disks| body(&disks));
}

/// Gives this thread, and what it starts, mounts that nobody else sees.
pub(crate) fn own_mounts() -> Result<(), Errno> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NOTHING)
}

impl MountNamespace {
    /// Puts a disk of so many MiB over a folder, whose files are copied there.
    ///
    /// # Panics
    /// When it can't be mounted.
    pub fn put(&self, over: &Path, mib: u64) -> SmallDisk {
        let aside = set_aside(over);
        let data = format!("size={mib}m,mode=0755");
        mount(Some("small"), over, Some("tmpfs"), MsFlags::empty(), Some(data.as_str()))
            .unwrap_or_else(|errno| panic!("a disk over {}: {errno}", over.display()));
        copy(&aside, over);
        SmallDisk { path: over.to_path_buf() }
    }

    /// Puts a disk of so many MiB over a folder, whose power can be cut. The folder's files are on it, durably.
    ///
    /// # Errors
    /// What this machine lacks for it.
    ///
    /// # Panics
    /// When the folder can't be moved.
    pub fn put_on_mains(&self, over: &Path, mib: u64) -> Result<PowerCutDisk, String> {
        let disk = PowerCutDisk::make(over, mib)?;
        let aside = set_aside(over);
        disk.plug_in()?;
        copy(&aside, over);
        disk.sync();
        Ok(disk)
    }
}

/// Moves a folder's files away, to make room for a disk.
fn set_aside(over: &Path) -> PathBuf {
    let aside = over.with_extension("aside");
    std::fs::rename(over, &aside).expect("a folder, and room beside it");
    std::fs::create_dir(over).expect("a folder");
    aside
}

fn copy(aside: &Path, over: &Path) {
    wait_for("a whole copy", RELEASE_TIMEOUT, || {
        // What a killed process left may be put in order, and its files be gone while `cp` comes to them.
        let copied =
            std::process::Command::new("cp").arg("-a").arg(aside.join(".")).arg(over).output();
        let copied = copied.expect("cp starts");
        let said = String::from_utf8_lossy(&copied.stderr).into_owned();
        if copied.status.success() { Ok(()) } else { Err(said) }
    });
}

/// A small disk. Dropped, it is gone from its folder, as soon as nobody uses it any more.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Writes a file until nothing more fits.
    ///
    /// # Panics
    /// When writing fails for another reason.
    pub fn fill(&self) {
        let path = self.ballast();
        let mut file = std::fs::File::options().create(true).append(true).open(&path);
        let file = file.as_mut().expect("a file");
        // At last byte by byte, so that not even a small file fits.
        for block in [1 << 20, 4 << 10, 1] {
            let zeros = vec![0; block];
            let full = loop {
                if let Err(error) = file.write_all(&zeros) {
                    break error;
                }
            };
            let kind = full.kind();
            assert_eq!(kind, std::io::ErrorKind::StorageFull, "{}: {full}", path.display());
        }
    }

    /// Takes the file away again.
    ///
    /// # Panics
    /// When it can't be removed.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // It goes with the thread's mounts in any case; the folder below can be removed now. Where the test has failed, what
        // it started is yet to be ended, and workers are found by their files.
        if !std::thread::panicking() {
            let _ = umount2(&self.path, MntFlags::MNT_DETACH);
        }
    }
}
