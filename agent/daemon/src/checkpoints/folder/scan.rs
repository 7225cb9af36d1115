//! Scans a checkpoint directory, and collects the evidence on whether each file is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sys::inotify::Inotify;
use runyard_blobs::RelPath;
use runyard_blobs::files::{FileError, RootDir, placeholder_content, resolve_link};
use runyard_support::{error_chain, wall_ms};

use super::integrity::{self, FileIntegrity};
use super::manifest::{FileVersion, SavedLink};
use super::names::{self, FileRole};
use super::open_files::open_for_writing;
use crate::checkpoints::directory::watch_renames;

/// Maximum number of entries in a checkpoint directory.
const ENTRIES_MAX: usize = 200_000;
/// How long a stage must outlive the closing of a file to show that its death did not close it.
const OUTLIVED_MS: u64 = 400;

/// The contents of a checkpoint directory at one time, by relative path.
#[derive(Debug, Clone, Default)]
pub(super) struct FolderScan {
    pub(super) at_ms: u64,
    pub(super) files: BTreeMap<String, ScannedEntry>,
    /// Each directory's modification time, in Unix ms.
    pub(super) dirs: BTreeMap<String, u64>,
    /// The symlinks. `None` if a link dangles or leaves the directory.
    pub(super) links: BTreeMap<String, Option<SavedLink>>,
}

/// A file in a [`FolderScan`].
#[derive(Debug, Clone, Copy)]
pub(super) struct ScannedEntry {
    /// Identifies the file's content.
    pub(super) version: FileVersion,
    /// What the file is for, such as weights or a log, judging by its name.
    pub(super) role: FileRole,
    /// When this version was written, in Unix ms. Unlike the mtime, a program cannot set it.
    pub(super) written_ms: u64,
    pub(super) is_open: bool,
    pub(super) integrity: FileIntegrity,
    /// Whether the file or a directory above it was renamed after the file was written.
    pub(super) is_renamed: bool,
    /// Whether a directory above the file was renamed after the file was written, which shows that
    /// the files beside it are complete too.
    pub(super) is_dir_renamed: bool,
    /// When a scan first found this version closed, in Unix ms.
    pub(super) closed_ms: Option<u64>,
    /// Whether the stage went on running after it had closed this version.
    pub(super) writer_outlived_close: bool,
}

impl ScannedEntry {
    /// Returns whether the file is known not to be completely written.
    pub(super) fn is_partial(&self) -> bool {
        self.is_open || self.integrity == FileIntegrity::Truncated
    }

    /// Returns whether there is evidence that the file's writer finished it.
    pub(super) fn is_finished(&self) -> bool {
        !self.is_partial()
            && (self.integrity == FileIntegrity::Complete
                || self.is_renamed
                || self.writer_outlived_close)
    }
}

/// Scans one checkpoint directory repeatedly, and inspects each version of a file only once.
#[derive(Debug)]
pub(super) struct FolderScanner {
    /// The stage's working directory, below which no symlink is followed.
    work_dir: PathBuf,
    path: RelPath,
    /// Reports renames into the directory, which timestamps miss within one clock tick.
    renames: Option<Inotify>,
    /// When each top-level name was last seen to be renamed into place, in Unix ms.
    renamed_ms: BTreeMap<String, u64>,
    previous: BTreeMap<String, ScannedEntry>,
}

impl FolderScanner {
    pub(super) fn new(work_dir: &Path, path: RelPath) -> Self {
        let mut scanner = Self {
            work_dir: work_dir.to_owned(),
            path,
            renames: None,
            renamed_ms: BTreeMap::new(),
            previous: BTreeMap::new(),
        };
        scanner.renames =
            scanner.open().ok().and_then(|root| watch_renames(&root.proc_fd_path()).ok());
        scanner
    }

    pub(super) fn open(&self) -> Result<RootDir, FileError> {
        RootDir::open(&self.work_dir)?.open_subdir(&self.path)
    }

