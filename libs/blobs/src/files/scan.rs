//! Lists the files to publish, without following symlinks.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use ignore::gitignore::Gitignore;
use nix::sys::stat::{FileStat as RawStat, SFlag};

use super::root_dir::errno_error;
use super::{FileError, FileStat, LinkPolicy, RootDir, ScanOptions, links, resolve_link};
use crate::tree::{RelPath, TreeLimits, TreeLink, check_name};

/// Limits on the size of a listing.
#[derive(Debug, Clone, Copy)]
pub struct ScanLimits {
    /// Maximum number of files and directories.
    pub entries: u64,
    /// Maximum total size of all files in bytes.
    pub bytes: u64,
    /// Maximum directory nesting depth.
    pub depth: usize,
}

impl Default for ScanLimits {
    fn default() -> Self {
        let TreeLimits { entries, bytes, depth, .. } = TreeLimits::default();
        Self { entries, bytes, depth }
    }
}

/// A file found by a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScannedFile {
    /// Path relative to the listing's root.
    pub path: RelPath,
    pub executable: bool,
    pub stat: FileStat,
}

/// An entry omitted from a listing, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedEntry {
    pub path: String,
    pub reason: &'static str,
}

/// The entries that `exclude` patterns left out of a listing. A directory counts once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExcludedEntries {
    pub count: u64,
    /// The first few that were found.
    pub examples: Vec<RelPath>,
    /// The patterns that matched an entry, even if a later pattern overrode them.
    pub matched_patterns: BTreeSet<String>,
}

impl ExcludedEntries {
    const EXAMPLES_MAX: usize = 8;

    fn add(&mut self, path: RelPath) {
        self.count += 1;
        if self.examples.len() < Self::EXAMPLES_MAX {
            self.examples.push(path);
        }
    }
}

/// A symlink that is stored in the tree as a copy of its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SymlinkCopy {
    /// The copy's path, relative to the listing's root.
    pub path: RelPath,
    /// The target, which is one of the listing's files.
    pub target: RelPath,
}

/// A sorted list of the files and directories below a root.
#[derive(Debug, Clone)]
pub struct FileListing {
    pub root: Arc<RootDir>,
    pub dirs: Vec<RelPath>,
    pub files: Vec<ScannedFile>,
    /// Copies that replace symlinks, where symlinks are allowed.
    pub symlink_copies: Vec<SymlinkCopy>,
    /// Entries omitted because they are not regular files. Only code snapshots omit entries.
    pub skipped: Vec<SkippedEntry>,
    pub excluded: ExcludedEntries,
    /// Symlinks that are kept. Their paths and targets are relative to the listing's root.
    pub links: Vec<TreeLink>,
    /// Submodules that a code snapshot lacks because they are not checked out.
    pub missing_submodules: Vec<RelPath>,
    /// Why git could not list the tracked files of a code snapshot, for each such repository.
    pub git_errors: Vec<String>,
    /// The files that are read only for their copies, and are not in the tree themselves.
    pub(crate) link_targets_outside_tree: BTreeSet<RelPath>,
    /// The prefix removed from each path in the tree.
    pub(crate) stripped_prefix: RelPath,
    /// Overrides the name of a single file in the tree.
    pub(crate) single_file_name: Option<RelPath>,
}

impl FileListing {
    pub(super) fn new(root: RootDir) -> Self {
        let root = Arc::new(root);
        Self {
            root,
            dirs: Vec::new(),
            files: Vec::new(),
            symlink_copies: Vec::new(),
            skipped: Vec::new(),
            excluded: ExcludedEntries::default(),
            links: Vec::new(),
            missing_submodules: Vec::new(),
            git_errors: Vec::new(),
            link_targets_outside_tree: BTreeSet::new(),
            stripped_prefix: RelPath::default(),
            single_file_name: None,
        }
    }

