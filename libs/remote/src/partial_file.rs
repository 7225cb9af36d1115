//! A file that gets its name only when it is complete.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::RemoteError;

/// A temporary file beside its destination, which is removed unless it is finished. All methods
/// block.
#[derive(Debug)]
pub(crate) struct PartialFile {
    file: File,
    temporary: PathBuf,
    destination: PathBuf,
}

impl PartialFile {
    /// Starts the file `path` below `root`. `path` must have passed the manifest's check.
    pub(crate) fn create(root: &Path, path: &str) -> Result<Self, RemoteError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let destination = root.join(path);
        let create_error = |error| RemoteError::disk("create", &destination, &error);

        let mut folder = root.to_owned();
        for part in path.rsplit_once('/').into_iter().flat_map(|(folders, _)| folders.split('/')) {
            folder.push(part);
            // A link that was already in `root` could lead out of it.
            if let Err(error) = fs::create_dir(&folder)
                && !folder.symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
            {
                return Err(RemoteError::disk("create the directory", &folder, &error));
            }
        }

        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let temporary =
                folder.join(format!(".runyard-partial-{}-{number}", std::process::id()));
            match File::create_new(&temporary) {
                Ok(file) => return Ok(Self { file, temporary, destination }),
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(create_error(error)),
            }
        }
    }

    pub(crate) fn write_at(&self, data: &[u8], offset: u64) -> Result<(), RemoteError> {
        let written = self.file.write_all_at(data, offset);
        written.map_err(|error| RemoteError::disk("write", &self.destination, &error))
    }

    /// Finishes with the content of the file `from`, which is removed if it can be.
    pub(crate) fn finish_from(&self, from: &Path) -> Result<(), RemoteError> {
        if fs::rename(from, &self.destination).is_ok() {
            return Ok(());
        }

        // It is on another mount, or in a read-only directory.
        let copied =
            File::open(from).and_then(|mut file| std::io::copy(&mut file, &mut &self.file));
        copied.map_err(|error| RemoteError::disk("write", &self.destination, &error))?;
        let _ = fs::remove_file(from);
        self.finish()
    }

    pub(crate) fn finish(&self) -> Result<(), RemoteError> {
        fs::rename(&self.temporary, &self.destination)
            .map_err(|error| RemoteError::disk("create", &self.destination, &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After `finish`, nothing has this name.
        let _ = fs::remove_file(&self.temporary);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_names_the_file_and_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let mut partial = PartialFile::create(root.path(), "big.bin").unwrap();
        partial.file = File::options().write(true).open("/dev/full").unwrap();
        let error = partial.write_at(b"x", 0).unwrap_err().to_string();
        assert!(error.contains("big.bin") && error.contains("the disk is full"), "{error}");
        drop(partial);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn existing_link_is_not_followed() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(other.path(), root.path().join("a")).unwrap();
        assert!(PartialFile::create(root.path(), "a/b").is_err());
    }
}
