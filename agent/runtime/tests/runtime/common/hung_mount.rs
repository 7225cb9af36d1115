//! Simulates a dead file server.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A FUSE mount whose server never responds. Any process that accesses it blocks until it is
/// killed.
pub(crate) struct Silent {
    pub(crate) path: PathBuf,
    _server: File,
}

impl Silent {
    pub(crate) fn mount(path: &Path) -> io::Result<Self> {
        std::fs::create_dir(path)?;
        let server = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        mount(Some("silent"), path, Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
        Ok(Self { path: path.to_owned(), _server: server })
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        let _ = umount2(&self.path, MntFlags::MNT_DETACH);
    }
}
