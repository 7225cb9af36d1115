//! Atomic file replacement.

use std::io::{self, Write as _};
use std::path::Path;

use fs_err::os::unix::fs::OpenOptionsExt as _;

/// Atomically and durably replaces the file at `path` with the output of `write`.
///
/// `temporary` must be on the same file system, and no other writer may use it at the same time.
/// The file has the permissions `mode`, less the umask, from its creation.
pub fn write_atomically(
    path: &Path,
    temporary: &Path,
    mode: u32,
    write: impl FnOnce(&mut fs_err::File) -> io::Result<()>,
) -> io::Result<()> {
    // A leftover is not reused, because it may be a link or have wider permissions.
    let _ = fs_err::remove_file(temporary);
    let mut options = fs_err::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(mode).open(temporary)?;

    let written = write(&mut file).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs_err::rename(temporary, path)) {
        // The temporary file would waste space on a full disk.
        let _ = fs_err::remove_file(temporary);
        return Err(error);
    }

    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs_err::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Atomically replaces a small file without fsync, so a power failure may lose or empty it.
pub fn replace_file(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut options = fs_err::OpenOptions::new();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temporary)?
        .write_all(bytes)?;
    fs_err::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn leftover_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, other] =
            ["key", "key.tmp", "other"].map(|name| dir.path().join(name));
        fs_err::write(&other, "untouched").unwrap();
        symlink(&other, &temporary).unwrap();

        write_atomically(&path, &temporary, 0o600, |file| file.write_all(b"secret")).unwrap();

        assert_eq!(fs_err::read_to_string(&other).unwrap(), "untouched");
        assert_eq!(fs_err::read_to_string(&path).unwrap(), "secret");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn failed_write_keeps_the_old_file_and_leaves_no_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary] = ["key", "key.tmp"].map(|name| dir.path().join(name));
        fs_err::write(&path, "old").unwrap();

        let result = write_atomically(&path, &temporary, 0o600, |_| Err(io::Error::other("full")));

        assert_eq!(result.unwrap_err().to_string(), "full");
        assert_eq!(fs_err::read_to_string(&path).unwrap(), "old");
        assert!(!temporary.exists());
    }
}
