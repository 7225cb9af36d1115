//! The marker files that say which cluster owns a shared blob store, and which migration
//! (`runyard cluster move-blobs`) filled it.
//!
//! ```text
//! group          the cluster's ID; a coordinator that does not see it is looking at another store
//! coming/group   the same, while blobs are being copied here
//! move           the sequence number of the migration from another shared store to this one
//! ```

use std::path::Path;

use runyard_blobs::StoreError;
use runyard_blobs::store::{ROLL_CALL_FILES, StoreFiles};

const OWNER: &str = "group";
pub(crate) const INCOMING_DIR: &str = "coming";
const INCOMING_OWNER: &str = "coming/group";
const MIGRATION_NUMBER: &str = "move";
/// The names in the top directory of a store.
const STORE_ENTRIES: [&str; 13] = [
    OWNER,
    INCOMING_DIR,
    MIGRATION_NUMBER,
    "format",
    "lock",
    "writers",
    "probe",
    "projects",
    "backups",
    "saved-backups",
    "audit",
    "traffic",
    "credentials",
];

/// What a store's markers say about its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StoreOwnership {
    Ours,
    /// The store belongs to this cluster, but the copy into it is incomplete.
    Incoming,
    /// The store belongs to the cluster with this ID.
    Other(String),
    Unclaimed,
}

pub(crate) fn ownership(
    files: &StoreFiles,
    cluster_id: &str,
) -> Result<StoreOwnership, StoreError> {
    // Another coordinator may replace the second marker with the first between two reads.
    for name in [OWNER, INCOMING_OWNER, OWNER] {
        let Some(marker) = files.get(name)? else { continue };
        return Ok(match String::from_utf8_lossy(&marker).trim() {
            owner if owner != cluster_id => StoreOwnership::Other(owner.chars().take(64).collect()),
            _ if name == OWNER => StoreOwnership::Ours,
            _ => StoreOwnership::Incoming,
        });
    }
    Ok(StoreOwnership::Unclaimed)
}

/// Returns a name in the top directory that is no part of a blob store, if there is one.
pub(crate) fn foreign_entry(files: &StoreFiles) -> Result<Option<String>, StoreError> {
    let names = files.list("")?.into_iter().map(|file| file.name);
    let is_known = |name: &str| STORE_ENTRIES.contains(&name) || ROLL_CALL_FILES.contains(&name);
    Ok(names.chain(files.list_dirs("")?).find(|name| !is_known(name)))
}

/// Marks the store as the target of a copy.
pub(crate) fn mark_incoming(files: &StoreFiles, cluster_id: &str) -> Result<(), StoreError> {
    files.put(INCOMING_OWNER, format!("{cluster_id}\n"))
}

/// Marks the store as complete. Several coordinators may do this at once.
pub(crate) fn mark_owned(
    files: &StoreFiles,
    cluster_id: &str,
    migration_number: u64,
) -> Result<(), StoreError> {
    if migration_number > read_migration_number(files)? {
        files.put(MIGRATION_NUMBER, format!("{migration_number}\n"))?;
    }
    files.put(OWNER, format!("{cluster_id}\n"))?;

    // Best effort: the staging directory is no longer read.
    match files.location().folder() {
        Some(dir) => drop(fs_err::remove_dir_all(dir.join(INCOMING_DIR))),
        None => drop(files.delete(INCOMING_OWNER)),
    }
    Ok(())
}

/// Returns the sequence number of the migration that filled the store, or 0 if there was none.
pub fn read_migration_number(files: &StoreFiles) -> Result<u64, StoreError> {
    let marker = files.get(MIGRATION_NUMBER)?;
    Ok(marker.and_then(|text| String::from_utf8_lossy(&text).trim().parse().ok()).unwrap_or(0))
}

/// Returns whether the store belongs to cluster `cluster_id` and is complete.
pub fn is_owned_by(files: &StoreFiles, cluster_id: &str) -> Result<bool, StoreError> {
    Ok(ownership(files, cluster_id)? == StoreOwnership::Ours)
}

/// Returns whether `dir` is marked as some cluster's blob directory. If an expected marker is
/// missing, the directory is not mounted.
pub fn has_owner_marker(dir: &Path) -> bool {
    dir.join(OWNER).exists()
}
