//! Detects disk rollback by persisting the other coordinators' last known log progress in a file
//! next to the WAL.
//!
//! A disk that was restored to an older state looks intact to the peer that starts from it. Only
//! peers that heard from it earlier know that it lacks entries it once acknowledged. That knowledge
//! survives their restarts, and once the affected peer has been told, its restarts too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_transport::task::blocking;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::handshake::{PeerHandshakeError, PeerProgress};

/// Interval between writes of the file. A crash loses the updates since the last write.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Response header that tells the calling peer that its disk was rolled back.
const ROLLED_BACK_HEADER: &str = "runyard-put-back";

/// This coordinator's record of the other peers' log progress. A peer cannot vouch for its own log.
#[derive(Debug)]
pub struct PeerProgressStore {
    path: PathBuf,
    state: Mutex<PeerProgressState>,
    /// Serializes writes, so that the file never regresses.
    write_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct PeerProgressState {
    file: PeerProgressFile,
    /// Whether there are unsaved changes.
    is_dirty: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct PeerProgressFile {
    /// The cluster's generation. Progress recorded before a restore or recovery does not apply
    /// afterwards.
    generation: u64,
    peers: BTreeMap<u64, PeerProgress>,
    /// Peers whose last hello showed less progress than they had before.
    behind: BTreeSet<u64>,
    /// Why this coordinator no longer takes part, if other peers have seen more of its log than it
    /// has.
    #[serde(rename = "put_back")]
    rollback_reason: Option<String>,
}

impl PeerProgressStore {
    /// Loads the record for cluster `generation` from the coordinator's directory `dir`. A missing
    /// or unreadable file counts as empty, so that corruption does not prevent startup.
    pub(crate) fn open(dir: &Path, generation: u64) -> Self {
        let path = dir.join("heard.json");
        let file = match fs_err::read(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "failed to parse peer progress file");
                PeerProgressFile::default()
            }),
            Err(_) => PeerProgressFile::default(),
        };
        let file = if file.generation == generation {
            file
        } else {
            PeerProgressFile { generation, ..PeerProgressFile::default() }
        };

        Self {
            path,
            state: Mutex::new(PeerProgressState { file, is_dirty: false }),
            write_lock: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, PeerProgressState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Validates a peer's hello by calling `validate` with its last known progress, and records the
    /// result.
    pub(crate) fn record_hello(
        &self,
        peer: u64,
        validate: impl FnOnce(Option<PeerProgress>) -> Result<PeerProgress, PeerHandshakeError>,
    ) -> Result<(), PeerHandshakeError> {
        let mut state = self.state();
        let result = validate(state.file.peers.get(&peer).copied());
        let mut is_new_rollback = false;
        match &result {
            Ok(progress) => {
                state.file.behind.remove(&peer);
                state.file.peers.insert(peer, *progress);
            }
            Err(PeerHandshakeError::Behind { .. }) => {
                is_new_rollback = state.file.behind.insert(peer)
            }
            Err(_) => return result.map(drop),
        }
        state.is_dirty = true;
        drop(state);

        // Save immediately: the peer may never connect again, and operators learn of the rollback
        // from this record.
        if is_new_rollback {
            self.save();
        }
        result.map(drop)
    }

    /// Advances the index up to which a peer's log is both committed and durable.
    pub(crate) fn advance_index(&self, peer: u64, committed_index: u64) {
        let mut state = self.state();
        if let Some(progress) = state.file.peers.get_mut(&peer)
            && progress.committed_index < committed_index
        {
            progress.committed_index = committed_index;
            state.is_dirty = true;
        }
    }

    /// Returns whether a peer came back with less progress than it had before.
    pub(crate) fn is_disk_rolled_back(&self, peer: u64) -> bool {
        self.state().file.behind.contains(&peer)
    }

    /// Returns why this coordinator no longer takes part, if it was told that its disk was rolled
    /// back.
    pub(crate) fn rollback_reason(&self) -> Option<String> {
        self.state().file.rollback_reason.clone()
    }

    /// Records that this coordinator's disk was rolled back. Durable once it is
    /// [saved](Self::save).
    pub(crate) fn record_disk_rollback(&self, reason: &str) {
        let mut state = self.state();
        state.file.rollback_reason = Some(reason.to_owned());
        state.is_dirty = true;
    }

    /// Writes the file if there are unsaved changes. A failed write is retried on the next call.
    pub(crate) fn save(&self) {
        let _write_guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.state();
        if !std::mem::take(&mut state.is_dirty) {
            return;
        }
        let text = serde_json::to_string_pretty(&state.file)
            .expect("numbers and strings serialize to JSON");
        drop(state);

        if let Err(error) = runyard_transport::write_secret(&self.path, &text) {
            tracing::warn!(path = %self.path.display(), %error, "failed to save peer progress file");
            self.state().is_dirty = true;
        }
    }

    /// Saves periodically until `stop` is cancelled, then saves once more.
    pub async fn save_periodically(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let is_stopping =
                stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_none();
            let store = Arc::clone(&self);
            // This fails only if the runtime is shutting down.
            let _ = blocking(move || store.save()).await;
            if is_stopping {
                return;
            }
        }
    }
}

