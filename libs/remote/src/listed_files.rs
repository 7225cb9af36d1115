//! Tells the files of a version that is in place on a mount from those that were added later. All
//! functions that take a directory block.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::error::RemoteError;
use crate::manifest::RemoteManifest;

/// The paths in a manifest, relative to its directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedFiles {
    files: BTreeSet<PathBuf>,
    /// The directories that have those files, without the top one.
    dirs: BTreeSet<PathBuf>,
    bytes: u64,
}

impl ListedFiles {
    /// # Errors
    /// Fails if a path leaves the manifest's directory.
    pub fn of(manifest: &RemoteManifest) -> Result<Self, RemoteError> {
        manifest.check_paths()?;
        let files: BTreeSet<PathBuf> =
            manifest.files.iter().map(|file| (&file.path).into()).collect();
        let parents: BTreeSet<&Path> =
            files.iter().flat_map(|file| file.ancestors().skip(1)).collect();
        let dirs = parents
            .into_iter()
            .filter(|dir| !dir.as_os_str().is_empty())
            .map(Path::to_owned)
            .collect();
        Ok(Self { files, dirs, bytes: manifest.total_bytes() })
    }

    /// Returns the size of all listed files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether `path` is a listed file, or a directory that has one.
    pub fn contains(&self, path: &Path) -> bool {
        self.files.contains(path) || self.dirs.contains(path)
    }

    /// Returns a path below `root` that is not listed. Directories without files do not count, because no
    /// manifest has them.
    pub fn first_addition(&self, root: &Path) -> Option<PathBuf> {
        let mut pending = vec![PathBuf::new()];
        while let Some(dir) = pending.pop() {
            // Whoever reads the listed files reports a directory that is missing or unreadable.
            for entry in fs::read_dir(root.join(&dir)).into_iter().flatten().flatten() {
                let path = dir.join(entry.file_name());
                if self.files.contains(&path) {
                    continue;
                }
                // Only a listed link is followed, so a cycle of links ends.
                if !self.dirs.contains(&path) && !entry.file_type().is_ok_and(|kind| kind.is_dir())
                {
                    return Some(path);
                }
                pending.push(path);
            }
        }
        None
    }

    /// Creates the directory `view` with a symlink to each listed file below `root`.
    ///
    /// # Errors
    /// Fails if `view` cannot be written.
    pub fn link_into(&self, root: &Path, view: &Path) -> io::Result<()> {
        self.create_dirs(view)?;
        self.files
            .iter()
            .try_for_each(|file| std::os::unix::fs::symlink(root.join(file), view.join(file)))
    }

    /// Creates the directory `view` with a copy of each listed file, which `open` gets by its relative path.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or `view` cannot be written.
    pub fn copy_into(
        &self,
        open: impl Fn(&Path) -> io::Result<fs::File>,
        view: &Path,
    ) -> io::Result<()> {
        self.create_dirs(view)?;
        self.files.iter().try_for_each(|file| {
            let (mut original, mut copy) = (open(file)?, fs::File::create_new(view.join(file))?);
            io::copy(&mut original, &mut copy)?;
            let metadata = original.metadata()?;
            copy.set_modified(metadata.modified()?)?;
            // The copy has another owner, so the original's mode may not let the stage read it.
            let is_executable = metadata.permissions().mode() & 0o111 != 0;
            copy.set_permissions(fs::Permissions::from_mode(if is_executable {
                0o555
            } else {
                0o444
            }))
        })
    }

    fn create_dirs(&self, view: &Path) -> io::Result<()> {
        fs::create_dir_all(view)?;
        // A directory sorts before those inside it.
        self.dirs.iter().try_for_each(|dir| fs::create_dir(view.join(dir)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{pin_directory, verify_directory};

    #[test]
    fn view_has_only_the_listed_files() {
        let top = tempfile::tempdir().unwrap();
        let (root, view) = (top.path().join("share"), top.path().join("view"));
        fs::create_dir_all(root.join("cats/old")).unwrap();
        fs::write(root.join("cats/old/1.jpg"), "one").unwrap();
        let manifest = pin_directory(&root).unwrap();
        let listed = ListedFiles::of(&manifest).unwrap();

        fs::create_dir_all(root.join("dogs/new")).unwrap();
        assert_eq!(listed.first_addition(&root), None);
        fs::write(root.join("dogs/new/2.jpg"), "two").unwrap();
        assert_eq!(listed.first_addition(&root), Some("dogs/new/2.jpg".into()));

        listed.link_into(&root, &view).unwrap();
        assert_eq!(verify_directory(&manifest, &view), Ok(()));
        fs::remove_file(root.join("cats/old/1.jpg")).unwrap();
        let fault = verify_directory(&manifest, &view).unwrap_err().to_string();
        assert!(
            fault.contains("share/cats/old/1.jpg has changed since it was pinned: it is missing"),
            "{fault}"
        );
    }
}
