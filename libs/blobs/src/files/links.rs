//! Resolves symlinks among the user's files. A symlink whose target is in the same listing becomes
//! a copy of the target. Other targets are never uploaded, because someone else may have committed
//! the link to leak them.

use std::collections::BTreeMap;
use std::path::Path;

use super::{FileError, FileListing, ScanLimits, SymlinkCopy};
use crate::tree::RelPath;

/// Adds copies of the targets of `links` to a listing of `dir`. Links that cannot be resolved
/// within the listing are reported in [`FileListing::skipped`]. The listing's files must be sorted.
pub(super) fn resolve(
    listing: &mut FileListing,
    dir: &Path,
    links: &[RelPath],
    limits: &ScanLimits,
) -> Result<(), FileError> {
    if links.is_empty() {
        return Ok(());
    }

    let root = dir.canonicalize().map_err(|source| FileError::Io {
        operation: "open",
        path: dir.to_owned(),
        source,
    })?;
    let mut targets: BTreeMap<&str, String> = BTreeMap::new();
    for link in links {
        match relative_target(&root, link) {
            Ok(target) => drop(targets.insert(link.as_str(), target)),
            Err(reason) => listing.skip(link, reason),
        }
    }

    let mut resolver = SymlinkResolver {
        listing,
        targets: &targets,
        limits,
        active_targets: Vec::new(),
        followed_links: 0,
    };
    for (link, target) in &targets {
        let copies_before = resolver.listing.symlink_copies.len();
        resolver.copy(link, target)?;
        if resolver.listing.symlink_copies.len() == copies_before {
            resolver.listing.skip(link, "a symlink to an excluded path");
        }
    }
    Ok(())
}

/// Returns the link's target relative to `root`, or the reason to skip the link.
fn relative_target(root: &Path, link: &RelPath) -> Result<String, &'static str> {
    let Ok(canonical) = root.join(link.as_str()).canonicalize() else {
        return Err("a broken symlink");
    };
    let Some(relative) = canonical.strip_prefix(root).ok().and_then(Path::to_str) else {
        return Err("a symlink that points outside the directory");
    };
    if relative.is_empty() || strip_folder(link.as_str(), relative).is_some() {
        return Err("a symlink to one of its parent directories");
    }
    Ok(relative.to_owned())
}

struct SymlinkResolver<'a> {
    listing: &'a mut FileListing,
    targets: &'a BTreeMap<&'a str, String>,
    limits: &'a ScanLimits,
    /// The directories currently being copied; used to detect symlink cycles.
    active_targets: Vec<&'a str>,
    /// Number of links followed. It counts against the entry limit, because a few directories of
    /// links can expand to any number of paths.
    followed_links: u64,
}

impl<'a> SymlinkResolver<'a> {
    /// Copies the file or directory at `target` to `copy_path`, resolving nested links recursively.
    fn copy(&mut self, copy_path: &str, target: &'a str) -> Result<(), FileError> {
        if self.active_targets.contains(&target) {
            return Ok(());
        }
        // The limit on path length also bounds the recursion depth.
        RelPath::parse(copy_path)?;
        self.followed_links += 1;

        let files = &self.listing.files;
        let first = files.partition_point(|file| file.path.as_str() < target);
        // Not every prefix match is below `target`: `a-b` sorts between `a` and `a/b`.
        let candidates =
            files[first..].iter().take_while(|file| file.path.as_str().starts_with(target));
        let mut copies = Vec::new();
        for file in candidates {
            if let Some(rest) = strip_folder(file.path.as_str(), target) {
                let path = RelPath::parse(&format!("{copy_path}{rest}"))?;
                copies.push(SymlinkCopy { path, target: file.path.clone() });
            }
        }
        self.listing.symlink_copies.extend(copies);
        self.listing.check_entry_limit(self.limits, self.followed_links)?;

        self.active_targets.push(target);
        let targets = self.targets;
        let links = targets.range(target..).take_while(|(link, _)| link.starts_with(target));
        for (link, next_target) in links {
            if let Some(rest) = strip_folder(link, target) {
                self.copy(&format!("{copy_path}{rest}"), next_target)?;
            }
        }
        self.active_targets.pop();
        Ok(())
    }
}

