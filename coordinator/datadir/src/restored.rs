//! The record of how a restored data directory may use the blob store, which the cluster that it was
//! copied from may still be using.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_blobs::StoreError;
use runyard_blobs::store::{RollCall, StoreFiles, StoreUse};
use serde::{Deserialize, Serialize};

use crate::directory::{remove_if_present, write_secret_file};
use crate::error::InitError;

/// How long to wait for an answer through a directory, whose lock has already shown no user.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for an answer through a bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to watch a bucket for release 0.2, which probes it every 60 to 65 seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(75);

/// What a restored cluster does about the blob store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreMode {
    /// Takes the store over, unless it is in use.
    Replace,
    /// Takes the store over once, even if it is in use.
    TakeOver,
    /// Only reads the store, and acts on nothing outside its own directory.
    Rehearse,
}

/// The contents of `restored.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub mode: RestoreMode,
    /// The generation that the restore began. The cluster's Raft terms are at least this high.
    pub generation: u64,
    /// The store that a start found in use. Later starts do not look again, because a supervisor
    /// would repeat them until one falls into a restart of the other cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_store: Option<String>,
    /// The backup's log index, until a start has repeated the revocations that came after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revocations_pending_after: Option<u64>,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("restored.json")
}

impl RestoreRecord {
    /// Returns the record, or `None` if the directory was not restored from a backup.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, InitError> {
        let path = path(data_dir);
        let text = match fs_err::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            result => result.map_err(InitError::io(&path))?,
        };
        let damaged =
            |error: serde_json::Error| InitError::Damaged { path, reason: error.to_string() };
        serde_json::from_slice(&text).map(Some).map_err(damaged)
    }

    /// Writes the record durably.
    pub fn save(&self, data_dir: &Path) -> Result<(), InitError> {
        let path = path(data_dir);
        let text =
            serde_json::to_string(self).map_err(|error| InitError::io(&path)(error.into()))?;
        write_secret_file(&path, &text)
    }
}

/// Returns whether the directory holds a rehearsal.
pub fn is_rehearsal(data_dir: &Path) -> Result<bool, InitError> {
    Ok(RestoreRecord::load(data_dir)?.is_some_and(|record| record.mode == RestoreMode::Rehearse))
}

/// Uses up the permission to take over a store that is in use, once the cluster has become its writer.
/// The other cluster may reclaim the store, and must not lose it again at this one's next start.
pub fn spend_take_over(data_dir: &Path) -> Result<(), InitError> {
    match RestoreRecord::load(data_dir)? {
        Some(record) if record.mode == RestoreMode::TakeOver => {
            RestoreRecord { mode: RestoreMode::Replace, ..record }.save(data_dir)
        }
        _ => Ok(()),
    }
}

pub(crate) fn remove_record(data_dir: &Path) -> Result<(), InitError> {
    remove_if_present(&path(data_dir))
}

/// Returns the evidence that a coordinator is using the store, if there is any. `may_be_release_0_2`
/// makes the search in a bucket take over a minute. Blocks.
pub fn find_store_use(
    files: &StoreFiles,
    may_be_release_0_2: bool,
) -> Result<Option<StoreUse>, StoreError> {
    let timeout = match (files.location().folder(), may_be_release_0_2) {
        (Some(_), _) => DIRECTORY_TIMEOUT,
        (None, false) => BUCKET_TIMEOUT,
        (None, true) => PROBE_TIMEOUT,
    };

    tracing::info!(store = %files.location(), ?timeout, "checking that the blob store is not in use");
    RollCall { timeout, watches_probes: may_be_release_0_2 }.run(files)
}
