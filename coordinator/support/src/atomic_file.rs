//! Atomic file replacement for the coordinator's own files.

use std::io;
use std::path::Path;

use fs_err::os::unix::fs::OpenOptionsExt as _;

/// Atomically and durably replaces the file at `path` with the output of `write`, through the
/// temporary file `aside` in the same directory. The file is readable only by its owner.
pub fn replace(
    path: &Path,
    aside: &Path,
    write: impl FnOnce(&mut fs_err::File) -> io::Result<()>,
) -> io::Result<()> {
    let mut options = fs_err::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(aside)?;
    let written = write(&mut file).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs_err::rename(aside, path)) {
        // Remove the temporary file, which wastes space on a full disk, and return the original
        // error.
        let _ = fs_err::remove_file(aside);
        return Err(error);
    }
    fs_err::File::open(path.parent().unwrap_or(path))?.sync_all()
}
