//! Gives the reader of requirements the files of a directory.

use std::path::Path;

use runyard_requirements::{BYTES_MAX, Snapshot, resolve_path};

use crate::stage_files;

/// A code snapshot or a model on disk.
pub(super) struct SnapshotDir<'a> {
    root: &'a Path,
    bytes_left: u64,
}

impl<'a> SnapshotDir<'a> {
    pub(super) fn new(root: &'a Path) -> Self {
        Self { root, bytes_left: BYTES_MAX }
    }
}

impl Snapshot for SnapshotDir<'_> {
    fn text(&mut self, path: &str) -> Result<String, String> {
        let bytes = stage_files::read(self.root, path, self.bytes_left)?;
        self.bytes_left -= bytes.len() as u64;
        runyard_text::decode_text(&bytes).map_err(|error| error.to_string())
    }

    fn has_file(&self, path: &str) -> bool {
        self.root.join(path).exists()
    }

    fn has_folder(&self, path: &str) -> bool {
        self.root.join(path).is_dir()
    }

    fn project_folders(&self) -> Vec<String> {
        let (mut projects, mut pending) = (Vec::new(), vec![".".to_owned()]);
        while let Some(folder) = pending.pop() {
            for entry in std::fs::read_dir(self.root.join(&folder)).into_iter().flatten().flatten()
            {
                let Ok(name) = entry.file_name().into_string() else { continue };
                // The entry's own type is used, so symlinks are not followed.
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    pending.extend(resolve_path(&folder, &name).ok());
                } else if name == "pyproject.toml" {
                    projects.push(folder.clone());
                }
            }
        }
        projects
    }
}
