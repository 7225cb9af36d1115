//! Safely reads files that a stage wrote and may have replaced with anything.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_support::error_chain;

/// Opens a regular file under `root` without following symlinks.
pub(crate) fn open_stage_file(root: &Path, path: &str) -> Result<File, String> {
    let path = RelPath::parse(path).map_err(|error| error.to_string())?;
    let root = RootDir::open(root).map_err(|error| error_chain(&error))?;
    let file = root.read(&path).map_err(|error| error_chain(&error))?;
    let meta = file.metadata().map_err(|error| error.to_string())?;
    if meta.is_file() { Ok(file) } else { Err(format!("`{path}` is not a regular file")) }
}

/// Reads a whole file. Fails if it is larger than `limit` bytes.
pub(super) fn read(root: &Path, path: &str, limit: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = open_stage_file(root, path)?;
    file.take(limit + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > limit {
        return Err(format!("`{path}` is larger than {limit} bytes"));
    }
    Ok(bytes)
}
