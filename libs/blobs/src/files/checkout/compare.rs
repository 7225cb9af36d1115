//! Compares a directory with a tree.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use runyard_types::Digest;

use super::{CheckoutOptions, STAGING_DIR, io_error};
use crate::chunk::CHUNK_BYTES_MAX;
use crate::files::{FileError, FileStat, RootDir, StatCache};
use crate::tree::{RelPath, Tree, TreeFile};

/// Entries of other tools, which never count as extra and so are never deleted.
const TOOL_ENTRIES: [&str; 3] = [".git", ".dvc", ".runyard"];

/// How a directory differs from a tree.
#[derive(Debug, Default)]
pub(super) struct DirectoryDifference {
    /// Whether the directory has no entry, not even a staging directory.
    pub(super) is_dest_empty: bool,
    /// The positions of the tree's files that must be written.
    pub(super) needed_file_indices: Vec<usize>,
    /// Files and links in the place of a file with other content.
    pub(super) replaced_files: Vec<RelPath>,
    /// Files and links in the place of a directory or of another link.
    pub(super) files_in_the_way: Vec<RelPath>,
    /// Directories in the place of a file or link.
    pub(super) replaced_dirs: Vec<RelPath>,
    pub(super) unchanged_links: BTreeSet<RelPath>,
    /// The selected files and links that the tree lacks.
    pub(super) extra_files: Vec<PathBuf>,
    /// The selected directories that the tree lacks, parents first.
    pub(super) extra_dirs: Vec<PathBuf>,
    /// The entries in the tree's directories that the tree lacks, and that may outlast the checkout.
    pub(super) kept_neighbours: Vec<RelPath>,
}

impl DirectoryDifference {
    /// Walks `dest` without following links.
    pub(super) fn compute(
        tree: &Tree,
        dest: &RootDir,
        is_selected: &dyn Fn(&str) -> bool,
        options: &CheckoutOptions,
    ) -> Result<Self, FileError> {
        let mut difference = Self { is_dest_empty: true, ..Self::default() };
        let cache = options.stat_cache.as_deref().map(StatCache::load);
        let mut comparer = FileComparer { dest, cache, recorded: BTreeSet::new() };
        let mut is_equal = vec![false; tree.files.len()];

        // Each directory comes with whether the tree has it too.
        let mut pending_dirs = vec![(PathBuf::new(), true)];
        while let Some((dir, is_in_tree)) = pending_dirs.pop() {
            let full_path = dest.path().join(&dir);
            let entries = match fs_err::read_dir(&full_path) {
                // Such as `lost+found`.
                Err(error) if error.kind() == ErrorKind::PermissionDenied && !is_in_tree => {
                    continue;
                }
                entries => entries.map_err(io_error("list", &full_path))?,
            };

            for entry in entries {
                let entry = entry.map_err(io_error("list", &full_path))?;
                let is_dir = entry.file_type().map_err(io_error("list", &full_path))?.is_dir();
                let name = entry.file_name();
                let local_path = dir.join(&name);
                difference.is_dest_empty = false;

                // A name that no tree can have gives the empty path, which matches no entry.
                let path = local_path
                    .to_str()
                    .and_then(|text| RelPath::parse(text).ok())
                    .unwrap_or_default();
                let file = tree.files.binary_search_by(|file| file.path.cmp(&path)).ok();
                let link = tree.links.binary_search_by(|link| link.path.cmp(&path)).ok();
                let is_dir_in_tree = tree.dirs.binary_search(&path).is_ok();
                match (file, link, is_dir_in_tree) {
                    (Some(_), ..) | (_, Some(_), _) if is_dir => {
                        difference.replaced_dirs.push(path)
                    }
                    (Some(index), ..) => {
                        is_equal[index] = comparer.is_equal(&tree.files[index]);
                        difference.replaced_files.extend((!is_equal[index]).then_some(path));
                    }
                    (_, Some(index), _) => {
                        let parent =
                            path.parent_and_name().map(|(parent, _)| parent).unwrap_or_default();
                        let text = tree.links[index].target.relative_to(&parent);
                        if dest.read_link(&path).is_ok_and(|target| target == Path::new(&text)) {
                            difference.unchanged_links.insert(path);
                        } else {
                            difference.files_in_the_way.push(path);
                        }
                    }
                    (.., true) if is_dir => pending_dirs.push((local_path, true)),
                    (.., true) => difference.files_in_the_way.push(path),
                    _ if name == STAGING_DIR => {}
                    _ if TOOL_ENTRIES.iter().any(|tool_entry| name == *tool_entry) => {
                        difference.kept_neighbours.extend(is_in_tree.then_some(path));
                    }
                    _ => {
                        let is_extra = is_selected(&local_path.to_string_lossy());
                        if is_in_tree && (is_dir || !is_extra || !options.delete) {
                            difference.kept_neighbours.push(path);
                        }
                        if is_extra {
                            let list = if is_dir {
                                &mut difference.extra_dirs
                            } else {
                                &mut difference.extra_files
                            };
                            list.push(local_path.clone());
                        }
                        pending_dirs.extend(is_dir.then_some((local_path, false)));
                    }
                }
            }
        }

        difference.needed_file_indices =
            (0..is_equal.len()).filter(|index| !is_equal[*index]).collect();
        difference.extra_files.sort();

        if let Some(cache) = comparer.cache.filter(|_| !comparer.recorded.is_empty()) {
            cache.save(|path| !comparer.recorded.contains(path));
        }
        Ok(difference)
    }
}

/// Compares local files with a tree's, and records the equal ones in a stat cache.
struct FileComparer<'d> {
    dest: &'d RootDir,
    cache: Option<StatCache>,
    recorded: BTreeSet<String>,
}

impl FileComparer<'_> {
    /// An unreadable file counts as different.
    fn is_equal(&mut self, file: &TreeFile) -> bool {
        let read_at = SystemTime::now();
        let Ok(raw_stat) = self.dest.stat(&file.path) else { return false };
        let stat = FileStat::from_raw(&raw_stat);
        if stat.size != file.size || (raw_stat.st_mode & 0o100 != 0) != file.executable {
            return false;
        }
        if self.cache.as_ref().is_some_and(|cache| cache.has(&file.path, &stat, &file.chunks)) {
            return true;
        }

        let is_equal = verified_prefix(self.dest, file) == Some((file.chunks.len(), file.size));
        if is_equal
            && stat.would_show_changes_after(read_at)
            && let Some(cache) = &self.cache
        {
            cache.record(&file.path, stat, &file.chunks);
            self.recorded.insert(file.path.as_str().to_owned());
        }
        is_equal
    }
}

/// Returns how many chunks and bytes of `file` its copy in `dir` starts with. `None` if that is not
/// a readable regular file with the same executable bit.
pub(super) fn verified_prefix(dir: &RootDir, file: &TreeFile) -> Option<(usize, u64)> {
    let mut local_file = dir.open_file(&file.path).ok()?;
    let metadata = local_file.metadata().ok()?;
    if !metadata.is_file() || (metadata.permissions().mode() & 0o100 != 0) != file.executable {
        return None;
    }

    let mut buffer = Vec::new();
    let (mut chunks, mut bytes) = (0, 0);
    for chunk in file.chunks.iter().take_while(|chunk| chunk.len as usize <= CHUNK_BYTES_MAX) {
        buffer.resize(chunk.len as usize, 0);
        if local_file.read_exact(&mut buffer).is_err() || Digest::of(&buffer) != chunk.id {
            break;
        }
        chunks += 1;
        bytes += u64::from(chunk.len);
    }
    Some((chunks, bytes))
}
