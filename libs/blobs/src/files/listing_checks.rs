//! Checks of a listing before and after its upload.
//!
//! A listing's `symlink_copies` are the copies that replace symlinks in the stored tree.

use std::collections::HashMap;

use super::{FileError, FileListing};
use crate::chunk::{CHUNK_MIN_AVG_MAX_BYTES, UNSPLIT_FILE_BYTES_MAX};
use crate::tree::{DIR_BYTES_MAX, RelPath, TreeError, TreeLimits};

/// Size of a file's entry in a directory node, without its name.
const FILE_ENTRY_BYTES: u64 = 44;

impl FileListing {
    /// Fails if the tree is certain to exceed `limits`, which its readers would find only after the
    /// whole upload.
    pub(crate) fn check_tree_limits(&self, limits: &TreeLimits) -> Result<(), TreeError> {
        let too_large = |unit, limit| Err(TreeError::TooLarge { unit, limit });
        let files = || {
            self.files.iter().filter(|file| !self.link_targets_outside_tree.contains(&file.path))
        };
        let paths = || {
            files().map(|file| &file.path).chain(self.symlink_copies.iter().map(|copy| &copy.path))
        };

        let tree_path_len = |path: &RelPath| match self.stripped_prefix.as_str().len() {
            0 => path.as_str().len() as u64,
            prefix => path.as_str().len().saturating_sub(prefix + 1) as u64,
        };
        let path_bytes: u64 = paths().chain(&self.dirs).map(tree_path_len).sum();
        if path_bytes > limits.path_bytes {
            return too_large("bytes of total path length", limits.path_bytes);
        }

        let sizes = files().map(|file| file.stat.size);
        let large_sizes = sizes.filter(|size| *size > UNSPLIT_FILE_BYTES_MAX as u64);
        let [.., max_chunk_bytes] = CHUNK_MIN_AVG_MAX_BYTES;
        let chunks: u64 = large_sizes.map(|size| size.div_ceil(max_chunk_bytes as u64)).sum();
        let entries = (paths().count() + self.dirs.len()) as u64;
        if entries + chunks > limits.entries {
            return too_large("files, directories and chunks", limits.entries);
        }

        if path_bytes + entries * FILE_ENTRY_BYTES > DIR_BYTES_MAX {
            let mut node_bytes: HashMap<&str, u64> = HashMap::new();
            for path in paths().map(RelPath::as_str) {
                let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
                *node_bytes.entry(dir).or_default() += FILE_ENTRY_BYTES + name.len() as u64;
            }
            if node_bytes.values().any(|bytes| *bytes > DIR_BYTES_MAX) {
                return too_large("bytes per directory node", DIR_BYTES_MAX);
            }
        }
        Ok(())
    }

    /// Fails with [`FileError::Changed`] unless `later`, a new scan of the same path, lists the same
    /// files with the same metadata.
    pub fn check_unchanged(&self, later: &Self) -> Result<(), FileError> {
        let changed =
            |path: &RelPath, change| Err(FileError::Changed { path: path.to_string(), change });
        match first_difference(&self.files, &later.files) {
            (Some(old), Some(new)) if old.path == new.path => changed(&old.path, "modified"),
            (Some(old), Some(new)) if old.path < new.path => changed(&old.path, "removed"),
            (Some(old), None) => changed(&old.path, "removed"),
            (_, Some(new)) => changed(&new.path, "added"),
            (None, None) => match first_difference(&self.symlink_copies, &later.symlink_copies) {
                (Some(copy), _) | (_, Some(copy)) => changed(&copy.path, "modified"),
                (None, None) => Ok(()),
            },
        }
    }
}

fn first_difference<'a, T: PartialEq>(a: &'a [T], b: &'a [T]) -> (Option<&'a T>, Option<&'a T>) {
    let common_len = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    (a.get(common_len), b.get(common_len))
}

#[cfg(test)]
mod tests {
    use super::super::{ScanLimits, scan_user_path, scan_user_path_excluding};
    use super::*;

    #[test]
    fn second_scan_names_the_modified_added_or_removed_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| fs_err::write(dir.path().join(name), text);
        let scan = || scan_user_path(dir.path(), ScanLimits::default()).expect("lists");
        ["a", "c"].into_iter().try_for_each(|name| write(name, "1")).expect("writes");
        let changes: [(&str, &dyn Fn() -> std::io::Result<()>); 4] = [
            ("`c` was modified", &|| write("c", "22")),
            ("`b` was added", &|| write("b", "1")),
            ("`a` was removed", &|| fs_err::remove_file(dir.path().join("a"))),
            ("`c` was removed", &|| fs_err::remove_file(dir.path().join("c"))),
        ];
        for (expected, change) in changes {
            let before = scan();
            before.check_unchanged(&scan()).expect("nothing changed");
            change().expect("changes");
            let error = before.check_unchanged(&scan()).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn patterns_that_match_are_recorded_even_if_they_are_overridden() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir(dir.path().join("secrets")).expect("creates");
        fs_err::write(dir.path().join("a.log"), "").expect("writes");

        let patterns = ["*.log", "!a.*", "secerts/", "!b.*", "a.log/"].map(str::to_owned);
        let listing = scan_user_path_excluding(dir.path(), ScanLimits::default(), &patterns);
        let matched = listing.expect("lists").excluded.matched_patterns;
        assert_eq!(Vec::from_iter(matched), ["!a.*", "*.log"]);
    }

    #[test]
    fn oversized_tree_is_refused_from_its_listing_and_exclusions_are_counted() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(dir.path().join(".git/objects")).expect("creates");
        let file = fs_err::File::create(dir.path().join("sparse")).expect("creates");
        file.set_len(10 * CHUNK_MIN_AVG_MAX_BYTES[2] as u64).expect("extends");
        let listing = scan_user_path_excluding(dir.path(), ScanLimits::default(), &[".git".into()]);
        let listing = listing.expect("lists");
        assert_eq!((listing.excluded.count, listing.excluded.examples[0].as_str()), (1, ".git"));
        let fits = |entries, path_bytes| {
            let limits = TreeLimits { entries, path_bytes, ..TreeLimits::default() };
            listing.check_tree_limits(&limits).is_ok()
        };
        assert!(fits(11, 6) && !fits(10, 6) && !fits(11, 5));
    }
}
