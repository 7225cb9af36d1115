//! Creates, lists and prunes scheduled backups.
//!
//! They are plain files in a subdirectory of the blob store's directory, which the blob store never
//! touches. Any of them can be restored without a running coordinator.

use std::io;
use std::path::{Path, PathBuf};

use runyard_blobs::BlobStore;
use runyard_datadir::blob_dir::remembered;
use runyard_datadir::directory::store_dir;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::v1::BackupFile;
use runyard_replication::StateView;
use runyard_state::entity::CompletedBackup;
use runyard_support::{instant, replace};
use runyard_types::TimestampMs;

use crate::error::BackupError;
use crate::format::verify_backup_file;
use crate::header::BackupSummary;
use crate::schedule::backups_to_prune;
use crate::verify::inspect;
use crate::write::write;

/// Name of the backup directory inside the blob store's directory.
const FOLDER: &str = "backups";
const SUFFIX: &str = ".backup";
/// File name prefix of a backup that is being written. The next writer removes leftover files.
const ASIDE: &str = ".tmp-";

/// A backup file found in a directory.
#[derive(Debug)]
pub struct ListedBackup {
    pub path: PathBuf,
    pub bytes: u64,
    /// The summary from the backup's header, or the reason why the file is unusable.
    pub summary: Result<BackupSummary, BackupError>,
}

impl ListedBackup {
    /// Returns a sort key, `(generation, log index)`, that orders a cluster's backups independently
    /// of clocks.
    fn order(&self) -> Option<(u64, u64)> {
        self.summary.as_ref().ok().map(|summary| (summary.generation, summary.index))
    }
}

impl From<ListedBackup> for BackupFile {
    fn from(listed: ListedBackup) -> Self {
        let ListedBackup { path, bytes, summary } = listed;
        let file = Self { file: path.display().to_string(), bytes, ..Self::default() };
        match summary {
            Ok(summary) => Self {
                saved_ms: summary.saved_ms.saturating_sub(summary.age_ms),
                index: summary.index,
                generation: summary.generation,
                runs: summary.runs,
                ..file
            },
            Err(error) => Self { trouble: error.to_string(), ..file },
        }
    }
}

/// Returns the backup directory for `dir`, which may be a blob directory, a coordinator's data
/// directory, or the backup directory itself.
pub fn resolve_backup_dir(dir: &Path) -> PathBuf {
    // If the data directory's blob directory setting is unreadable, look in the data directory
    // itself.
    let shared = remembered(dir).ok().flatten();
    let stores = [Some(dir.to_owned()), shared, Some(store_dir(dir))];
    let mut folders = stores.into_iter().flatten().map(|store| store.join(FOLDER));
    folders.find(|folder| folder.is_dir()).unwrap_or_else(|| dir.to_owned())
}

/// Lists the backups in the blob directory `store`, newest first and unreadable ones last. Reads
/// only their headers.
///
/// # Errors
/// Fails if the backup directory cannot be read. A directory that does not exist yet counts as
/// empty.
pub fn list_in_store(store: &Path) -> Result<Vec<ListedBackup>, BackupError> {
    let folder = store.join(FOLDER);
    if folder.is_dir() { list(&folder) } else { Ok(Vec::new()) }
}

/// Lists the backups in the backup directory `folder`, newest first and unreadable ones last.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn list(folder: &Path) -> Result<Vec<ListedBackup>, BackupError> {
    let mut all = Vec::new();
    for entry in fs_err::read_dir(folder).map_err(BackupError::io(folder))? {
        let path = entry.map_err(BackupError::io(folder))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') || !name.ends_with(SUFFIX) {
            continue;
        }
        let bytes = fs_err::metadata(&path).map_or(0, |meta| meta.len());
        let summary = inspect(&path);
        all.push(ListedBackup { path, bytes, summary });
    }
    all.sort_by_key(|one| std::cmp::Reverse(one.order()));
    Ok(all)
}

