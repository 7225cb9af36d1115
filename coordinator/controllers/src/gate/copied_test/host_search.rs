//! Searches host data for a test, in the gate's child process on the node that has the data.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use runyard_blobs::chunk::Chunker;
use runyard_blobs::tree::{ContentRef, FileEntry, RelPath};
use runyard_checks::{TestColumns, find_copied_rows};
use runyard_pipeline::IncludeFilter;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::{Finding, copied_files, name_archives, row_finding, tables_within_limit};
use crate::gate::job::{read_exactly, read_job};
use crate::leaks::{LocatedFiles, is_held_out, only_validates};

/// Limits on the files that are listed, and on the bytes of those that are as large as one of the test.
const FILES_MAX: usize = 1_000_000;
const HASHED_BYTES_MAX: u64 = 4 << 30;
/// The note shows fewer.
const UNLISTED_MAX: usize = 10;

/// The contents of `test_tables` follow it in the child's input.
#[derive(Serialize, Deserialize)]
pub(super) struct HostJob {
    /// What the training has read, each with its `include:` patterns.
    pub(super) paths: Vec<(String, Vec<String>)>,
    /// What the evaluation has read on its host.
    pub(super) test_paths: Vec<String>,
    /// The size and content ID of each.
    pub(super) test_files: Vec<(u64, Digest)>,
    pub(super) test_tables: Vec<(String, u64)>,
    pub(super) columns: TestColumns,
}

/// The copies, and what was left out.
pub(super) type HostAnswer = (Option<Finding>, Vec<String>);

/// Fails if this host has none of the job's paths.
pub(in crate::gate) fn search_host(mut input: impl Read) -> Result<HostAnswer, String> {
    let job: HostJob = read_job(&mut input)?;
    let (mut tables, mut unlisted) = (Vec::new(), BTreeSet::new());
    for (location, size) in &job.test_tables {
        tables.push((location.clone(), read_exactly(&mut input, *size as usize)?));
    }
    if !job.paths.iter().any(|(path, _)| Path::new(path).exists()) {
        return Err("the node lacks the data".to_owned());
    }

    let files = list_files(&job, &mut unlisted);
    name_archives(&files, &mut unlisted);
    let test: Vec<_> = job.test_files.iter().map(|(_, id)| *id).collect();
    let mut found = copied_files(&test, &files);
    if found.is_none() && !tables.is_empty() {
        for (location, _) in tables_within_limit(&files, &mut unlisted) {
            if let Ok(bytes) = fs_err::read(location) {
                tables.push((location.to_owned(), bytes));
            } else {
                unlisted.insert(format!("the rows of {location} (unreadable)"));
            }
        }
        let rows = find_copied_rows(&tables, job.test_tables.len(), &job.columns);
        let locations: Vec<_> = tables.iter().map(|(location, _)| location.as_str()).collect();
        found = row_finding(&rows, &locations, &mut unlisted);
    }
    Ok((found, unlisted.into_iter().take(UNLISTED_MAX).collect()))
}

/// Lists the training's files. One whose size no file of the test has gets an ID of its own, unread.
fn list_files(job: &HostJob, unlisted: &mut BTreeSet<String>) -> LocatedFiles {
    let sizes: BTreeSet<u64> = job.test_files.iter().map(|(size, _)| *size).collect();
    let is_test = |path: &Path| {
        job.test_paths.iter().map(Path::new).any(|test| {
            let name = test.file_name().unwrap_or_default().to_string_lossy();
            path == test || path.starts_with(test) && is_held_out(&name)
        })
    };

    let (mut files, mut hashed_bytes) = (LocatedFiles::new(), 0);
    for (root, include) in &job.paths {
        let filter = IncludeFilter::new(include).ok();
        let mut pending = vec![PathBuf::from(root)];
        let mut visit = |path: &Path, pending: &mut Vec<PathBuf>| {
            let metadata = fs_err::metadata(path).ok()?;
            let is_root = path == Path::new(root);
            if metadata.is_dir() && (is_root || !path.is_symlink()) {
                for entry in fs_err::read_dir(path).ok()? {
                    pending.push(entry.ok()?.path());
                }
                return Some(());
            }

            let name = if is_root {
                Path::new(path.file_name()?)
            } else {
                path.strip_prefix(root).ok()?
            };
            let (name, location, size) = (name.to_str()?, path.to_str()?, metadata.len());
            if size == 0 || only_validates(name) || is_test(path) || !filter.as_ref()?.matches(name)
            {
                return Some(());
            }
            (metadata.is_file() && files.len() < FILES_MAX).then_some(())?;

            let mut id = Digest::of(format!("\0unread {location}").as_bytes());
            let may_be_copy = sizes.contains(&size);
            hashed_bytes += if may_be_copy { size } else { 0 };
            let is_left_out = may_be_copy && hashed_bytes > HASHED_BYTES_MAX;
            if may_be_copy && !is_left_out {
                id = content_id(path, size)?;
            }
            let (path, chunks) =
                (RelPath::parse(name).ok()?, ContentRef { size, list_levels: 0, id });
            let file = FileEntry { path, executable: false, size, chunks };
            files.insert((location.to_owned(), id), file);
            (!is_left_out).then_some(())
        };
        while let Some(path) = pending.pop() {
            if visit(&path, &mut pending).is_none() {
                unlisted.insert(format!("files of {root} (unreadable, or too many)"));
            }
        }
    }
    files
}

/// Returns the ID that the store would give the file's content.
fn content_id(path: &Path, size: u64) -> Option<Digest> {
    let mut chunker = Chunker::new(fs_err::File::open(path).ok()?, size).ok()?;
    let mut chunks = Vec::new();
    while let Some(chunk) = chunker.next_chunk().ok()? {
        chunks.push(chunk.reference());
    }
    Some(ContentRef::from_chunks(&chunks, &mut Vec::new()).ok()?.id)
}
