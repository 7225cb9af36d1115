//! What an operator does about a blob store that both a cluster and its restored copy can reach.

use std::path::Path;
use std::time::Duration;

use runyard_blobs::store::{RollCall, StoreFiles, StoreUse, reset_fence};
use runyard_datadir::blob_dir::{parse_location, recorded_location};
use runyard_datadir::directory;
use runyard_datadir::restored::{RestoreRecord, find_store_use, is_rehearsal};
use runyard_datadir::store_marker::is_owned_by;

use crate::error::BackupError;
use crate::restore::check_owner;

/// A short roll call is enough for a warning. The coordinator makes a thorough one when it starts.
const BRIEF_ROLL_CALL: RollCall =
    RollCall { timeout: Duration::from_millis(2_500), watches_probes: false };

/// Returns the evidence that the shared store of the restored directory `dir` is in use. Returns
/// `None` also if the store cannot be reached from here. Blocks.
pub fn restored_store_use(dir: &Path) -> Option<StoreUse> {
    let files = StoreFiles::from_environment(&recorded_location(dir).ok()??).ok()?;
    BRIEF_ROLL_CALL.run(&files).ok()?
}

/// Lets the cluster of the coordinator in `dir` write to its shared store again, after another
/// cluster took it over or a start found it in use. Returns the store's location. Blocks.
///
/// # Errors
/// Fails if any coordinator is using the store.
pub fn reclaim_store(dir: &Path) -> Result<String, BackupError> {
    let (identity, _) = directory::load_identity_and_ca(dir)?;
    check_owner(dir)?;
    if is_rehearsal(dir)? {
        return Err(BackupError::Rehearsal { dir: dir.to_owned() });
    }

    let no_store = || BackupError::NoSharedStore { dir: dir.to_owned() };
    let record = RestoreRecord::load(dir)?;
    // A refused start has not recorded the location that `--blobs` gave it.
    let location = match record.as_ref().and_then(|record| record.refused_store.as_ref()) {
        Some(refused) => parse_location(Path::new(refused))?,
        None => recorded_location(dir)?.ok_or_else(no_store)?,
    };
    let files = StoreFiles::from_environment(&location)?;
    if !is_owned_by(&files, &identity.cluster_id)? {
        return Err(no_store());
    }

    // A copy that was restored by release 0.2 shows itself only by its probes.
    let may_be_release_0_2 = true;
    if let Some(evidence) = find_store_use(&files, may_be_release_0_2)? {
        return Err(BackupError::StoreInUse { store: location.to_string(), evidence });
    }

    reset_fence(&files)?;
    if let Some(record) = record {
        RestoreRecord { refused_store: None, ..record }.save(dir)?;
    }
    Ok(location.to_string())
}
