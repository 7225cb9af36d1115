//! Creates, lists and prunes scheduled backups.
//!
//! They are plain files beside the blobs, in the store's directory or bucket. Any of them can be
//! restored without a running coordinator.
//!
//! A cluster's *generation* rises with each restore or recovery.

use std::io;
use std::path::{Path, PathBuf};

use runyard_blobs::BlobStore;
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_datadir::blob_dir::{parse_location, recorded_location};
use runyard_datadir::directory::local_blob_dir;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::v1::BackupFile;
use runyard_replication::StateView;
use runyard_state::entity::CompletedBackup;
use runyard_support::format_rfc3339;
use runyard_types::TimestampMs;

use crate::error::BackupError;
use crate::header::BackupSummary;
use crate::location::{BACKUP_SUFFIX, BackupDir};
use crate::schedule::backups_to_prune;
use crate::write::write;

/// Name of the backup directory inside the blob store.
const FOLDER: &str = "backups";

/// A backup file found in a directory.
#[derive(Debug)]
pub struct ListedBackup {
    pub path: PathBuf,
    pub bytes: u64,
    /// The summary from the backup's header, or the reason why the file is unusable.
    pub summary: Result<BackupSummary, BackupError>,
}

impl ListedBackup {
    fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns a sort key, `(generation, log index)`, that orders a cluster's backups independently
    /// of clocks.
    fn sort_key(&self) -> Option<(u64, u64)> {
        self.summary.as_ref().ok().map(|summary| (summary.generation, summary.log_index))
    }
}

impl From<ListedBackup> for BackupFile {
    fn from(listed: ListedBackup) -> Self {
        let ListedBackup { path, bytes, summary } = listed;
        let file = Self { file: path.display().to_string(), bytes, ..Self::default() };
        match summary {
            Ok(summary) => Self {
                saved_ms: summary.saved_ms.saturating_sub(summary.staleness_ms),
                index: summary.log_index,
                generation: summary.generation,
                runs: summary.runs,
                ..file
            },
            Err(error) => Self { trouble: error.to_string(), ..file },
        }
    }
}

pub(crate) fn scheduled_backups(store: &BlobStore) -> BackupDir {
    BackupDir::new(store.raw_files(), FOLDER)
}

/// Returns the backup directory for `dir`, which may be a blob store, a coordinator's data
/// directory, or the backup directory itself. It may be an `s3://` URL.
///
/// # Errors
/// Fails if the directory or the bucket cannot be read.
pub fn resolve_backup_dir(dir: &Path) -> Result<BackupDir, BackupError> {
    let location = parse_location(dir)?;
    let mut stores = vec![location.clone()];
    if let Some(dir) = location.folder() {
        fs_err::read_dir(dir).map_err(BackupError::io(dir))?;
        // If the data directory's blob store setting is unreadable, look in the data directory
        // itself.
        stores.extend(recorded_location(dir).ok().flatten());
        stores.push(BlobLocation::Folder(local_blob_dir(dir)));
    }

    for store in &stores {
        let candidate = BackupDir::new(&StoreFiles::from_environment(store)?, FOLDER);
        let exists = if candidate.is_local() {
            candidate.path().is_dir()
        } else {
            !candidate.names_and_sizes()?.is_empty()
        };
        if exists {
            return Ok(candidate);
        }
    }
    Ok(BackupDir::new(&StoreFiles::from_environment(&location)?, ""))
}

/// Lists the scheduled backups in `store`, like [`list`].
pub fn list_in_store(store: &BlobStore) -> Result<Vec<ListedBackup>, BackupError> {
    let dir = scheduled_backups(store);
    if dir.is_local() && !dir.path().is_dir() { Ok(Vec::new()) } else { list(&dir) }
}

