//! Lists the files to publish, without following symlinks.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::sys::stat::SFlag;

use super::dir_entry::{file_kind, parse_name};
use super::scanner::FileScanner;
use super::{
    FileError, FileListing, LinkPolicy, RootDir, ScanLimits, ScanOptions, SkippedEntry, links,
    resolve_link,
};
use crate::tree::RelPath;

/// Lists `path` below `root`. A directory's contents become the tree; a single file appears in the
/// tree under its name.
///
/// Symlinks, pipes, sockets and devices are rejected with an error that names them.
pub fn scan_dir(
    root: RootDir,
    path: &RelPath,
    limits: ScanLimits,
) -> Result<FileListing, FileError> {
    scan_dir_with(root, path, limits, &ScanOptions::default())
}

/// Like [`scan_dir`], but with `options`. If they allow symlinks, `path` may be or contain one.
pub fn scan_dir_with(
    root: RootDir,
    path: &RelPath,
    limits: ScanLimits,
    options: &ScanOptions,
) -> Result<FileListing, FileError> {
    let resolved = match options.links {
        LinkPolicy::Reject => path.clone(),
        _ => resolve_link(&root, path, &options.root_aliases)?,
    };

    let mut scanner = FileScanner::new(root, limits, options)?;
    let stat = scanner.listing.root.stat(&resolved)?;
    if file_kind(&stat) == SFlag::S_IFDIR {
        scanner.listing.stripped_prefix = resolved.clone();
        scanner.add_directory(resolved)?;
    } else {
        scanner.listing.single_file_name =
            path.parent_and_name().map(|(_, name)| RelPath::parse(name)).transpose()?;
        scanner.links = None;
        scanner.add_file(resolved, &stat)?;
    }

    scanner.add_links(options)?;
    scanner.finish()
}

/// Lists a local path given by the user: a directory's contents or a single file.
///
/// If `path` is a symlink, it is followed. Symlinks in a directory become copies of their targets
/// if those are also inside it, or are the blobs of the Hugging Face snapshot that it is. Others are
/// rejected with an error that names them.
pub fn scan_user_path(path: &Path, limits: ScanLimits) -> Result<FileListing, FileError> {
    scan_user_path_excluding(path, limits, &[])
}

/// Like [`scan_user_path`], but leaves out the entries of a directory that match the gitignore
/// patterns in `exclude`.
pub fn scan_user_path_excluding(
    path: &Path,
    limits: ScanLimits,
    exclude: &[String],
) -> Result<FileListing, FileError> {
    let resolved = path.canonicalize().map_err(|source| FileError::Io {
        operation: "open",
        path: path.to_owned(),
        source,
    })?;
    let file_name = |path: &Path| {
        parse_name(&RelPath::default(), path.file_name().unwrap_or_default().as_bytes())
    };
    if !resolved.is_dir() {
        let root = RootDir::open(resolved.parent().unwrap_or(Path::new("/")))?;
        let mut listing = scan_dir(root, &RelPath::parse(&file_name(&resolved)?)?, limits)?;
        listing.single_file_name = Some(RelPath::parse(&file_name(path)?)?);
        return Ok(listing);
    }

    let options = ScanOptions { exclude: exclude.to_vec(), ..ScanOptions::default() };
    let mut scanner = FileScanner::new(RootDir::open(&resolved)?, limits, &options)?;
    scanner.links = Some(Vec::new());
    scanner.add_directory(RelPath::default())?;
    let links = scanner.links.take().unwrap_or_default();
    let mut listing = scanner.finish()?;

    links::resolve(&mut listing, &resolved, &links, &limits)?;
    match listing.skipped.pop() {
        Some(SkippedEntry { path, reason }) => scan_hub_snapshot(&resolved, limits, options)
            .ok_or(FileError::NotRegularFile { path, kind: reason }),
        None => Ok(listing),
    }
}

