//! Files of the coordinator's own that are there whole, or as they were.

use std::io;
use std::path::Path;

use fs_err::os::unix::fs::OpenOptionsExt as _;

/// Puts what `write` writes in the place of the file at `path`, by way of the file `aside` in the same folder; durable when
/// this returns, and only its owner reads it.
pub fn replace(
    path: &Path,
    aside: &Path,
    write: impl FnOnce(&mut fs_err::File) -> io::Result<()>,
) -> io::Result<()> {
    let mut options = fs_err::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(aside)?;
    let written = write(&mut file).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs_err::rename(aside, path)) {
        // On a full disk it is in the way; what went wrong first is what is told.
        let _ = fs_err::remove_file(aside);
        return Err(error);
    }
    fs_err::File::open(path.parent().unwrap_or(path))?.sync_all()
}