    /// Scans the directory. `is_running` is asked afterwards whether the stage still runs normally.
    pub(super) fn scan(&mut self, is_running: impl FnOnce() -> bool) -> io::Result<FolderScan> {
        let mut scan = FolderScan { at_ms: wall_ms(), ..FolderScan::default() };
        let root = match self.open() {
            Ok(root) => root,
            Err(FileError::Missing(..)) => {
                self.renames = None;
                return Ok(scan);
            }
            Err(error) => return Err(io::Error::other(error_chain(&error))),
        };
        self.read_renames(&root);

        let mut unchecked = Vec::new();
        // Each directory comes with the time of the latest rename of it or a directory above it.
        let mut pending = vec![(RelPath::default(), 0)];
        while let Some((dir, dir_renamed_ns)) = pending.pop() {
            for (path, meta) in list(&root, &dir)? {
                let key = path.as_str().to_owned();
                let renamed_ns = self.renamed_ns(&key, &meta).max(dir_renamed_ns);
                if meta.is_dir() {
                    scan.dirs.insert(key, millis(FileVersion::of(&meta).modified_ns));
                    pending.push((path, renamed_ns));
                } else if meta.is_symlink() {
                    let modified_ns = FileVersion::of(&meta).modified_ns;
                    let root_aliases = [];
                    let target = resolve_link(&root, &path, &root_aliases).ok();
                    let link = |resolved: RelPath| SavedLink {
                        target: resolved.as_str().into(),
                        modified_ns,
                    };
                    scan.links.insert(key, target.map(link));
                } else if meta.is_file() {
                    let mut entry = self.entry(&key, &meta, renamed_ns, scan.at_ms);
                    entry.is_dir_renamed |= dir_renamed_ns >= changed_ns(&meta);
                    if entry.closed_ms.is_none() && entry.role != FileRole::Log {
                        unchecked.push((path, meta));
                    }
                    scan.files.insert(key, entry);
                }
            }
            if scan.files.len() + scan.dirs.len() + scan.links.len() > ENTRIES_MAX {
                return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
            }
        }

        inspect(&root, &unchecked, &mut scan);
        if is_running() {
            for entry in scan.files.values_mut() {
                entry.writer_outlived_close |=
                    entry.closed_ms.is_some_and(|at| at + OUTLIVED_MS <= scan.at_ms);
            }
        }

        self.renamed_ms
            .retain(|name, _| scan.files.contains_key(name) || scan.dirs.contains_key(name));
        self.previous.clone_from(&scan.files);
        Ok(scan)
    }

    fn entry(&self, path: &str, meta: &Metadata, renamed_ns: i64, now_ms: u64) -> ScannedEntry {
        let version = FileVersion::of(meta);
        let is_renamed = renamed_ns >= changed_ns(meta);
        match self.previous.get(path).filter(|previous| previous.version == version) {
            Some(previous) => {
                ScannedEntry { is_renamed: previous.is_renamed || is_renamed, ..*previous }
            }
            None => ScannedEntry {
                version,
                role: names::role(path, is_renamed),
                written_ms: millis(changed_ns(meta)).min(now_ms),
                is_open: false,
                integrity: FileIntegrity::Unknown,
                is_renamed,
                is_dir_renamed: false,
                closed_ms: None,
                writer_outlived_close: false,
            },
        }
    }

    /// Returns when an entry was renamed into place, or 0 if it was not or has changed since.
    fn renamed_ns(&self, path: &str, meta: &Metadata) -> i64 {
        let changed = changed_ns(meta);
        let is_reported = self.renamed_ms.get(path).is_some_and(|at| *at >= millis(changed));
        // A rename updates the ctime but not the mtime. So do `chmod` and a new hard link, which is
        // why this is only trusted for a version that no scan has seen yet.
        let was_scanned =
            self.previous.get(path).is_some_and(|earlier| earlier.version == FileVersion::of(meta));
        let is_inferred = !was_scanned && changed > FileVersion::of(meta).modified_ns;
        if is_reported || is_inferred { changed } else { 0 }
    }

    fn read_renames(&mut self, root: &RootDir) {
        if self.renames.is_none() {
            self.renames = watch_renames(&root.proc_fd_path()).ok();
        }

        while let Some(Ok(events)) = self.renames.as_ref().map(Inotify::read_events) {
            for event in events {
                match event.name.and_then(|name| name.into_string().ok()) {
                    Some(name) => self.renamed_ms.extend([(name, wall_ms())]),
                    // The directory was removed, or events were lost. The next scan adds a new watch.
                    None => self.renames = None,
                }
            }
        }
    }
}

