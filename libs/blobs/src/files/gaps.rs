//! Describes what a listing of the user's files lacks although the user would expect it.

use std::io::Read as _;
use std::ops::RangeInclusive;

use super::FileListing;
use crate::tree::RelPath;

const LFS_FIRST_LINE: &[u8] = b"version https://git-lfs.github.com/spec/v1";
/// The sizes of LFS pointers without extensions. Only such files are opened.
const LFS_POINTER_BYTES: RangeInclusive<u64> = 126..=150;
/// The number of paths that one warning names.
const PATHS_SHOWN: usize = 3;

/// Where the files of a listing come from, which decides the remedies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileOrigin {
    /// A directory on the user's host.
    WorkTree,
    /// The coordinator's checkout of a commit.
    Commit,
}

impl FileListing {
    /// Returns warnings about missing submodules, git's refusals and folders that are
    /// included only in part. `subject` names the listing, such as "the code snapshot".
    pub fn missing_content_warnings(&self, subject: &str, origin: FileOrigin) -> Vec<String> {
        let submodule_remedy = match origin {
            FileOrigin::WorkTree => "run `git submodule update --init --recursive`",
            FileOrigin::Commit => "give them a URL in .gitmodules, without `update = none`",
        };

        let git_warning = |error| {
            format!(
                "{subject} lacks any tracked files that an ignore rule matches, because git failed: {error}"
            )
        };
        let mut warnings: Vec<String> = self.git_errors.iter().map(git_warning).collect();
        warnings.dedup();
        warnings.extend(self.git_ignored.warnings(subject));

        if !self.missing_submodules.is_empty() {
            warnings.push(format!(
                "{subject} lacks submodules that are not checked out: {}; {submodule_remedy}, or list \
                 them in .runyardignore",
                abbreviated_list(&self.missing_submodules)
            ));
        }
        warnings
    }

    /// Looks for Git LFS pointers. Returns a warning about those whose paths in the tree
    /// `needs_content` does not accept.
    ///
    /// # Errors
    /// Returns the cause and the remedy if it accepts any.
    pub fn check_lfs_pointers(
        &self,
        subject: &str,
        origin: FileOrigin,
        needs_content: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, String> {
        let remedy = match origin {
            FileOrigin::WorkTree => "run `git lfs pull`",
            FileOrigin::Commit => {
                "give them `filter=lfs` in .gitattributes, and do not exclude them in .lfsconfig"
            }
        };
        let describe = |pointers: &[RelPath]| {
            let paths = abbreviated_list(pointers);
            format!("{subject} has Git LFS pointers in place of the content of {paths}; {remedy}")
        };

        let (needed, others): (Vec<_>, Vec<_>) =
            self.lfs_pointers().into_iter().partition(|path| needs_content(path.as_str()));
        if !needed.is_empty() {
            return Err(format!("{}, or give the stage `allow: lfs-pointers`", describe(&needed)));
        }
        Ok((!others.is_empty()).then(|| describe(&others)))
    }

    fn lfs_pointers(&self) -> Vec<RelPath> {
        let is_pointer = |path: &&RelPath| {
            let mut start = [0; LFS_FIRST_LINE.len()];
            let is_read =
                self.root.open_file(path).is_ok_and(|mut file| file.read_exact(&mut start).is_ok());
            is_read && start == LFS_FIRST_LINE
        };
        let candidates =
            self.files.iter().filter(|file| LFS_POINTER_BYTES.contains(&file.stat.size));
        let pointers = candidates.map(|file| &file.path).filter(is_pointer);
        pointers.filter_map(|path| self.path_in_tree(path).ok()).collect()
    }
}

fn abbreviated_list(paths: &[RelPath]) -> String {
    let shown: Vec<String> =
        paths.iter().take(PATHS_SHOWN).map(|path| format!("`{path}`")).collect();
    match paths.len() - shown.len() {
        0 => shown.join(", "),
        omitted => format!("{} and {omitted} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ScanLimits, scan_checkout};
    use super::*;

    #[test]
    fn lfs_pointers_and_empty_submodules_of_a_checkout_are_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let oid = "0".repeat(64);
        let pointer = [LFS_FIRST_LINE, format!("\noid sha256:{oid}\nsize 1\n").as_bytes()].concat();
        fs_err::write(dir.path().join("model.bin"), &pointer).expect("writes");
        fs_err::write(dir.path().join("plain"), "x".repeat(pointer.len())).expect("writes");
        fs_err::create_dir(dir.path().join("vendor")).expect("creates");
        let listing = scan_checkout(dir.path(), ScanLimits::default()).expect("lists");
        let warnings = listing.missing_content_warnings("the code", FileOrigin::Commit);
        let [submodule] = warnings.as_slice() else { panic!("{warnings:?}") };
        let check = |needed: &str| {
            listing.check_lfs_pointers("the code", FileOrigin::Commit, |path| path == needed)
        };
        assert!(check("model.bin").is_err_and(|it| it.ends_with("`allow: lfs-pointers`")));
        let lfs = check("plain").expect("that is no pointer").expect("a warning");
        assert!(submodule.contains("not checked out: `vendor`;"), "{submodule}");
        assert!(lfs.contains("content of `model.bin`;"), "{lfs}");
    }
}
