//! Safely accesses paths that a stage or its code controls, and may have replaced with anything.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_support::error_chain;

use crate::fault::WorkerFailure;

/// Opens a regular file under `root` without following symlinks.
pub(crate) fn open_stage_file(root: &Path, path: &str) -> Result<File, String> {
    let path = RelPath::parse(path).map_err(|error| error.to_string())?;
    let root = RootDir::open(root).map_err(|error| error_chain(&error))?;
    let file = root.open_file(&path).map_err(|error| error_chain(&error))?;
    let meta = file.metadata().map_err(|error| error.to_string())?;
    if meta.is_file() { Ok(file) } else { Err(format!("`{path}` is not a regular file")) }
}

/// Reads a whole file. Fails if it is larger than `limit` bytes.
pub(crate) fn read(root: &Path, path: &str, limit: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = open_stage_file(root, path)?;
    file.take(limit + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > limit {
        return Err(format!("`{path}` is larger than {limit} bytes"));
    }
    Ok(bytes)
}

/// Rejects a destination that is or passes through a symlink. Files placed there would be written to
/// the link's target, which for a mount is a host directory.
pub(crate) fn reject_symlink_in_path(
    input_name: &str,
    destination: &RelPath,
    work_dir: &Path,
) -> Result<(), WorkerFailure> {
    let mut path = work_dir.to_path_buf();
    for part in destination.as_str().split('/') {
        path.push(part);
        if path.symlink_metadata().is_ok_and(|metadata| metadata.is_symlink()) {
            let link = path.strip_prefix(work_dir).unwrap_or(&path).display();
            return Err(WorkerFailure::user_failure(format!(
                "input `{input_name}`: `at: {}`: cannot place files in `{link}`, which is a \
                 symlink or a `mount:` input; use a different `at`",
                destination.as_str()
            )));
        }
    }
    Ok(())
}