/// Returns the file name of the backup scheduled for `due`. The name includes the generation, so
/// that a restored or recovered cluster never overwrites backups of an earlier generation.
fn name(due: TimestampMs, generation: u64) -> String {
    let due = instant(due).replace(['-', ':'], "");
    format!("{due}-{generation}{SUFFIX}")
}

/// Returns whether the file name has the format of [`name`]. Other files are never pruned.
fn is_own(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parts = name.strip_suffix(SUFFIX).and_then(|name| name.split_once("Z-"));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    parts.is_some_and(|(due, generation)| {
        due.len() == "20261223T180000".len()
            && due.split_once('T').is_some_and(|(day, time)| are_digits(day) && are_digits(time))
            && !generation.is_empty()
            && are_digits(generation)
    })
}

/// Writes the backup of `view` that was scheduled for `due`. Idempotent: an intact file that a
/// previous leader wrote but failed to record is reused.
///
/// # Errors
/// Fails if the backup cannot be written or fails verification when read back. A retry replaces the
/// file.
pub fn create_scheduled(
    store: &BlobStore,
    group: &ClusterIdentity,
    view: &StateView,
    due: TimestampMs,
) -> io::Result<CompletedBackup> {
    // Check that the store is mounted. Otherwise the backup would end up on a local disk, where it
    // would not be found.
    store.reach().map_err(io::Error::other)?;
    let folder = store.dir().join(FOLDER);
    let file = name(due, group.generation);
    let path = folder.join(&file);
    let made = |summary: BackupSummary| {
        let bytes = fs_err::metadata(&path)?.len();
        let saved = TimestampMs(summary.saved_ms.saturating_sub(summary.age_ms));
        Ok(CompletedBackup { due, saved, file: file.clone(), bytes })
    };
    if let Ok(summary) = verify_backup_file(&path) {
        return made(summary);
    }
    if !folder.is_dir() {
        fs_err::create_dir_all(&folder)?;
        fs_err::File::open(store.dir())?.sync_all()?;
    }
    for entry in fs_err::read_dir(&folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(ASIDE) {
            fs_err::remove_file(entry.path())?;
        }
    }
    let aside = folder.join(format!("{ASIDE}{}", ulid::Ulid::generate()));
    replace(&path, &aside, |file| write(store, group, view, 0, io::BufWriter::new(file)))?;
    made(verify_backup_file(&path).map_err(io::Error::other)?)
}

/// Removes old scheduled backups, retaining `keep` of them. Backups of earlier generations are
/// never removed, because the cluster may have been restored from the wrong backup.
pub fn prune(store: &BlobStore, group: &ClusterIdentity, keep: u32) -> Result<(), BackupError> {
    let mut own = list_in_store(store.dir())?;
    // Keep unreadable files: the error may be transient.
    let is_of_now = |one: &ListedBackup| one.order().is_some_and(|at| at.0 == group.generation);
    own.retain(|one| is_own(&one.path) && is_of_now(one));
    for old in backups_to_prune(&own, keep, |one| verify_backup_file(&one.path).is_ok()) {
        fs_err::remove_file(&old.path).map_err(BackupError::io(&old.path))?;
        tracing::info!(file = %old.path.display(), "old backup removed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runyard_datadir::blob_dir::remember;

    use super::*;

    #[test]
    fn backups_are_found_from_the_blobs_and_from_a_coordinators_own_directory() {
        let dir = tempfile::tempdir().expect("a folder");
        let (server, blobs) = (dir.path().join("server"), dir.path().join("server/blobs"));
        let backups = blobs.join(FOLDER);
        fs_err::create_dir_all(&backups).expect("made");
        for named in [&server, &blobs, &backups] {
            assert_eq!(resolve_backup_dir(named), backups, "{}", named.display());
        }
        let shared = dir.path().join("shared");
        fs_err::create_dir_all(shared.join(FOLDER)).expect("made");
        remember(&server, &shared).expect("written");
        assert_eq!(resolve_backup_dir(&server), shared.join(FOLDER));
        assert_eq!(resolve_backup_dir(dir.path()), dir.path());
    }
}