/// Lists `dir` if it is in `REPOSITORY/snapshots` of a Hugging Face cache, and all links that leave
/// it lead to `REPOSITORY/blobs`. The search for that layout stops at the root of a git work tree,
/// so a committed link never reaches files outside its repository.
fn scan_hub_snapshot(dir: &Path, limits: ScanLimits, options: ScanOptions) -> Option<FileListing> {
    let mut ancestors = dir.ancestors().take_while(|ancestor| !ancestor.join(".git").exists());
    let repository = ancestors.find(|ancestor| ancestor.ends_with("snapshots"))?.parent()?;
    let path = RelPath::parse(dir.strip_prefix(repository).ok()?.to_str()?).ok()?;

    let options = ScanOptions { links: LinkPolicy::Copy, ..options };
    let listing = scan_dir_with(RootDir::open(repository).ok()?, &path, limits, &options).ok()?;
    let is_hub = listing
        .link_targets_outside_tree
        .iter()
        .all(|source| source.as_str().starts_with("blobs/"));
    is_hub.then_some(listing)
}

/// Lists the given files and directories below `root`. Each keeps its path in the tree.
pub fn scan_paths(
    root: RootDir,
    paths: &[RelPath],
    limits: ScanLimits,
) -> Result<FileListing, FileError> {
    scan_paths_with(root, paths, limits, &ScanOptions::default())
}

/// Like [`scan_paths`], but with `options`.
pub fn scan_paths_with(
    root: RootDir,
    paths: &[RelPath],
    limits: ScanLimits,
    options: &ScanOptions,
) -> Result<FileListing, FileError> {
    scan_paths_below(root, &RelPath::default(), paths, limits, options)
}