/// Builds the rejection sent to a peer whose disk was rolled back.
pub(crate) fn refusal(reason: String) -> Status {
    let mut status = Status::permission_denied(reason);
    status.metadata_mut().insert(ROLLED_BACK_HEADER, MetadataValue::from_static("1"));
    status
}

/// Returns whether `metadata` marks a rejection due to disk rollback.
pub(crate) fn is_refusal(metadata: &MetadataMap) -> bool {
    metadata.contains_key(ROLLED_BACK_HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: PeerProgress = PeerProgress { start_count: 3, term: 9, committed_index: 500 };

    fn behind(before: Option<PeerProgress>) -> Result<PeerProgress, PeerHandshakeError> {
        let now = PeerProgress { committed_index: 400, ..BEFORE };
        Err(PeerHandshakeError::Behind { peer: 2, before: before.expect("it is known"), now })
    }

    #[test]
    fn f6_recorded_peer_progress_survives_restart() {
        let dir = tempfile::tempdir().expect("a folder");
        let logs = PeerProgressStore::open(dir.path(), 1);
        logs.record_hello(2, |_| Ok(BEFORE)).expect("heard");
        logs.advance_index(2, 600);
        logs.advance_index(2, 550);
        logs.save();

        let again = PeerProgressStore::open(dir.path(), 1);
        let state = PeerProgress { committed_index: 600, ..BEFORE };
        let refused = again.record_hello(2, |before| {
            assert_eq!(before, Some(state));
            behind(before)
        });
        assert!(refused.is_err() && again.is_disk_rolled_back(2));
        assert!(PeerProgressStore::open(dir.path(), 1).is_disk_rolled_back(2));
        // A new generation has different logs.
        let new_store = PeerProgressStore::open(dir.path(), 2);
        new_store
            .record_hello(2, |before| before.map_or(Ok(BEFORE), |state| panic!("{state:?}")))
            .expect("heard");
    }

    #[test]
    fn f6_disk_rollback_flag_persists_until_new_cluster_generation() {
        let dir = tempfile::tempdir().expect("a folder");
        let logs = PeerProgressStore::open(dir.path(), 1);
        logs.record_disk_rollback("it has less");
        logs.save();
        assert_eq!(
            PeerProgressStore::open(dir.path(), 1).rollback_reason().as_deref(),
            Some("it has less")
        );
        assert_eq!(PeerProgressStore::open(dir.path(), 2).rollback_reason(), None);
        fs_err::write(dir.path().join("heard.json"), "{").expect("written");
        assert_eq!(PeerProgressStore::open(dir.path(), 1).rollback_reason(), None);
    }
}