    /// Returns the total size of all files in bytes, as of the scan.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.stat.size).sum()
    }

    /// Converts a path in the listing to its path in the tree.
    pub(crate) fn path_in_tree(&self, path: &RelPath) -> Result<RelPath, FileError> {
        Ok(RelPath::parse(self.text_in_tree(path))?)
    }

    pub(super) fn text_in_tree<'a>(&'a self, path: &'a RelPath) -> &'a str {
        if let Some(name) = &self.single_file_name {
            return name.as_str();
        }
        let rest =
            path.as_str().strip_prefix(self.stripped_prefix.as_str()).unwrap_or(path.as_str());
        rest.trim_start_matches('/')
    }

    /// Returns the paths that the files, copies and links have in the tree, sorted.
    pub fn tree_paths(&self) -> Vec<RelPath> {
        let files = self.files.iter().map(|file| &file.path);
        let files = files.filter(|path| !self.link_targets_outside_tree.contains(path));
        let copies = self.symlink_copies.iter().map(|copy| &copy.path);
        let listed_paths = files.chain(copies).chain(self.links.iter().map(|link| &link.path));
        let mut paths: Vec<RelPath> =
            listed_paths.filter_map(|path| self.path_in_tree(path).ok()).collect();
        paths.sort();
        paths
    }

    pub(super) fn skip(&mut self, path: &(impl ToString + ?Sized), reason: &'static str) {
        self.skipped.push(SkippedEntry { path: path.to_string(), reason });
    }

    /// Checks the number of entries, plus the `extra_entries` that were only visited, against the
    /// limit.
    pub(super) fn check_entry_limit(
        &self,
        limits: &ScanLimits,
        extra_entries: u64,
    ) -> Result<(), FileError> {
        let too_large = |unit, limit| {
            Err(FileError::TooLarge { path: self.root.path().to_owned(), unit, limit })
        };
        let entries =
            self.files.len() + self.symlink_copies.len() + self.links.len() + self.dirs.len();
        if entries as u64 + extra_entries > limits.entries {
            return too_large("files and directories", limits.entries);
        }
        Ok(())
    }
}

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

    options.add_links(&mut scanner)?;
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

    options.add_links(&mut scanner)?;
    scanner.finish()
}

pub(super) struct FileScanner {
    pub(super) listing: FileListing,
    limits: ScanLimits,
    bytes: u64,
    owner_uid: u32,
    /// The symlinks found so far, or `None` if symlinks are rejected.
    pub(super) links: Option<Vec<RelPath>>,
    exclude: Gitignore,
    /// The patterns of `exclude` that have matched no entry yet, each with its own matcher.
    unmatched_patterns: Vec<(String, Gitignore)>,
}

impl FileScanner {
    fn new(root: RootDir, limits: ScanLimits, options: &ScanOptions) -> Result<Self, FileError> {
        let owner_uid = root.stat(&RelPath::default())?.st_uid;
        let links = (options.links != LinkPolicy::Reject).then(Vec::new);
        let exclude = options.exclude_matcher()?;
        let compile = |pattern: &String| -> Result<_, FileError> {
            let alone = ScanOptions { exclude: vec![pattern.clone()], ..ScanOptions::default() };
            Ok((pattern.clone(), alone.exclude_matcher()?))
        };
        let unmatched_patterns = options.exclude.iter().map(compile).collect::<Result<_, _>>()?;

        let listing = FileListing::new(root);
        Ok(Self { listing, limits, bytes: 0, owner_uid, links, exclude, unmatched_patterns })
    }

    /// Lists a directory and its descendants, using an explicit stack instead of recursion.
    fn add_directory(&mut self, start: RelPath) -> Result<(), FileError> {
        let mut pending_dirs = vec![(start, 0)];
        while let Some((path, depth)) = pending_dirs.pop() {
            if depth > self.limits.depth {
                let full_path = self.listing.root.path().to_owned();
                let limit = self.limits.depth as u64;
                return Err(FileError::TooLarge {
                    path: full_path,
                    unit: "nested directories",
                    limit,
                });
            }

            let fd = self.listing.root.open_dir(&path)?;
            let full_path = self.listing.root.path().join(path.as_str());
            let mut dir = nix::dir::Dir::from_fd(fd)
                .map_err(|errno| errno_error("list", &full_path, errno))?;
            let mut names = Vec::new();
            for entry in dir.iter() {
                let entry = entry.map_err(|errno| errno_error("list", &full_path, errno))?;
                let name = entry.file_name();
                if name == c"." || name == c".." {
                    continue;
                }
                names.push(parse_name(&path, name.to_bytes())?);
                if names.len() as u64 > self.limits.entries {
                    self.listing.check_entry_limit(&self.limits, names.len() as u64)?;
                }
            }

            for name in names {
                let path = path.join(&name)?;
                let flag = nix::fcntl::AtFlags::AT_SYMLINK_NOFOLLOW;
                let stat = nix::sys::stat::fstatat(&dir, name.as_str(), flag);
                let stat =
                    stat.map_err(|errno| errno_error("read", &full_path.join(&name), errno))?;
                let is_dir = file_kind(&stat) == SFlag::S_IFDIR;
                if self.is_excluded(&path, is_dir)? {
                    self.listing.excluded.add(self.listing.path_in_tree(&path)?);
                    continue;
                }
                if is_dir {
                    self.listing.dirs.push(path.clone());
                    pending_dirs.push((path, depth + 1));
                } else {
                    self.add_file(path, &stat)?;
                }
            }

            self.listing
                .check_entry_limit(&self.limits, self.links.as_ref().map_or(0, Vec::len) as u64)?;
        }
        Ok(())
    }