/// Like [`scan_paths_with`], but the tree's paths are relative to `base`, which contains all `paths`.
/// Links may lead anywhere below `root`.
pub fn scan_paths_below(
    root: RootDir,
    base: &RelPath,
    paths: &[RelPath],
    limits: ScanLimits,
    options: &ScanOptions,
) -> Result<FileListing, FileError> {
    let mut scanner = FileScanner::new(root, limits, options)?;
    scanner.listing.stripped_prefix = base.clone();
    for path in paths {
        let stat = scanner.listing.root.stat(path)?;
        if file_kind(&stat) == SFlag::S_IFDIR {
            scanner.add_directory(path.clone())?;
            if !path.is_empty() {
                scanner.listing.dirs.push(path.clone());
            }
        } else {
            scanner.add_file(path.clone(), &stat)?;
        }
    }

    scanner.add_links(options)?;
    scanner.finish()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn path(text: &str) -> RelPath {
        RelPath::parse(text).expect(text)
    }

    fn scan(dir: &std::path::Path, at: &str) -> Result<FileListing, FileError> {
        scan_dir(RootDir::open(dir).expect("opens"), &path(at), ScanLimits::default())
    }

    #[test]
    fn a13_links_pipes_sockets_and_devices_are_refused_by_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let out = dir.path().join("out");
        fs_err::create_dir(&out).expect("creates");
        let odd = out.join("odd");
        let make: [(&str, &dyn Fn()); 5] = [
            ("a symbolic link", &|| symlink("/proc/1/root", &odd).expect("links")),
            ("a symbolic link", &|| symlink("self", &odd).expect("links")),
            ("a named pipe", &|| {
                nix::unistd::mkfifo(&odd, nix::sys::stat::Mode::S_IRWXU).expect("makes a pipe");
            }),
            ("a socket", &|| drop(std::os::unix::net::UnixListener::bind(&odd).expect("binds"))),
            ("a symbolic link", &|| symlink("/dev/zero", &odd).expect("links")),
        ];
        for (kind, make) in make {
            make();
            let error = scan(dir.path(), "out").expect_err(kind).to_string();
            assert!(error.contains("`out/odd`") && error.contains(kind), "{error}");
            assert!(scan(dir.path(), "out/odd").is_err(), "{kind} as the output itself");
            fs_err::remove_file(&odd).expect("removes");
        }
        symlink("/etc", dir.path().join("dir")).expect("links");
        assert!(scan(dir.path(), "dir").is_err());
        assert!(scan(dir.path(), "dir/passwd").is_err());
        let error = scan(dir.path(), "nothing").expect_err("missing").to_string();
        assert!(error.contains("`nothing` does not exist"), "{error}");
    }

    #[test]
    fn a13_path_replaced_by_symlink_after_scan_is_not_read() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(dir.path().join("out/d")).expect("creates");
        fs_err::write(dir.path().join("out/d/f"), "mine").expect("writes");
        let listing = scan(dir.path(), "out").expect("lists");
        let outside = tempfile::tempdir().expect("a directory");
        fs_err::write(outside.path().join("f"), "secret").expect("writes");
        fs_err::rename(dir.path().join("out/d"), dir.path().join("out/old")).expect("moves");
        symlink(outside.path(), dir.path().join("out/d")).expect("links");
        assert!(matches!(
            listing.root.open_file(&listing.files[0].path),
            Err(FileError::ThroughSymlink(..))
        ));
    }

    #[test]
    fn a13_directory_swapped_for_symlink_during_scan_is_not_followed() {
        use std::sync::atomic::{AtomicBool, Ordering};
        let dir = tempfile::tempdir().expect("a directory");
        let (inside, link) = (dir.path().join("out/d"), dir.path().join("link"));
        fs_err::create_dir_all(&inside).expect("creates");
        fs_err::write(inside.join("f"), "mine").expect("writes");
        let outside = tempfile::tempdir().expect("a directory");
        fs_err::write(outside.path().join("f"), "secret").expect("writes");
        symlink(outside.path(), &link).expect("links");
        let (mut read, mut refused) = (0, 0);
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let (flag, here) =
                        (nix::fcntl::RenameFlags::RENAME_EXCHANGE, nix::fcntl::AT_FDCWD);
                    nix::fcntl::renameat2(here, &inside, here, &link, flag).expect("exchanges");
                }
            });
            for _ in 0..100_000 {
                let file =
                    scan(dir.path(), "out/d").and_then(|all| all.root.open_file(&path("out/d/f")));
                match file.map(std::io::read_to_string) {
                    Ok(text) if text.as_ref().is_ok_and(|text| text == "mine") => read += 1,
                    Ok(other) => {
                        is_done.store(true, Ordering::Relaxed);
                        panic!("read from outside: {other:?}");
                    }
                    Err(_) => refused += 1,
                }
                if read > 500 && refused > 500 {
                    break;
                }
            }
            is_done.store(true, Ordering::Relaxed);
        });
        assert!(read > 0 && refused > 0, "{read} read, {refused} refused: there was no race");
    }

    #[test]
    fn listings_are_sorted_and_bounded() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["b/2", "a", "b/1", "b.x"] {
            fs_err::create_dir_all(dir.path().join("b")).expect("creates");
            fs_err::write(dir.path().join(name), name).expect("writes");
        }
        fs_err::create_dir(dir.path().join("empty")).expect("creates");
        let all = scan(dir.path(), "").expect("lists");
        let names: Vec<_> = all.files.iter().map(|f| f.path.as_str()).collect();
        assert_eq!(names, ["a", "b.x", "b/1", "b/2"]);
        assert_eq!(all.dirs, [path("b"), path("empty")]);
        let single_file_scan = scan(dir.path(), "b/1").expect("lists");
        assert_eq!(
            single_file_scan
                .path_in_tree(&single_file_scan.files[0].path)
                .expect("a name")
                .as_str(),
            "1"
        );
        let root = || RootDir::open(dir.path()).expect("opens");
        let few = ScanLimits { entries: 3, ..ScanLimits::default() };
        assert!(matches!(scan_dir(root(), &path(""), few), Err(FileError::TooLarge { .. })));
        let small = ScanLimits { bytes: 3, ..ScanLimits::default() };
        assert!(matches!(scan_dir(root(), &path(""), small), Err(FileError::TooLarge { .. })));
        let some = scan_paths(root(), &[path("b"), path("a"), path("a")], ScanLimits::default());
        assert_eq!(some.expect("lists").files.len(), 3);
    }

    #[test]
    fn a8_a_name_that_is_not_utf8_is_refused_by_name() {
        use std::os::unix::ffi::OsStrExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let name = std::ffi::OsStr::from_bytes(b"caf\xe9");
        fs_err::write(dir.path().join(name), "").expect("writes");
        let error = scan(dir.path(), "").expect_err("refused").to_string();
        assert!(error.contains("caf") && error.contains("UTF-8"), "{error}");
    }
}