/// Lists a directory without its temporary entries. Entries may vanish at any time.
fn list(root: &RootDir, dir: &RelPath) -> io::Result<Vec<(RelPath, Metadata)>> {
    let opened_dir = match root.open_subdir(dir) {
        Ok(opened_dir) => opened_dir,
        Err(FileError::Missing(..)) => return Ok(Vec::new()),
        Err(error) => return Err(io::Error::other(error_chain(&error))),
    };

    let mut entries = Vec::new();
    for entry in std::fs::read_dir(opened_dir.proc_fd_path())? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|name| {
            io::Error::other(format!("the name `{}` is not valid UTF-8", name.to_string_lossy()))
        })?;
        let path = dir.join(&name).map_err(io::Error::other)?;
        if !names::is_temporary(path.as_str())
            && let Ok(meta) = entry.metadata()
        {
            entries.push((path, meta));
        }
    }
    Ok(entries)
}

/// Records whether each of `files` is still being written, and otherwise checks its format.
fn inspect(root: &RootDir, files: &[(RelPath, Metadata)], scan: &mut FolderScan) {
    if files.is_empty() {
        return;
    }

    let names = files.iter().map(|(path, _)| names::file_name(path.as_str())).collect();
    let owners: BTreeSet<u32> = files.iter().map(|(_, meta)| meta.uid()).collect();
    let open_inodes = open_for_writing(&names, &owners);

    for (path, meta) in files {
        let Some(entry) = scan.files.get_mut(path.as_str()) else { continue };
        // The writer may have finished between the listing and the search for open files.
        let is_same = |file: &std::fs::File| {
            file.metadata().is_ok_and(|current| {
                current.is_file() && FileVersion::of(&current) == entry.version
            })
        };
        let closed = match root.open_entry(path) {
            _ if open_inodes.contains(&meta.ino()) => None,
            opened => opened.ok().filter(is_same),
        };
        let closed = closed.and_then(|file| Some(placeholder_content(&file).ok()?.unwrap_or(file)));

        entry.is_open = closed.is_none();
        let Some(file) = closed else { continue };
        entry.closed_ms = Some(scan.at_ms);
        entry.integrity = match (entry.role, entry.version.size) {
            (FileRole::Weights, 0) => FileIntegrity::Truncated,
            (_, size) => integrity::check(&file, path.as_str(), size),
        };
    }
}

fn changed_ns(meta: &Metadata) -> i64 {
    meta.ctime().saturating_mul(1_000_000_000).saturating_add(meta.ctime_nsec())
}

fn millis(ns: i64) -> u64 {
    u64::try_from(ns / 1_000_000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use fs_err as fs;

    use super::*;

    #[test]
    fn scan_reports_open_files_renames_and_links() {
        let work_dir = tempfile::tempdir().expect("a folder");
        let at = |path: &str| work_dir.path().join("ckpt").join(path);
        fs::create_dir_all(at(".new")).expect("made");
        let mut scanner =
            FolderScanner::new(work_dir.path(), RelPath::parse("ckpt").expect("a path"));
        let mut writer = fs::File::create(at("last.pt")).expect("made");
        writer.write_all(b"half").expect("written");
        fs::write(at(".new/state"), "1").expect("written");
        assert_eq!(scanner.scan(|| true).expect("a scan").files.len(), 1);
        fs::rename(at(".new"), at("step-1")).expect("renamed");
        fs::create_dir(at("step-2")).expect("made");
        fs::write(at("step-2/model.tmp"), "1").expect("written");
        fs::rename(at("step-2/model.tmp"), at("step-2/model.pt")).expect("renamed");
        std::os::unix::fs::symlink(at("step-1"), at("latest")).expect("linked");
        std::os::unix::fs::symlink("../..", at("outside")).expect("linked");
        let scan = scanner.scan(|| true).expect("a scan");
        assert!(scan.files["last.pt"].is_open && !scan.files["last.pt"].is_renamed);
        assert!(scan.files["step-1/state"].is_renamed && scan.files["step-1/state"].is_dir_renamed);
        assert!(!scan.files["step-2/model.pt"].is_dir_renamed);
        assert_eq!(scan.links["latest"].as_ref().map(|link| link.target.as_str()), Some("step-1"));
        assert_eq!(scan.links["outside"], None);
        drop(writer);
        let scan = scanner.scan(|| false).expect("a scan");
        assert!(!scan.files["last.pt"].is_finished(), "the stage's death may have closed it");
    }
}
