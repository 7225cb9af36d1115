//! A checkpoint held as it is while it is sent. Its stage may remove or replace it meanwhile, and need not wait.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use fs_err as fs;
use runyard_blobs::RelPath;
use runyard_blobs::files::{RootDir, ScanLimits, scan_paths};

use crate::fault::{WorkerFailure, chain};

/// In the worker's own folder.
const PINNED: &str = "pinned";

/// Other names for the files of a checkpoint, below the worker's `own` folder: removed when this is dropped.
#[derive(Debug)]
pub(super) struct PinnedCheckpoint(PathBuf);

impl PinnedCheckpoint {
    /// Pins `step` below `root`. `None`: this file system can't, and it is to be read where it is.
    pub(super) fn new(
        root: &RootDir,
        step: &RelPath,
        own: &Path,
    ) -> Result<Option<Self>, WorkerFailure> {
        let listing = root
            .below(&RelPath::default())
            .and_then(|root| scan_paths(root, std::slice::from_ref(step), ScanLimits::default()));
        let listing = listing.map_err(|error| WorkerFailure::failure(chain(&error)))?;
        let folder = root.by_descriptor();
        let place = own.join(PINNED);
        let ours = |error: std::io::Error| WorkerFailure::error(error.to_string());
        // What an agent left that died.
        let _ = std::fs::remove_dir_all(&place);
        fs::create_dir(&place).map_err(ours)?;
        // Not below what is closed to stages of other users.
        fs::set_permissions(&place, Permissions::from_mode(0o700)).map_err(ours)?;
        let pinned = Self(place);
        for dir in &listing.dirs {
            fs::create_dir_all(pinned.0.join(dir.as_str())).map_err(ours)?;
        }
        for file in &listing.files {
            let place = pinned.0.join(file.path.as_str());
            if std::fs::hard_link(folder.join(file.path.as_str()), &place).is_err() {
                return Ok(None);
            }
            // What stands there by now may be anything, and lead anywhere.
            let meta = fs::symlink_metadata(&place).map_err(ours)?;
            if (meta.dev(), meta.ino()) != (file.stat.dev, file.stat.ino) {
                return Err(WorkerFailure::failure(format!("`{}` was replaced", file.path)));
            }
        }
        Ok(Some(pinned))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for PinnedCheckpoint {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "the names of a checkpoint stay");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_pinned_stays_though_its_stage_removes_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, own) = (dir.path().join("ckpt"), dir.path().join("own"));
        fs::create_dir_all(folder.join("step-1/deep/empty")).expect("made");
        fs::create_dir(&own).expect("made");
        fs::write(folder.join("step-1/deep/state"), "1").expect("written");
        let step = RelPath::parse("step-1").expect("a path");
        let root = RootDir::open(&folder).expect("opened");
        let pinned = PinnedCheckpoint::new(&root, &step, &own).expect("pinned").expect("it can");
        fs::remove_dir_all(folder.join("step-1")).expect("removed");
        let read = fs::read_to_string(pinned.path().join("step-1/deep/state"));
        assert_eq!(read.expect("it is there"), "1");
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
