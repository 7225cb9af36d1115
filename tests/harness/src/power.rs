//! Disks that simulate power loss: data that has not been fsynced is lost.
#![expect(unsafe_code, reason = "nix has no wrapper for the ioctls by which a file system stops")]

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::libc;
use nix::mount::{MntFlags, umount2};

/// `EXT4_IOC_SHUTDOWN`: stops all writes, and makes further disk operations fail.
const SHUT_DOWN: libc::c_ulong = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: does not even flush the journal.
const AT_ONCE: u32 = 2;

/// `FIFREEZE` and `FITHAW`: writes and fsyncs block while the file system is frozen.
const FREEZE: libc::c_ulong = 0xc004_5877;
const THAW: libc::c_ulong = 0xc004_5878;

/// An ext4 image stored next to its mount point. It is unmounted with the test thread's mounts.
#[derive(Debug)]
pub struct PowerCutDisk {
    path: PathBuf,
    image: PathBuf,
}

impl PowerCutDisk {
    pub(crate) fn make(over: &Path, mib: u64) -> Result<Self, String> {
        let image = over.with_extension("image");
        let made = File::create(&image).and_then(|file| file.set_len(mib << 20));
        made.map_err(|error| format!("{}: {error}", image.display()))?;
        call(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))?;
        Ok(Self { path: over.to_path_buf(), image })
    }

    pub(crate) fn plug_in(&self) -> Result<(), String> {
        call(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.path))
    }

    pub(crate) fn sync(&self) {
        nix::unistd::syncfs(self.folder()).expect("it is durable");
    }

    fn folder(&self) -> File {
        File::open(&self.path).expect("the folder")
    }

    /// Cuts the power. Processes that used the disk must exit before it comes [back](Self::back).
    ///
    /// # Panics
    /// Panics if the file system does not support shutdown.
    pub fn cut(&self) {
        let (folder, how) = (self.folder(), AT_ONCE);
        // SAFETY: the descriptor is open, and the call reads one u32 from the address.
        let done = unsafe { libc::ioctl(folder.as_raw_fd(), SHUT_DOWN as _, &raw const how) };
        assert_eq!(done, 0, "no power cut: {}", std::io::Error::last_os_error());
    }

    /// Freezes the disk until it is [thawed](Self::go_on).
    ///
    /// # Panics
    /// Panics if it is already frozen.
    pub fn stand_still(&self) {
        self.control(FREEZE);
    }

    /// Thaws the disk, so that blocked operations complete.
    ///
    /// # Panics
    /// Panics if it is not frozen.
    pub fn go_on(&self) {
        self.control(THAW);
    }

    fn control(&self, what: libc::c_ulong) {
        let folder = self.folder();
        // SAFETY: the descriptor is open, and the ioctl reads nothing else.
        let done = unsafe { libc::ioctl(folder.as_raw_fd(), what as _, 0) };
        assert_eq!(done, 0, "{}: {}", self.path.display(), std::io::Error::last_os_error());
    }

    /// Remounts the disk as it was when the power was cut, from a copy of the image so that no
    /// cached data is used.
    ///
    /// # Panics
    /// Panics if it can no longer be mounted.
    pub fn back(&self) {
        let copy = self.image.with_extension("copy");
        call(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy))
            .expect("a copy");
        umount2(&self.path, MntFlags::MNT_DETACH).expect("it was mounted");
        std::fs::rename(&copy, &self.image).expect("renamed");
        self.plug_in().expect("a file system that was left at any moment can be mounted");
    }
}

fn call(command: &mut Command) -> Result<(), String> {
    let shown = format!("{command:?}");
    let output = command.output().map_err(|error| format!("{shown}: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{shown}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
