//! Gives a stage that has no private `/tmp` a short path to its temporary directory.
//!
//! The path of a Unix socket has at most 107 bytes, of which Python's multiprocessing leaves 75 for
//! `TMPDIR`, and a workspace's path is often longer. The short path is only a symlink, so the files
//! stay on the agent's disk, behind the workspace's permissions. Its name is random, so that no other
//! user can take it first, and the sticky bit of `/tmp` keeps others from replacing it.

use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;
use fs_err::os::unix::fs::symlink;
use runyard_runtime::workspace::Workspace;

use crate::worker_layout::{TMP_LINK_RECORD, WORKSPACE_DIR};

/// Creates the link for the worker whose directory is `folder`, and returns its path.
pub(super) fn create(folder: &Path) -> io::Result<PathBuf> {
    // An earlier try to start the worker may have left one.
    remove(folder);
    let link = PathBuf::from(format!("/tmp/runyard-{:016x}", rand::random::<u64>()));
    // The record comes first, so that a crash leaves no link that the next agent cannot find.
    symlink(&link, folder.join(TMP_LINK_RECORD))?;
    symlink(target(folder), &link)?;
    Ok(link)
}

/// Removes the worker's link and its record, if there are any.
pub(super) fn remove(folder: &Path) {
    let record = folder.join(TMP_LINK_RECORD);
    let Ok(link) = fs::read_link(&record) else { return };
    // After a reboot has emptied `/tmp`, the name may be another's.
    if fs::read_link(&link).is_ok_and(|actual| actual == target(folder))
        && let Err(error) = fs::remove_file(&link)
    {
        tracing::warn!(%error, "failed to remove the link to a worker's temporary directory");
    }
    let _ = fs::remove_file(record);
}

fn target(folder: &Path) -> PathBuf {
    Workspace::open(&folder.join(WORKSPACE_DIR)).tmp()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_removed_only_while_it_is_the_workers() {
        let folder = tempfile::tempdir().expect("a directory");
        let folder = folder.path();
        let first = create(folder).expect("created");
        let link = create(folder).expect("created again");
        assert!(!first.is_symlink());
        assert_eq!(fs::read_link(&link).expect("a link"), folder.join("space/tmp"));
        remove(folder);
        assert!(!link.is_symlink());

        let link = create(folder).expect("created");
        fs::remove_file(&link).expect("removed");
        symlink("elsewhere", &link).expect("linked");
        remove(folder);
        fs::remove_file(&link).expect("it is still there");
        assert_eq!(fs::read_dir(folder).expect("listed").count(), 0);
    }
}
