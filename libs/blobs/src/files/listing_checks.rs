//! Checks of a listing before and after its upload.
//!
//! A listing's `symlink_copies` are the copies that replace symlinks in the stored tree.

use super::{FileError, FileListing};
use crate::tree::{RelPath, TreeError, TreeLimits, TreeSize};

impl FileListing {
    /// Iterates over the tree's files and copies, with their paths in the tree and their sizes.
    pub fn file_sizes(&self) -> impl Iterator<Item = (&str, u64)> {
        let files = self.files.iter().map(|file| (&file.path, file));
        let files = files.filter(|(path, _)| !self.link_targets_outside_tree.contains(*path));
        let copies = self.symlink_copies.iter().filter_map(|copy| {
            let target = self.files.binary_search_by(|file| file.path.cmp(&copy.target)).ok()?;
            Some((&copy.path, &self.files[target]))
        });
        files.chain(copies).map(|(path, file)| (self.text_in_tree(path), file.stat.size))
    }

    /// Fails if the tree would exceed `limits`, which its readers would find only after the upload.
    pub(crate) fn check_tree_limits(&self, limits: &TreeLimits) -> Result<(), TreeError> {
        let mut size = TreeSize::of_files(self.file_sizes());
        self.dirs.iter().for_each(|dir| size.add_dir(self.text_in_tree(dir)));
        for link in &self.links {
            size.add_link(self.text_in_tree(&link.path), self.text_in_tree(&link.target));
        }
        size.check(limits)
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
        file.set_len(10 << 20).expect("extends");
        let listing = scan_user_path_excluding(dir.path(), ScanLimits::default(), &[".git".into()]);
        let listing = listing.expect("lists");
        assert_eq!((listing.excluded.count, listing.excluded.examples[0].as_str()), (1, ".git"));
        let fits = |entries, path_bytes| {
            let limits = TreeLimits { entries, path_bytes, ..TreeLimits::default() };
            listing.check_tree_limits(&limits).is_ok()
        };
        assert!(fits(1, 6) && !fits(0, 6) && !fits(1, 5));
    }
}
