//! Describes what a listing of the user's files lacks although the user would expect it.

use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::Path;

use runyard_text::looks_like_credentials;

use super::FileListing;
use super::ignore_rules::is_service_account_key;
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

impl FileOrigin {
    fn submodule_remedy(self) -> &'static str {
        match self {
            Self::WorkTree => "run `git submodule update --init --recursive`",
            Self::Commit => "give them a URL in .gitmodules, without `update = none`",
        }
    }
}

impl FileListing {
    /// Checks the listing of a `file:` input, of which the stages take the paths that `is_taken` accepts.
    ///
    /// # Errors
    /// Returns the cause and the remedy if a Git LFS pointer or an empty submodule stands for content.
    pub fn check_input(
        &self,
        subject: &str,
        origin: FileOrigin,
        is_taken: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        self.check_lfs_pointers(subject, origin, &is_taken)?;
        for name in self.dirs.iter().map(RelPath::as_str).chain([""]) {
            let dir = self.root.path().join(name);
            let is_empty = std::fs::read_dir(&dir).is_ok_and(|mut it| it.next().is_none());
            // A commit has no other empty directories.
            if is_empty && is_taken(name) && (origin == FileOrigin::Commit || is_submodule(&dir)) {
                let (name, remedy) =
                    (if name.is_empty() { "." } else { name }, origin.submodule_remedy());
                return Err(format!(
                    "{subject} lacks submodules that are not checked out: `{name}`; {remedy}"
                ));
            }
        }
        Ok(())
    }

    /// Returns warnings about missing submodules, credentials, git's refusals and folders that are
    /// included only in part. `subject` names the listing, such as "the code snapshot".
    pub fn missing_content_warnings(&self, subject: &str, origin: FileOrigin) -> Vec<String> {
        let submodule_remedy = origin.submodule_remedy();
        let git_warning = |error| {
            format!(
                "{subject} lacks any tracked files that are ignored or look like credentials, because git failed: {error}"
            )
        };
        let mut warnings: Vec<String> = self.git_errors.iter().map(git_warning).collect();
        warnings.dedup();
        warnings.extend(self.git_ignored.warnings(subject));
        warnings.extend(self.withheld_credentials_warning());

        if !self.missing_submodules.is_empty() {
            warnings.push(format!(
                "{subject} lacks submodules that are not checked out: {}; {submodule_remedy}, or list \
                 them in .runyardignore",
                abbreviated_list(&self.missing_submodules)
            ));
        }
        warnings
    }

    /// Names the credentials that a code snapshot leaves out, with the remedies.
    pub fn withheld_credentials_warning(&self) -> Option<String> {
        let first =
            runyard_text::shell_quote_if_needed(self.withheld_credentials.first()?.as_str());
        Some(format!(
            "the code snapshot leaves out what looks like credentials: {}; pass values as secrets \
             (`runyard secrets set NAME`), upload a file for all of the project's viewers with \
             `--include {first}`, or list it in .runyardignore if no stage needs it",
            first_paths(&self.withheld_credentials, 30)
        ))
    }

    /// Names the listed files that look like credentials, except those that `is_public` accepts.
    pub fn listed_credentials(&self, is_public: impl Fn(&RelPath) -> bool) -> Option<String> {
        let paths = self.files.iter().map(|file| &file.path);
        let is_key = |path: &str| is_service_account_key(&self.root.path().join(path));
        let paths = paths.filter(|it| looks_like_credentials(it.as_str()) || is_key(it.as_str()));
        let paths = paths.filter_map(|path| self.path_in_tree(path).ok());
        let paths = Vec::from_iter(paths.filter(|path| !is_public(path)));
        (!paths.is_empty())
            .then(|| format!("what looks like credentials: {}", abbreviated_list(&paths)))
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

/// Returns whether a `.gitmodules` above `dir` names it.
fn is_submodule(dir: &Path) -> bool {
    dir.ancestors().skip(1).any(|top| {
        let text = fs_err::read_to_string(top.join(".gitmodules")).unwrap_or_default();
        let mut settings = text.lines().filter_map(|line| line.split_once('='));
        settings.any(|(key, value)| key.trim() == "path" && top.join(value.trim()) == dir)
    })
}

fn abbreviated_list(paths: &[RelPath]) -> String {
    first_paths(paths, PATHS_SHOWN)
}

fn first_paths(paths: &[RelPath], count: usize) -> String {
    let shown: Vec<String> = paths.iter().take(count).map(|path| format!("`{path}`")).collect();
    match paths.len() - shown.len() {
        0 => shown.join(", "),
        omitted => format!("{} and {omitted} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ScanLimits, scan_checkout, scan_user_path};
    use super::*;

    #[test]
    fn input_with_an_empty_submodule_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(dir.path().join("data/images")).expect("creates");
        let check = |path: &str, origin, is_taken: bool| {
            let listing = scan_user_path(&dir.path().join(path), ScanLimits::default());
            listing.expect("lists").check_input("the input", origin, |_| is_taken)
        };
        assert_eq!(check("data", FileOrigin::WorkTree, true), Ok(()));
        assert!(check("data", FileOrigin::Commit, true).is_err_and(|it| it.contains("`images`")));

        let modules = "[submodule \"images\"]\n\tpath = data/images\n";
        fs_err::write(dir.path().join(".gitmodules"), modules).expect("writes");
        for path in ["data", "data/images"] {
            assert!(check(path, FileOrigin::WorkTree, true).is_err(), "{path}");
            assert_eq!(check(path, FileOrigin::WorkTree, false), Ok(()));
        }
    }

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
