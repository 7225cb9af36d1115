//! Finds out which files a process has open for writing, through `/proc`.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;

/// Returns the inode numbers of the files named one of `names` that a process of one of
/// the users `owners` has open for writing.
///
/// Only descriptors with a matching name are followed, because any other may lead to a file server
/// that hangs. Whole paths cannot be compared, since a container has its own. Nor can device numbers,
/// since the overlay on a workspace has its own.
pub(super) fn open_for_writing(names: &BTreeSet<&str>, owners: &BTreeSet<u32>) -> BTreeSet<u64> {
    let mut inodes = BTreeSet::new();
    // Processes and descriptors come and go during the search, so errors are expected.
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let is_process = process.file_name().to_str().is_some_and(|pid| pid.parse::<u32>().is_ok());
        if !is_process || !process.metadata().is_ok_and(|meta| owners.contains(&meta.uid())) {
            continue;
        }

        for fd in std::fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let Ok(target) = std::fs::read_link(fd.path()) else { continue };
            let name = target.file_name().and_then(|name| name.to_str());
            // The link's own mode shows how the file was opened.
            if name.is_some_and(|name| names.contains(name))
                && fd.metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
                && let Ok(file) = std::fs::metadata(fd.path())
            {
                inodes.insert(file.ino());
            }
        }
    }
    inodes
}
