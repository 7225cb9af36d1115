//! Chooses the files of a source that can be stored and that fit into a limit: the smallest first,
//! except for undeclared files.

use std::collections::BTreeSet;

use nix::sys::stat::{FileStat, SFlag};
use runyard_blobs::files::{
    FileError, FileListing, LinkPolicy, RootDir, ScanLimits, ScanOptions, resolve_link,
    scan_paths_below,
};
use runyard_blobs::{RelPath, TreeLink};
use runyard_support::error_chain;
use runyard_types::ByteSize;

use super::sources::{FileSource, SourceKind};
use crate::worker::file_walk::{ENTRIES_MAX, path_below};
use crate::worker::snapshot::list_files;

/// A limit on the size of a tree.
#[derive(Debug, Clone)]
pub(super) struct ByteLimit {
    pub(super) bytes: u64,
    /// Names it for the user.
    pub(super) name: String,
}

/// What to upload of a source, and what to tell the user about the rest.
#[derive(Debug)]
pub(super) struct Selection {
    /// `None` if there is nothing to upload.
    pub(super) listing: Option<FileListing>,
    pub(super) notes: Vec<String>,
}

/// A regular file, or a link to one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    size: u64,
    /// The file that has the content.
    target: RelPath,
    path: RelPath,
}

/// A source's entries, by what can become of them.
#[derive(Debug, Default)]
struct SortedEntries {
    files: Vec<Candidate>,
    directory_links: Vec<TreeLink>,
    unstorable: Vec<String>,
}

/// Selects from `source`. Without `keeps_links`, a link to a file becomes a copy. Blocks.
pub(super) fn select(mut source: FileSource, limit: &ByteLimit, keeps_links: bool) -> Selection {
    let mut notes = Vec::new();
    let listing = match list_within_limit(&mut source, limit, keeps_links, &mut notes) {
        Ok(listing) => listing,
        Err(error) => {
            notes = vec![error_chain(&error)];
            None
        }
    };

    if source.is_truncated {
        notes.push(format!("only the first {ENTRIES_MAX} files and directories were examined"));
    }
    notes.append(&mut source.notes);
    Selection { listing, notes }
}

fn list_within_limit(
    source: &mut FileSource,
    limit: &ByteLimit,
    keeps_links: bool,
    notes: &mut Vec<String>,
) -> Result<Option<FileListing>, FileError> {
    let is_empty = source.files.is_empty() && source.unreadable.is_empty();
    if is_empty && !source.drops_earlier_changes {
        return Ok(None);
    }
    let root = RootDir::open(&source.root)?;
    let SortedEntries { mut files, directory_links, mut unstorable } = sort_entries(&root, source)?;

    // A file and the links to it are adjacent, and count once.
    if source.kind != SourceKind::Undeclared {
        files.sort();
    }
    let (mut bytes_left, mut counted_target) = (limit.bytes, None);
    let (mut paths, mut too_large) = (Vec::new(), Vec::new());
    for file in &files {
        let size = if counted_target == Some(&file.target) { 0 } else { file.size };
        if let Some(rest) = bytes_left.checked_sub(size) {
            (bytes_left, counted_target) = (rest, Some(&file.target));
            paths.push(file.path.clone());
        } else {
            too_large.push(file);
        }
    }
    if !too_large.is_empty() {
        too_large.sort();
        let names: Vec<&RelPath> = too_large.iter().rev().map(|file| &file.path).collect();
        let size = ByteSize(too_large.iter().fold(0, |sum, file| file.size.saturating_add(sum)));
        notes.push(format!("{} left no room for {size}: {}", limit.name, list_files(&names)));
    }

    let directories: BTreeSet<&str> = paths.iter().flat_map(parents).collect();
    let (links, other_links): (Vec<_>, Vec<_>) = directory_links.into_iter().partition(|link| {
        keeps_links
            && path_below(&source.base, &link.target).is_some()
            && directories.contains(link.target.as_str())
    });
    unstorable.extend(other_links.iter().map(|link| link.path.to_string()));
    if !unstorable.is_empty() {
        notes.push(format!(
            "left out {}: not a readable file, nor a link to one in the workspace",
            list_files(&unstorable)
        ));
    }
    if paths.is_empty() && !is_empty {
        return Ok(None);
    }

    let options = ScanOptions { links: LinkPolicy::keep_if(keeps_links), ..ScanOptions::default() };
    let mut listing =
        scan_paths_below(root, &source.base, &paths, ScanLimits::default(), &options)?;
    listing.links.extend(links);
    Ok(Some(listing))
}

fn sort_entries(root: &RootDir, source: &mut FileSource) -> Result<SortedEntries, FileError> {
    let owner = root.stat(&RelPath::default())?.st_uid;
    let has_kind =
        |stat: &FileStat, kind: SFlag| stat.st_mode & SFlag::S_IFMT.bits() == kind.bits();
    let mut sorted =
        SortedEntries { unstorable: std::mem::take(&mut source.unreadable), ..Default::default() };

    for (path, _) in std::mem::take(&mut source.files) {
        let resolved = resolve_link(root, &path, &[]).ok();
        match resolved.and_then(|target| Some((root.stat(&target).ok()?, target))) {
            Some((stat, target)) if has_kind(&stat, SFlag::S_IFDIR) => {
                sorted.directory_links.push(TreeLink { path, target });
            }
            // The scan refuses a hard link to another user's file.
            Some((stat, target))
                if has_kind(&stat, SFlag::S_IFREG)
                    && (stat.st_nlink == 1 || stat.st_uid == owner)
                    && root.open_file(&target).is_ok() =>
            {
                let size = u64::try_from(stat.st_size).unwrap_or(0);
                sorted.files.push(Candidate { size, target, path });
            }
            // Every W&B run has a link to a log in the user's cache, which `wandb sync` ignores.
            _ if source.kind == SourceKind::Wandb && path.as_str().ends_with("/debug-core.log") => {
            }
            _ => sorted.unstorable.push(path.to_string()),
        }
    }
    Ok(sorted)
}

fn parents(path: &RelPath) -> impl Iterator<Item = &str> {
    path.as_str().match_indices('/').map(|(end, _)| &path.as_str()[..end])
}