    /// Returns whether the entry is left out, and records the patterns that match it.
    fn is_excluded(&mut self, path: &RelPath, is_dir: bool) -> Result<bool, FileError> {
        if self.exclude.is_empty() {
            return Ok(false);
        }

        let path = self.listing.path_in_tree(path)?;
        let last_match = self.exclude.matched(path.as_str(), is_dir);
        if !last_match.is_none() {
            let matching = self
                .unmatched_patterns
                .extract_if(.., |(_, alone)| !alone.matched(path.as_str(), is_dir).is_none());
            self.listing.excluded.matched_patterns.extend(matching.map(|(pattern, _)| pattern));
        }
        Ok(last_match.is_ignore())
    }

    pub(super) fn add_file(&mut self, path: RelPath, stat: &RawStat) -> Result<(), FileError> {
        if let (SFlag::S_IFLNK, Some(links)) = (file_kind(stat), &mut self.links) {
            links.push(path);
            return Ok(());
        }
        if let Some(kind) = non_regular_file_kind(stat) {
            return Err(FileError::NotRegularFile { path: path.to_string(), kind });
        }
        // A stage could hard-link a file that it cannot read into its outputs. Links to its own
        // files are allowed.
        if stat.st_nlink > 1 && stat.st_uid != self.owner_uid {
            return Err(FileError::HardLink(path.to_string()));
        }

        let scanned = ScannedFile::new(path, stat);
        self.bytes = self.bytes.saturating_add(scanned.stat.size);
        if self.bytes > self.limits.bytes {
            let path = self.listing.root.path().to_owned();
            return Err(FileError::TooLarge { path, unit: "bytes", limit: self.limits.bytes });
        }
        self.listing.files.push(scanned);
        Ok(())
    }

    fn finish(mut self) -> Result<FileListing, FileError> {
        self.listing.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.listing.files.dedup_by(|a, b| a.path == b.path);
        self.listing.dirs.sort();
        self.listing.dirs.dedup();
        self.listing.check_entry_limit(&self.limits, 0)?;
        Ok(self.listing)
    }
}

impl ScannedFile {
    pub(super) fn new(path: RelPath, stat: &RawStat) -> Self {
        Self { path, executable: stat.st_mode & 0o100 != 0, stat: FileStat::from_raw(stat) }
    }
}

pub(super) fn parse_name(dir: &RelPath, name: &[u8]) -> Result<String, FileError> {
    use crate::tree::NameError;
    let name = std::str::from_utf8(name).map_err(|_| {
        let lossy_name = String::from_utf8_lossy(name).into_owned();
        NameError::NotUtf8(dir.join(&lossy_name).map_or(lossy_name, |path| path.to_string()))
    })?;
    check_name(name)?;
    Ok(name.to_owned())
}

pub(super) fn file_kind(stat: &RawStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

/// Describes the file's type, or returns `None` for a regular file.
pub(super) fn non_regular_file_kind(stat: &RawStat) -> Option<&'static str> {
    match file_kind(stat) {
        SFlag::S_IFREG => None,
        SFlag::S_IFLNK => Some("a symbolic link"),
        SFlag::S_IFIFO => Some("a named pipe"),
        SFlag::S_IFSOCK => Some("a socket"),
        SFlag::S_IFDIR => Some("a directory"),
        _ => Some("a device"),
    }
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
