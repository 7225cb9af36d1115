//! Walks directories into a listing, and applies the limits, `exclude` and the link policy.

use std::collections::BTreeSet;

use ignore::gitignore::Gitignore;
use nix::sys::stat::{FileStat as RawStat, SFlag};

use super::dir_entry::{file_kind, non_regular_file_kind, parse_name};
use super::link_target::{bad_link, resolve_link};
use super::root_dir::errno_error;
use super::{
    FileError, FileListing, LinkPolicy, RootDir, ScanLimits, ScanOptions, ScannedFile, SymlinkCopy,
};
use crate::tree::{RelPath, TreeLink};

const UNLISTED_DIRECTORY: &str = "a directory that is not stored with it; write a copy instead, \
                                  for example with `cp -rL`";
const UNSUPPORTED_DIRECTORY: &str = "a directory, and such links are stored only once the whole \
                                     cluster is upgraded; remove the link or write a copy";
const SPECIAL_FILE: &str = "which is not a regular file; remove the link";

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
    pub(super) fn new(
        root: RootDir,
        limits: ScanLimits,
        options: &ScanOptions,
    ) -> Result<Self, FileError> {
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
    pub(super) fn add_directory(&mut self, start: RelPath) -> Result<(), FileError> {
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

    /// Applies the link policy to the symlinks that were found.
    pub(super) fn add_links(&mut self, options: &ScanOptions) -> Result<(), FileError> {
        let mut links = self.links.take().unwrap_or_default();
        if links.is_empty() {
            return Ok(());
        }
        links.sort();
        links.dedup();

        let root = self.listing.root.clone();
        let files = self.listing.files.iter().map(|file| &file.path);
        let listed: BTreeSet<RelPath> = files
            .chain(&self.listing.dirs)
            .chain([&self.listing.stripped_prefix])
            .cloned()
            .collect();

        for path in links {
            let target = resolve_link(&root, &path, &options.root_aliases)?;
            let is_listed = listed.contains(&target);
            let is_target_scanned =
                is_listed || self.listing.link_targets_outside_tree.contains(&target);
            if options.links == LinkPolicy::Keep && is_listed {
                self.listing.links.push(TreeLink { path, target });
                continue;
            }
            if options.links == LinkPolicy::Deduplicate && is_target_scanned {
                continue;
            }

            let stat = root.stat(&target)?;
            if file_kind(&stat) != SFlag::S_IFREG {
                let reason = match file_kind(&stat) {
                    SFlag::S_IFDIR if is_listed => UNSUPPORTED_DIRECTORY,
                    SFlag::S_IFDIR => UNLISTED_DIRECTORY,
                    _ => SPECIAL_FILE,
                };
                return Err(bad_link(&path, &root.read_link(&path)?, reason));
            }

            if !is_target_scanned {
                self.add_file(target.clone(), &stat)?;
                self.listing.link_targets_outside_tree.insert(target.clone());
            }
            self.listing.symlink_copies.push(SymlinkCopy { path, target });
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<FileListing, FileError> {
        self.listing.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.listing.files.dedup_by(|a, b| a.path == b.path);
        self.listing.dirs.sort();
        self.listing.dirs.dedup();
        self.listing.check_entry_limit(&self.limits, 0)?;
        Ok(self.listing)
    }
}
