//! Walks the directories that a stage controls, without following symlinks.

use std::collections::VecDeque;
use std::fs::DirEntry;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;

/// The most entries that a walk of a stage's files visits.
pub(super) const ENTRIES_MAX: usize = 1_000_000;

/// An entry that a walk has found.
#[derive(Debug)]
pub(super) struct WalkEntry {
    /// The path from the walk's root.
    pub(super) path: RelPath,
    pub(super) is_dir: bool,
    pub(super) entry: DirEntry,
}

/// What a walk did not visit.
#[derive(Debug, Default)]
pub(super) struct WalkGaps {
    /// Unreadable directories, and entries whose names a stored tree cannot have.
    pub(super) skipped: Vec<String>,
    /// Whether the walk ended at its limit.
    pub(super) is_truncated: bool,
}

/// Calls `visit` for at most `entries_max` entries below `start`, the shallowest first. A directory
/// is entered if `visit` returns `true`.
pub(super) fn walk(
    root: &RootDir,
    start: &RelPath,
    entries_max: usize,
    mut visit: impl FnMut(&WalkEntry) -> bool,
) -> WalkGaps {
    let mut gaps = WalkGaps::default();
    let mut entries_left = entries_max;
    let mut queue = VecDeque::from([start.clone()]);

    while let Some(dir_path) = queue.pop_front() {
        // The paths of the listing's entries are valid while `dir` is open.
        let dir = root.open_subdir(&dir_path).ok();
        let listing = dir.as_ref().and_then(|dir| std::fs::read_dir(dir.proc_fd_path()).ok());
        let Some(listing) = listing else {
            gaps.skipped.push(dir_path.to_string());
            continue;
        };

        for entry in listing.map_while(Result::ok) {
            if entries_left == 0 {
                gaps.is_truncated = true;
                return gaps;
            }
            entries_left -= 1;

            let name = entry.file_name();
            let Some(path) = name.to_str().and_then(|name| dir_path.join(name).ok()) else {
                let lossy_path = std::path::Path::new(dir_path.as_str()).join(name);
                gaps.skipped.push(lossy_path.to_string_lossy().into_owned());
                continue;
            };
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let found = WalkEntry { path, is_dir, entry };
            if visit(&found) && is_dir {
                queue.push_back(found.path);
            }
        }
    }
    gaps
}

/// Returns `path` relative to `base`, or `None` unless it is below `base`.
pub(super) fn path_below<'a>(base: &RelPath, path: &'a RelPath) -> Option<&'a str> {
    let rest = path.as_str().strip_prefix(base.as_str())?;
    if base.is_empty() {
        Some(rest).filter(|rest| !rest.is_empty())
    } else {
        rest.strip_prefix('/')
    }
}
