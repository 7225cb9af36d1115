//! Pins a checkpoint with hard links during its upload, so that the stage can remove or replace it
//! without waiting.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use fs_err as fs;
use runyard_blobs::RelPath;
use runyard_blobs::files::{FileListing, RootDir, ScanLimits, scan_paths};
use runyard_support::error_chain;

use crate::fault::WorkerFailure;

/// The directory for the hard links, within the worker's directory.
const PINNED: &str = "pinned";

/// Hard links to a checkpoint's files, under the worker's directory. They are removed on drop.
#[derive(Debug)]
pub(super) struct PinnedCheckpoint(PathBuf);

impl PinnedCheckpoint {
    /// Creates the empty directory for the links in `worker_dir`.
    pub(super) fn empty(worker_dir: &Path) -> std::io::Result<Self> {
        let path = worker_dir.join(PINNED);
        // Remove the leftovers of a crashed agent.
        let _ = std::fs::remove_dir_all(&path);
        fs::create_dir(&path)?;
        // The parent directory is not closed to stages of other users, so restrict this one.
        fs::set_permissions(&path, Permissions::from_mode(0o700))?;
        Ok(Self(path))
    }

    /// Pins `checkpoint` under `root`, and lists the pinned files. Returns `None` if hard links
    /// cannot be created, in which case the checkpoint must be read in place.
    pub(super) fn new(
        root: &RootDir,
        checkpoint: &RelPath,
        worker_dir: &Path,
    ) -> Result<Option<(Self, FileListing)>, WorkerFailure> {
        let listing = root.open_subdir(&RelPath::default()).and_then(|root| {
            scan_paths(root, std::slice::from_ref(checkpoint), ScanLimits::default())
        });
        let mut listing =
            listing.map_err(|error| WorkerFailure::user_failure(error_chain(&error)))?;

        let folder = root.proc_fd_path();
        let host_error = |error: std::io::Error| WorkerFailure::system_error(error.to_string());
        let pinned = Self::empty(worker_dir).map_err(host_error)?;
        for dir in &listing.dirs {
            fs::create_dir_all(pinned.0.join(dir.as_str())).map_err(host_error)?;
        }
        for file in &listing.files {
            let link = pinned.0.join(file.path.as_str());
            if std::fs::hard_link(folder.join(file.path.as_str()), &link).is_err() {
                return Ok(None);
            }
            // Verify the inode: since the scan, the path may have been replaced by anything,
            // including a symlink.
            let meta = fs::symlink_metadata(&link).map_err(host_error)?;
            if (meta.dev(), meta.ino()) != (file.stat.dev, file.stat.ino) {
                return Err(WorkerFailure::user_failure(format!("`{}` was replaced", file.path)));
            }
        }

        // A new scan would refuse the links if the stage runs as another user than the agent.
        let root = RootDir::open(&pinned.0);
        listing.root = root.map_err(|error| WorkerFailure::system_error_from(&error))?.into();
        Ok(Some((pinned, listing)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for PinnedCheckpoint {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove checkpoint hard links");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_checkpoint_survives_deletion_by_stage() {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, own) = (dir.path().join("ckpt"), dir.path().join("own"));
        fs::create_dir_all(folder.join("step-1/deep/empty")).expect("made");
        fs::create_dir(&own).expect("made");
        fs::write(folder.join("step-1/deep/state"), "1").expect("written");
        let step = RelPath::parse("step-1").expect("a path");
        let root = RootDir::open(&folder).expect("opened");
        let (pinned, listing) =
            PinnedCheckpoint::new(&root, &step, &own).expect("pinned").expect("it can");
        fs::remove_dir_all(folder.join("step-1")).expect("removed");
        let read = fs::read_to_string(pinned.path().join("step-1/deep/state"));
        assert_eq!(read.expect("it is there"), "1");
        assert!(listing.root.open_file(&listing.files[0].path).is_ok());
        assert!(pinned.path().join("step-1/deep/empty").is_dir());
        let place = pinned.path().to_owned();
        drop(pinned);
        assert!(!place.exists());
        assert!(PinnedCheckpoint::new(&root, &step, &own).is_err(), "it is gone");
    }

    #[test]
    fn a13_a_link_in_a_checkpoint_is_refused_by_name() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(dir.path().join("ckpt/step-1")).expect("made");
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("ckpt/step-1/state"))
            .expect("linked");
        let step = RelPath::parse("step-1").expect("a path");
        let root = RootDir::open(&dir.path().join("ckpt")).expect("opened");
        let fault = PinnedCheckpoint::new(&root, &step, dir.path()).expect_err("a link");
        assert!(fault.reason.contains("step-1/state"), "{}", fault.reason);
    }
}
