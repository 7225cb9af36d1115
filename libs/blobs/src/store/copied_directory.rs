//! Handles a store that another tool, such as rclone, has copied from a directory into a bucket.
//!
//! Such a bucket has journals, which hold acknowledged writes, and directories in `writers/`. Readers
//! index the journals in place, and the first writer converts them to packs.

use runyard_types::ProjectName;

use super::backend::WriteOptions;
use super::fence::{FenceOwner, WRITERS_DIR};
use super::format::LOCK_FILE;
use super::journal::{JOURNAL_SUFFIX, RecoveredJournal, parse_journal};
use super::project::build_packs;
use super::{PackName, StoreError, StoreFiles};

/// A journal in a store's location.
#[derive(Debug)]
pub(super) struct StoredJournal {
    pub(super) project: ProjectName,
    /// `None` for a standalone coordinator.
    pub(super) writer: Option<FenceOwner>,
    pub(super) number: u64,
    name: String,
}

impl StoredJournal {
    /// Lists the journals of all projects and writers.
    pub(super) fn list(files: &StoreFiles) -> Result<Vec<Self>, StoreError> {
        let mut dirs = Vec::new();
        for project in files.list_dirs("projects")? {
            dirs.push((format!("projects/{project}/packs"), project, None));
        }
        for writer in files.list_dirs(WRITERS_DIR)? {
            let dir = format!("{WRITERS_DIR}/{writer}");
            for project in files.list_dirs(&dir)? {
                dirs.push((format!("{dir}/{project}"), project, FenceOwner::parse(&writer)));
            }
        }

        let mut journals = Vec::new();
        for (dir, project, writer) in dirs {
            let Ok(project) = ProjectName::new(&project) else { continue };
            journals.extend(files.backend.names(&dir)?.iter().filter_map(|name| {
                let number = name.strip_suffix(JOURNAL_SUFFIX)?.parse().ok()?;
                Some(Self {
                    project: project.clone(),
                    writer,
                    number,
                    name: format!("{dir}/{name}"),
                })
            }));
        }
        Ok(journals)
    }

    /// Returns `None` if a writer has converted the journal since it was listed.
    pub(super) fn read(&self, files: &StoreFiles) -> Result<Option<RecoveredJournal>, StoreError> {
        let path = files.location().display_path(&self.name);
        let journal =
            files.get(&self.name)?.map(|bytes| parse_journal(&path, &bytes)).transpose()?;
        if journal.as_ref().is_some_and(|journal| journal.damaged_bytes > 0) {
            tracing::error!(path = %path.display(), "using the readable part of corrupt journal");
        }
        Ok(journal)
    }

    /// Stores the journal's chunks as packs in `to`. Returns their size.
    pub(super) fn write_as_packs(
        &self,
        journal: &RecoveredJournal,
        to: &StoreFiles,
        has_unique_names: bool,
    ) -> Result<u64, StoreError> {
        let name_pack = if has_unique_names { PackName::unique } else { PackName::plain };
        let mut bytes = 0;
        build_packs(&journal.chunks, |pack| {
            let file =
                format!("projects/{}/packs/{}", self.project, name_pack(pack.id).file_name());
            bytes += pack.size;
            to.backend.put(&file, &pack.buffers, WriteOptions::default())
        })?;
        Ok(bytes)
    }
}

/// Returns the journals in a bucket. Returns none for a directory, whose projects find their own.
pub(super) fn journals(files: &StoreFiles) -> Result<Vec<StoredJournal>, StoreError> {
    if is_copy(files)? { StoredJournal::list(files) } else { Ok(Vec::new()) }
}

/// Returns whether `files` is a bucket with what only a directory gets. This spares other buckets
/// a further listing of their packs.
fn is_copy(files: &StoreFiles) -> Result<bool, StoreError> {
    Ok(files.is_bucket()
        && (files.backend.size(LOCK_FILE)?.is_some() || !files.list_dirs(WRITERS_DIR)?.is_empty()))
}

/// Gives a copied directory the layout of a bucket. Several processes may do this at once, and it may
/// be repeated after an error.
pub(super) fn convert(files: &StoreFiles) -> Result<(), StoreError> {
    if !is_copy(files)? {
        return Ok(());
    }

    for stored in StoredJournal::list(files)? {
        if let Some(journal) = stored.read(files)? {
            stored.write_as_packs(&journal, files, /* has_unique_names */ true)?;
            files.delete(&stored.name)?;
        }
    }
    for writer in files.list_dirs(WRITERS_DIR)? {
        delete_tree(files, &format!("{WRITERS_DIR}/{writer}"))?;
    }
    files.delete(LOCK_FILE)
}

fn delete_tree(files: &StoreFiles, dir: &str) -> Result<(), StoreError> {
    let contents = files.backend.list(dir)?;
    contents.files.iter().try_for_each(|file| files.delete(&format!("{dir}/{}", file.name)))?;
    contents.dirs.iter().try_for_each(|name| delete_tree(files, &format!("{dir}/{name}")))
}
