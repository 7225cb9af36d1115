//! Captures the changed files of a snapshot, so that the stage can go on writing during the upload.
//! A *snapshot* here is a consistent state of the stage's checkpoint directory.

use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use fs_err as fs;
use runyard_blobs::RelPath;
use runyard_blobs::files::{
    FileError, FileListing, FileStat, RootDir, ScanLimits, ScannedFile, placeholder_content,
};
use runyard_support::error_chain;

use super::manifest::{FileVersion, FolderManifest, MANIFEST_FILE, stored_output_path};
use super::names::FileRole;
use super::tracker::FolderSnapshot;
use crate::checkpoints::pin::PinnedCheckpoint;

/// Files up to this size are always copied. Larger ones are hard-linked, which costs no space but
/// does not protect them from being overwritten in place.
const COPY_BYTES_MAX: u64 = 64 << 20;

/// The changed files of a snapshot and its manifest, in a directory that is removed on drop.
#[derive(Debug)]
pub(super) struct CapturedSnapshot {
    capture_dir: PinnedCheckpoint,
    pub(super) listing: FileListing,
    pub(super) manifest: FolderManifest,
    linked: Vec<(String, FileVersion)>,
    copy_all: bool,
}

impl CapturedSnapshot {
    /// Captures a snapshot from `root` into `worker_dir`. Returns `None` if training state has
    /// changed since the scan. Any other file that has changed keeps its version from `previous`.
    pub(super) fn new(
        root: &RootDir,
        snapshot: &FolderSnapshot,
        previous: &FolderManifest,
        worker_dir: &Path,
        copy_all: bool,
    ) -> io::Result<Option<Self>> {
        let io_error = |error: FileError| io::Error::other(error_chain(&error));
        let capture_dir = PinnedCheckpoint::empty(worker_dir)?;
        // Scanning no paths gives an empty listing that is rooted in the capture directory.
        let listing = RootDir::open(capture_dir.path())
            .and_then(|dir| runyard_blobs::files::scan_paths(dir, &[], ScanLimits::default()))
            .map_err(io_error)?;
        let manifest = snapshot.manifest.clone();
        let mut captured = Self { capture_dir, listing, manifest, linked: Vec::new(), copy_all };

        let owner = root.stat(&RelPath::default()).map_err(io_error)?.st_uid;
        for (path, role) in &snapshot.changed {
            let source = match root.open_entry(&RelPath::parse(path).map_err(io::Error::other)?) {
                Ok(file) => Some(file),
                Err(FileError::Missing(..)) => None,
                Err(error) => return Err(io_error(error)),
            };
            if let Some(source) = source {
                // A stage could hard-link a file that it cannot read into its directory.
                let meta = source.metadata()?;
                if meta.nlink() > 1 && meta.uid() != owner {
                    return Err(io_error(FileError::HardLink(path.clone())));
                }
                if let Some(version) = snapshot.manifest.files.get(path)
                    && meta.is_file()
                    && captured.add(root, path, path, *version, *role, &source)?
                {
                    continue;
                }
            }

            // These two roles are the training state, which the stage needs to resume.
            if matches!(role, FileRole::Weights | FileRole::Data) {
                return Ok(None);
            }
            captured.manifest.files.remove(path);
            captured
                .manifest
                .files
                .extend(previous.files.get(path).map(|old| (path.clone(), *old)));
        }

        captured.manifest.normalize();
        Ok(Some(captured))
    }

    /// Captures the output file at `path` in `work`. Returns `false` if it is no longer `version`, or
    /// cannot be stored, which the stage's end reports.
    pub(super) fn add_output(
        &mut self,
        work: &RootDir,
        path: &RelPath,
        version: FileVersion,
        role: FileRole,
    ) -> io::Result<bool> {
        let (Ok(source), Ok(root)) = (work.open_entry(path), work.stat(&RelPath::default())) else {
            return Ok(false);
        };
        let meta = source.metadata()?;
        // A stage could hard-link a file that it cannot read into its output.
        if !meta.is_file() || meta.nlink() > 1 && meta.uid() != root.st_uid {
            return Ok(false);
        }
        self.add(work, path.as_str(), &stored_output_path(path.as_str()), version, role, &source)
    }

