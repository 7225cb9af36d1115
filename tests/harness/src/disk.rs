//! Small file systems that a test can fill, visible only to the test and its child processes.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use crate::isolated::run_isolated;
use crate::{PowerCutDisk, wait_for};

const NOTHING: Option<&str> = None;
/// How long a directory that is no longer in use may keep changing.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Proof that this thread and its child processes have a private mount namespace.
#[derive(Debug)]
pub struct MountNamespace(());

/// Runs a test in a thread with private mounts, which disappear when the thread and its children
/// end, however they end. Reports a skip if the kernel does not allow this.
///
/// # Panics
/// Panics if the test does.
pub fn with_disks(body: impl FnOnce(&MountNamespace) + Send) {
    let mounts = || match own_mounts() {
        Ok(()) => Ok(MountNamespace(())),
        Err(errno) => Err(format!("mounts of its own need root: {errno}")),
    };
    run_isolated(mounts, |disks| body(&disks));
}

/// Moves this thread and its future children into a private mount namespace.
pub(crate) fn own_mounts() -> Result<(), Errno> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NOTHING)
}

impl MountNamespace {
    /// Mounts a disk of `mib` MiB over a directory, and copies the directory's files onto it.
    ///
    /// # Panics
    /// Panics if the disk cannot be mounted.
    pub fn put(&self, over: &Path, mib: u64) -> SmallDisk {
        let aside = set_aside(over);
        let data = format!("size={mib}m,mode=0755");
        mount(Some("small"), over, Some("tmpfs"), MsFlags::empty(), Some(data.as_str()))
            .unwrap_or_else(|errno| panic!("a disk over {}: {errno}", over.display()));
        copy(&aside, over);
        SmallDisk { path: over.to_path_buf() }
    }

    /// Mounts a disk of `mib` MiB, whose power can be cut, over a directory. The directory's files
    /// are copied onto it and synced.
    ///
    /// # Errors
    /// Fails with the reason if this machine lacks a prerequisite.
    ///
    /// # Panics
    /// Panics if the directory cannot be moved.
    pub fn put_on_mains(&self, over: &Path, mib: u64) -> Result<PowerCutDisk, String> {
        let disk = PowerCutDisk::make(over, mib)?;
        let aside = set_aside(over);
        disk.plug_in()?;
        copy(&aside, over);
        disk.sync();
        Ok(disk)
    }
}

/// Moves a directory's files aside, leaving an empty mount point.
fn set_aside(over: &Path) -> PathBuf {
    let aside = over.with_extension("aside");
    std::fs::rename(over, &aside).expect("a folder, and room beside it");
    std::fs::create_dir(over).expect("a folder");
    aside
}

fn copy(aside: &Path, over: &Path) {
    wait_for("a whole copy", RELEASE_TIMEOUT, || {
        // Retry: cleanup after a killed process may remove files while `cp` is running.
        let copied =
            std::process::Command::new("cp").arg("-a").arg(aside.join(".")).arg(over).output();
        let copied = copied.expect("cp starts");
        let said = String::from_utf8_lossy(&copied.stderr).into_owned();
        if copied.status.success() { Ok(()) } else { Err(said) }
    });
}

/// A small disk. On drop it is detached from its directory, and freed once it is no longer in use.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Fills the disk with a ballast file.
    ///
    /// # Panics
    /// Panics if writing fails for a reason other than a full disk.
    pub fn fill(&self) {
        let path = self.ballast();
        let mut file = std::fs::File::options().create(true).append(true).open(&path);
        let file = file.as_mut().expect("a file");
        // Finish byte by byte, so that not even a small file fits.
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

    /// Removes the ballast file.
    ///
    /// # Panics
    /// Panics if the file cannot be removed.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The mount would disappear with the thread anyway; unmounting now lets the directory be
        // removed. After a failure, keep it: the test's processes still have to be stopped, and
        // workers are found through their files.
        if !std::thread::panicking() {
            let _ = umount2(&self.path, MntFlags::MNT_DETACH);
        }
    }
}
