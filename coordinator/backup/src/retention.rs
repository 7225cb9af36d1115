//! The backups whose blobs are protected from garbage collection: the scheduled ones, and a copy of
//! each that `runyard backup save` has recently downloaded.

use std::io;

use runyard_blobs::BlobStore;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::StateView;
use runyard_state::State;
use runyard_support::format_rfc3339;
use runyard_types::TimestampMs;

use crate::directory::scheduled_backups;
use crate::error::BackupError;
use crate::location::{BACKUP_SUFFIX, BackupDir};
use crate::verify::LoadedBackup;
use crate::write::write;

/// The blob store's directory for the copies of saved backups.
const FOLDER: &str = "saved-backups";
const PREFIX: &str = "until-";
/// How long the copy of a saved backup is kept.
const RETENTION_MS: u64 = 7 * 86_400_000;

fn saved_backups(store: &BlobStore) -> BackupDir {
    BackupDir::new(store.raw_files(), FOLDER)
}

/// Returns how the names of the copies that expire at `until` start. Names sort by that time.
fn name_prefix(until: TimestampMs) -> String {
    format!("{PREFIX}{}", format_rfc3339(until).replace(['-', ':'], ""))
}

fn is_expired(name: &str, now: TimestampMs) -> bool {
    name.starts_with(PREFIX) && name < name_prefix(now).as_str()
}

/// Says until when the backup `name` is kept and how to end that, if it is the copy of a saved one.
pub fn describe_saved_backup_end(name: &str) -> Option<String> {
    let date = name.strip_prefix(PREFIX)?;
    let (year, month, day) = (date.get(..4)?, date.get(4..6)?, date.get(6..8)?);
    Some(format!("{year}-{month}-{day}, or you delete it from {FOLDER}/ in the blob store"))
}

/// Stores a backup of `view`, so that its blobs are kept. Returns until when they are.
pub fn retain_saved_backup(
    store: &BlobStore,
    identity: &ClusterIdentity,
    view: &StateView,
    now: TimestampMs,
) -> io::Result<TimestampMs> {
    store.check_reachable().map_err(io::Error::other)?;

    let dir = saved_backups(store);
    let until = TimestampMs(now.0.saturating_add(RETENTION_MS));
    let name = format!("{}-{}{BACKUP_SUFFIX}", name_prefix(until), ulid::Ulid::generate());
    let staleness_ms = 0;
    dir.create(&name, |out| write(store, identity, view, staleness_ms, out))?;
    dir.verify(&name).map_err(io::Error::other)?;
    Ok(until)
}

/// Removes the copies of saved backups whose time is up.
pub fn prune_saved_backup_copies(store: &BlobStore, now: TimestampMs) -> Result<(), BackupError> {
    let dir = saved_backups(store);
    dir.remove_unfinished(|name| is_expired(name, now)).map_err(BackupError::io(&dir.path()))?;

    let names = dir.names_and_sizes()?;
    names
        .iter()
        .filter(|(name, _)| is_expired(name, now))
        .try_for_each(|(name, _)| dir.remove(name))
}

/// Visits the name and state of every kept backup, with one state in memory at a time.
///
/// # Errors
/// Fails if a backup that could be restored may have been left out. Corrupt files are skipped.
pub fn for_each_retained_state(
    store: &BlobStore,
    mut visit: impl FnMut(&str, &State),
) -> Result<(), BackupError> {
    for dir in [scheduled_backups(store), saved_backups(store)] {
        for (name, _) in dir.names_and_sizes()? {
            if let Some(state) = read_state(&dir, &name)? {
                visit(&name, &state);
            }
        }
    }

    // An unmounted store would have looked empty, so check that it is reachable.
    Ok(store.check_reachable()?)
}

/// Returns `None` if the backup is corrupt or has been pruned.
fn read_state(dir: &BackupDir, name: &str) -> Result<Option<State>, BackupError> {
    use BackupError::{Damaged, NotABackup};
    let read = || dir.open(name).and_then(LoadedBackup::decode);
    let loaded = match read() {
        // The damage may have happened in transit.
        Err(Damaged { .. } | NotABackup { .. }) => read(),
        loaded => loaded,
    };

    match loaded {
        Ok(loaded) => Ok(Some(loaded.state)),
        Err(error @ (Damaged { .. } | NotABackup { .. })) => {
            tracing::warn!(%error, "a corrupt backup keeps no blobs");
            Ok(None)
        }
        Err(error) if dir.names_and_sizes()?.iter().any(|(listed, _)| listed == name) => Err(error),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copy_of_a_saved_backup_has_a_date_and_a_remedy() {
        let end =
            describe_saved_backup_end(&name_prefix(TimestampMs(RETENTION_MS))).expect("saved");
        assert!(end.starts_with("1970-01-08, ") && end.contains("saved-backups/"), "{end}");
        assert_eq!(describe_saved_backup_end("19700108T000000Z.backup"), None);
    }
}
