//! Disks whose power can be cut: what nobody had made durable by then is gone.
#![expect(unsafe_code, reason = "nix has no wrapper for the ioctls by which a file system stops")]

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::libc;
use nix::mount::{MntFlags, umount2};

/// `EXT4_IOC_SHUTDOWN`: from then on nothing is written, and whoever uses the disk gets errors.
const SHUT_DOWN: libc::c_ulong = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: not even what the journal has waiting.
const AT_ONCE: u32 = 2;

/// `FIFREEZE` and `FITHAW`: whoever writes meanwhile, or wants to know that it is durable, waits.
const FREEZE: libc::c_ulong = 0xc004_5877;
const THAW: libc::c_ulong = 0xc004_5878;

/// An ext4 in a file beside its folder. It goes with the mounts of the test's thread.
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

    /// Cuts the power. Who used the disk must end before it comes [back](Self::back).
    ///
    /// # Panics
    /// When the file system does not know how.
    pub fn cut(&self) {
        let (folder, how) = (self.folder(), AT_ONCE);
        // SAFETY: the descriptor is open, and the call reads one u32 from the address.
        let done = unsafe { libc::ioctl(folder.as_raw_fd(), SHUT_DOWN as _, &raw const how) };
        assert_eq!(done, 0, "no power cut: {}", std::io::Error::last_os_error());
    }

    /// The disk stands still until it [goes on](Self::go_on).
    ///
    /// # Panics
    /// When it does already.
    pub fn stand_still(&self) {
        self.control(FREEZE);
    }

    /// The disk does what it was asked for meanwhile.
    ///
    /// # Panics
    /// When it does not stand still.
    pub fn go_on(&self) {
        self.control(THAW);
    }

    fn control(&self, what: libc::c_ulong) {
        let folder = self.folder();
        // SAFETY: the descriptor is open, and the call reads nothing else.
        let done = unsafe { libc::ioctl(folder.as_raw_fd(), what as _, 0) };
        assert_eq!(done, 0, "{}: {}", self.path.display(), std::io::Error::last_os_error());
    }

    /// Starts from what the disk had when its power was cut: from a copy, which no cache knows.
    ///
    /// # Panics
    /// When it can't be mounted any more.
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