    /// Adds the manifest, after which nothing else may be added.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        fs::write(
            self.capture_dir.path().join(MANIFEST_FILE),
            serde_json::to_vec(&self.manifest)?,
        )?;
        let executable = false;
        self.add_to_listing(MANIFEST_FILE, executable)
    }

    /// Links or copies one file to `stored_path`. Returns `false` if it is no longer `version`.
    fn add(
        &mut self,
        root: &RootDir,
        path: &str,
        stored_path: &str,
        version: FileVersion,
        role: FileRole,
        source: &std::fs::File,
    ) -> io::Result<bool> {
        let destination = self.capture_dir.path().join(stored_path);
        let meta = source.metadata()?;
        destination.parent().map(fs::create_dir_all).transpose()?;

        let is_linked = !self.copy_all
            && role != FileRole::Log
            && version.size > COPY_BYTES_MAX
            && std::fs::hard_link(root.proc_fd_path().join(path), &destination).is_ok();
        let is_intact = if is_linked {
            // The path may have been replaced since it was opened, even by a symlink.
            let link = fs::symlink_metadata(&destination)?;
            (link.dev(), link.ino()) == (meta.dev(), meta.ino())
                && FileVersion::of(&link) == version
        } else {
            // On file systems with reflinks, this shares the data.
            let mut copy = std::fs::File::create_new(&destination)?;
            let shared = placeholder_content(source)?;
            let content = shared.as_ref().unwrap_or(source);
            io::copy(&mut content.take(version.size), &mut copy)? == version.size
                && (role == FileRole::Log || FileVersion::of(&source.metadata()?) == version)
        };

        if is_intact {
            self.linked.extend(is_linked.then(|| (stored_path.to_owned(), version)));
            self.add_to_listing(stored_path, meta.permissions().mode() & 0o100 != 0)?;
        }
        Ok(is_intact)
    }

    fn add_to_listing(&mut self, path: &str, executable: bool) -> io::Result<()> {
        let meta = fs::symlink_metadata(self.capture_dir.path().join(path))?;
        let FileVersion { size, modified_ns } = FileVersion::of(&meta);
        let stat = FileStat { dev: meta.dev(), ino: meta.ino(), size, modified_ns, changed_ns: 0 };
        let path = RelPath::parse(path).map_err(io::Error::other)?;
        self.listing.files.push(ScannedFile { path, executable, stat });
        Ok(())
    }

    /// Returns whether no hard-linked file has been overwritten since it was captured.
    pub(super) fn is_intact(&self) -> bool {
        self.linked.iter().all(|(path, version)| {
            let meta = self.capture_dir.path().join(path).symlink_metadata();
            meta.is_ok_and(|meta| FileVersion::of(&meta) == *version)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn overwriting_a_file_during_its_upload_is_detected_or_harmless() {
        for copy_all in [false, true] {
            let dir = tempfile::tempdir().expect("a folder");
            let file = std::fs::File::create(dir.path().join("last.pt")).expect("made");
            file.set_len(if copy_all { 8 } else { COPY_BYTES_MAX + 1 }).expect("resized");
            file.set_modified(std::time::UNIX_EPOCH).expect("dated");
            let version = FileVersion::of(&file.metadata().expect("metadata"));
            let files = [("last.pt".to_owned(), version)].into();
            let snapshot = FolderSnapshot {
                step: "last.pt".into(),
                saved_ms: 1,
                manifest: FolderManifest { files, ..Default::default() },
                changed: [("last.pt".to_owned(), FileRole::Weights)].into(),
            };
            let root = RootDir::open(dir.path()).expect("opened");
            let none = FolderManifest::default();
            let capture = || CapturedSnapshot::new(&root, &snapshot, &none, dir.path(), copy_all);
            let captured = capture().expect("no error").expect("unchanged");
            assert!(captured.is_intact());
            file.write_all_at(b"new", 0).expect("written");
            assert_eq!(captured.is_intact(), copy_all);
            drop(captured);
            assert!(capture().expect("no error").is_none(), "it changed since the scan");
        }
    }
}
