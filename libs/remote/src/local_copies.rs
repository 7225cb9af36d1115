//! Files that a fetch need not download, because an earlier fetch or attempt has done so.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

use crate::error::RemoteError;
use crate::manifest::{RemoteFile, RemoteManifest};
use crate::partial_file::PartialFile;

/// Where a fetch finds such files. It moves them from there. They must have come from the same server,
/// with the same credentials, because an ETag means nothing on another.
#[derive(Debug, Default)]
pub struct LocalCopies {
    /// The manifest of an earlier fetch, and the directory with its files.
    pub previous: Option<(RemoteManifest, PathBuf)>,
    /// A directory that outlasts a failure, and that no other process uses. It holds the downloaded
    /// files until all are complete.
    pub staging: Option<PathBuf>,
}

impl LocalCopies {
    /// Puts those of `files` that are in the earlier fetch below `dir`, and returns the others. Blocks.
    pub(crate) fn take_unchanged(
        &self,
        manifest: &RemoteManifest,
        files: Vec<RemoteFile>,
        dir: &Path,
    ) -> Result<Vec<RemoteFile>, RemoteError> {
        let is_same_source = |previous: &RemoteManifest| {
            (previous.location(), previous.is_file) == (manifest.location(), manifest.is_file)
        };
        let previous = self.previous.as_ref().filter(|(previous, _)| is_same_source(previous));
        let Some((previous, previous_dir)) = previous else { return Ok(files) };
        let previous_files: BTreeMap<_, _> =
            previous.files.iter().map(|file| (&file.path, file)).collect();

        let mut changed = Vec::new();
        for file in files {
            let copy = previous_dir.join(&file.path);
            if previous_files.get(&file.path) == Some(&&file) && is_complete(&copy, &file) {
                PartialFile::create(dir, &file.path)?.finish_from(&copy)?;
            } else {
                changed.push(file);
            }
        }
        Ok(changed)
    }

    /// Returns those of `files` that no earlier attempt has downloaded. Blocks.
    pub(crate) fn unstaged(
        &self,
        manifest: &RemoteManifest,
        files: &[RemoteFile],
    ) -> Vec<RemoteFile> {
        let is_staged = |file: &RemoteFile| {
            let staging = self.staging.as_ref();
            staging.is_some_and(|dir| is_complete(&dir.join(staged_name(manifest, file)), file))
        };
        files.iter().filter(|file| !is_staged(file)).cloned().collect()
    }

    /// Moves `files` from the staging directory, if there is one, to their paths below `dir`. Blocks.
    pub(crate) fn take_staged(
        &self,
        manifest: &RemoteManifest,
        files: &[RemoteFile],
        dir: &Path,
    ) -> Result<(), RemoteError> {
        let Some(staging) = &self.staging else { return Ok(()) };
        files.iter().try_for_each(|file| {
            let staged = staging.join(staged_name(manifest, file));
            PartialFile::create(dir, &file.path)?.finish_from(&staged)
        })
    }
}

/// Returns a name that changes with the file's source, path and pin.
pub(crate) fn staged_name(manifest: &RemoteManifest, file: &RemoteFile) -> String {
    let identity = serde_json::to_vec(&(manifest.location(), manifest.is_file, file));
    hex::encode(digest(&SHA256, &identity.expect("strings and numbers can be serialized")))
}

fn is_complete(path: &Path, file: &RemoteFile) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() == file.size)
}
