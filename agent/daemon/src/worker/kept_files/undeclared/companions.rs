//! Adds the hidden files, empty files and links that a command without outputs left among its results.
//!
//! Alone they are not worth keeping. But such a directory can become a pipeline's model, and must then
//! be what an output would have been: a server may read `.hydra/config.yaml`, or a link `last.ckpt`.

use std::collections::{HashMap, HashSet};

use runyard_blobs::RelPath;
use runyard_blobs::files::{RootDir, resolve_link};

use super::super::sources::{FileSource, FileVersion};
use super::{FileSearch, UPLOAD_ENTRIES_MAX};
use crate::worker::file_walk::walk;

/// Completes the directories of `source` that hold no code. Blocks.
pub(super) fn add(
    search: &FileSearch<'_>,
    start_paths: &HashMap<String, String>,
    source: &mut FileSource,
    files_max: usize,
) {
    let Ok(root) = RootDir::open(&search.work) else { return };
    let written: HashSet<&str> =
        source.files.iter().flat_map(|(path, _)| prefixes(path.as_str())).collect();
    let is_code = |path: &&str| !written.contains(path) && !path.contains("/.");
    let code = start_paths.keys().map(String::as_str).filter(is_code);
    let with_code: HashSet<&str> = code.flat_map(prefixes).collect();

    let mut companions = Vec::new();
    walk(&root, &RelPath::default(), UPLOAD_ENTRIES_MAX, |found| {
        let path = found.path.as_str();
        if written.contains(path) {
            return true;
        }
        let is_among_results =
            prefixes(path).any(|it| written.contains(it) && !with_code.contains(it));
        if !is_among_results
            || start_paths.contains_key(path)
            || path.ends_with("/.git")
            || search.is_no_result(found)
        {
            return false;
        }

        let is_link_to_result =
            || resolve_link(&root, &found.path, &[]).is_ok_and(|it| written.contains(it.as_str()));
        if let Ok(file) = found.entry.metadata()
            // `.runyardscratch` lists any other file with content.
            && (file.is_file() && (file.len() == 0 || path.contains("/.") || search.is_ignored(found))
                || file.is_symlink() && is_link_to_result())
        {
            companions.push((found.path.clone(), FileVersion::of(&file)));
        }
        companions.len() < files_max
    });
    source.files.extend(companions);
}

/// Returns the directories above `path`, the outermost first, and then `path` itself.
fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}