/// Returns the rest of `path` after `folder`: empty for the directory itself, `/…` for a
/// descendant, otherwise `None`.
fn strip_folder<'p>(path: &'p str, folder: &str) -> Option<&'p str> {
    path.strip_prefix(folder).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::{scan_code, scan_user_path};
    use super::*;

    fn written(files: &[(&str, &str)], links: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        let place = |name: &str| {
            let path = dir.path().join(name);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("creates");
            path
        };
        files.iter().for_each(|(name, text)| fs_err::write(place(name), text).expect("writes"));
        links.iter().for_each(|(name, to)| symlink(to, place(name)).expect("links"));
        dir
    }

    fn copies(listing: &FileListing) -> Vec<(&str, &str)> {
        listing
            .symlink_copies
            .iter()
            .map(|copy| (copy.path.as_str(), copy.target.as_str()))
            .collect()
    }

    fn skipped(listing: &FileListing) -> Vec<(&str, &str)> {
        listing.skipped.iter().map(|skipped| (skipped.path.as_str(), skipped.reason)).collect()
    }

    #[test]
    fn internal_symlinks_become_copies_and_others_are_reported() {
        let dir = written(
            &[
                (".gitignore", ".env\n"),
                (".env", "secret"),
                ("lib/a.py", "a"),
                ("lib/sub/b.py", "b"),
                ("lib-2/c.py", "c"),
            ],
            &[
                ("run.py", "lib/a.py"),
                ("app/lib", "../lib"),
                ("lib/sub/up.py", "../a.py"),
                ("env", ".env"),
                ("etc", "/etc"),
                ("gone", "nowhere"),
                ("lib/self", "."),
            ],
        );
        let listing = scan_code(dir.path(), ScanLimits::default()).expect("lists");
        assert_eq!(
            copies(&listing),
            [
                ("app/lib/a.py", "lib/a.py"),
                ("app/lib/sub/b.py", "lib/sub/b.py"),
                ("app/lib/sub/up.py", "lib/a.py"),
                ("lib/sub/up.py", "lib/a.py"),
                ("run.py", "lib/a.py"),
            ]
        );
        assert_eq!(
            skipped(&listing),
            [
                ("env", "a symlink to an excluded path"),
                ("etc", "a symlink that points outside the directory"),
                ("gone", "a broken symlink"),
                ("lib/self", "a symlink to one of its parent directories"),
            ]
        );
    }

    #[test]
    fn scan_terminates_on_symlink_cycles() {
        let dir = written(&[("a/f", ""), ("b/g", "")], &[("a/b", "../b"), ("b/a", "../a")]);
        let listing = scan_code(dir.path(), ScanLimits::default()).expect("lists");
        let copies = copies(&listing);
        assert!(copies.contains(&("a/b/g", "b/g")) && copies.contains(&("b/a/f", "a/f")));
        assert!(copies.len() < 10, "{copies:?}");
    }

    #[test]
    fn exponential_symlink_expansion_hits_entry_limit() {
        // Each directory has two links to the next, which makes a billion paths to the last.
        let links: Vec<(String, String)> = (0..30)
            .flat_map(|n| ["a", "b"].map(|name| (format!("d{n}/{name}"), format!("../d{}", n + 1))))
            .collect();
        let links: Vec<(&str, &str)> =
            links.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
        let dir = written(&[("d30/f", "")], &links);
        let limits = ScanLimits { entries: 10_000, ..ScanLimits::default() };
        let error = scan_code(dir.path(), limits).expect_err("too many").to_string();
        assert!(error.contains("10000"), "{error}");
    }

    #[test]
    fn explicit_symlink_is_followed_but_nested_escaping_symlink_is_rejected() {
        let elsewhere = written(&[("v3/x.csv", "1"), ("v3/sub/y", "2")], &[("v3/z.csv", "x.csv")]);
        let real = elsewhere.path().join("v3");
        let to = |name: &str| real.join(name).display().to_string();
        let dir = written(&[], &[("data", &to("")), ("train.csv", &to("x.csv"))]);
        let scan = |name: &str| scan_user_path(&dir.path().join(name), ScanLimits::default());
        let folder = scan("data").expect("lists");
        let names: Vec<&str> = folder.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!((names, copies(&folder)), (vec!["sub/y", "x.csv"], vec![("z.csv", "x.csv")]));
        // The stage sees the file under the name that the user gave, not that of the link's target.
        let file = scan("train.csv").expect("lists");
        let [found] = file.files.as_slice() else { panic!("{file:?}") };
        assert_eq!(file.path_in_tree(&found.path).expect("a name").as_str(), "train.csv");
        symlink("/etc/passwd", real.join("sub/out")).expect("links");
        let error = scan("data").expect_err("leads out").to_string();
        assert!(error.contains("`sub/out`") && error.contains("outside"), "{error}");
    }
}