/// Lists the backups in `dir`, newest first and unreadable ones last. Reads only their headers.
///
/// # Errors
/// Fails if the directory cannot be read, or a request to the bucket fails.
pub fn list(dir: &BackupDir) -> Result<Vec<ListedBackup>, BackupError> {
    let mut backups = Vec::new();
    for (name, bytes) in dir.names_and_sizes()? {
        match dir.read_summary(&name) {
            Err(unreachable @ BackupError::Blobs(_)) => return Err(unreachable),
            summary => backups.push(ListedBackup { path: dir.path().join(name), bytes, summary }),
        }
    }

    backups.sort_by_key(|backup| std::cmp::Reverse(backup.sort_key()));
    Ok(backups)
}

/// Returns the file name of the backup scheduled for `due`. The name includes the generation, so
/// that a restored or recovered cluster never overwrites backups of an earlier generation.
fn scheduled_file_name(due: TimestampMs, generation: u64) -> String {
    let due = format_rfc3339(due).replace(['-', ':'], "");
    format!("{due}-{generation}{BACKUP_SUFFIX}")
}

/// Returns whether the file is named like a scheduled backup. Other files are never pruned.
fn is_scheduled_name(name: &str) -> bool {
    let parts = name.strip_suffix(BACKUP_SUFFIX).and_then(|name| name.split_once("Z-"));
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
    identity: &ClusterIdentity,
    view: &StateView,
    due: TimestampMs,
) -> io::Result<CompletedBackup> {
    // Check that the store is mounted. Otherwise the backup would end up on a local disk, where it
    // would not be found.
    store.check_reachable().map_err(io::Error::other)?;

    let dir = scheduled_backups(store);
    let file = scheduled_file_name(due, identity.generation);
    let summary = match dir.verify(&file) {
        Ok(summary) => summary,
        Err(_) => {
            dir.remove_unfinished(|_| true)?;
            let staleness_ms = 0;
            dir.create(&file, |out| write(store, identity, view, staleness_ms, out))?;
            dir.verify(&file).map_err(io::Error::other)?
        }
    };

    let bytes = dir.size(&file).map_err(io::Error::other)?;
    let saved = TimestampMs(summary.saved_ms.saturating_sub(summary.staleness_ms));
    Ok(CompletedBackup { due, saved, file, bytes })
}

/// Removes old scheduled backups, retaining `keep` of them. Backups of earlier generations are
/// never removed, because the cluster may have been restored from the wrong backup.
pub fn prune(store: &BlobStore, identity: &ClusterIdentity, keep: u32) -> Result<(), BackupError> {
    let dir = scheduled_backups(store);
    let mut backups = list_in_store(store)?;
    // Keep unreadable files: the error may be transient.
    let is_current_generation = |backup: &ListedBackup| {
        backup.sort_key().is_some_and(|(generation, _)| generation == identity.generation)
    };
    backups.retain(|backup| is_scheduled_name(backup.name()) && is_current_generation(backup));

    let expired = backups_to_prune(&backups, keep, |backup| dir.verify(backup.name()).is_ok());
    expired.iter().try_for_each(|backup| dir.remove(backup.name()))
}

#[cfg(test)]
mod tests {
    use runyard_datadir::blob_dir::record_location;

    use super::*;

    #[test]
    fn backups_are_found_from_the_blobs_and_from_a_coordinators_own_directory() {
        let dir = tempfile::tempdir().expect("a folder");
        let (server, blobs) = (dir.path().join("server"), dir.path().join("server/blobs"));
        let backups = blobs.join(FOLDER);
        fs_err::create_dir_all(&backups).expect("made");
        let resolved = |dir: &Path| resolve_backup_dir(dir).expect("it is readable").path();
        for named in [&server, &blobs, &backups] {
            assert_eq!(resolved(named), backups, "{}", named.display());
        }
        let shared = dir.path().join("shared");
        fs_err::create_dir_all(shared.join(FOLDER)).expect("made");
        record_location(&server, &BlobLocation::Folder(shared.clone())).expect("written");
        assert_eq!(resolved(&server), shared.join(FOLDER));
        assert_eq!(resolved(dir.path()), dir.path());
        resolve_backup_dir(&dir.path().join("typo")).expect_err("it does not exist");
    }
}
