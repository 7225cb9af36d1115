//! Reads the name and the type of a directory entry.

use nix::sys::stat::{FileStat as RawStat, SFlag};

use super::FileError;
use crate::tree::{NameError, RelPath, check_name};

pub(super) fn parse_name(dir: &RelPath, name: &[u8]) -> Result<String, FileError> {
    let name = std::str::from_utf8(name).map_err(|_| {
        let lossy_name = String::from_utf8_lossy(name).into_owned();
        NameError::NotUtf8(dir.join(&lossy_name).map_or(lossy_name, |path| path.to_string()))
    })?;
    check_name(name)?;
    Ok(name.to_owned())
}

pub(super) fn file_kind(stat: &RawStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

/// Describes the file's type, or returns `None` for a regular file.
pub(super) fn non_regular_file_kind(stat: &RawStat) -> Option<&'static str> {
    match file_kind(stat) {
        SFlag::S_IFREG => None,
        SFlag::S_IFLNK => Some("a symbolic link"),
        SFlag::S_IFIFO => Some("a named pipe"),
        SFlag::S_IFSOCK => Some("a socket"),
        SFlag::S_IFDIR => Some("a directory"),
        _ => Some("a device"),
    }
}
