//! What a coordinator knows in memory about a move of the blobs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use runyard_blobs::store::CopyProgress;
use runyard_datadir::shared_blob_dir::SharedDirSetup;
use runyard_state::State;
use tokio_util::sync::CancellationToken;

/// The state of this coordinator's blob migration, if one is in progress.
#[derive(Debug)]
pub struct BlobMigration {
    pub(crate) data_dir: PathBuf,
    /// The address on which the coordinator will listen for peers after the migration.
    pub(crate) peer_listen: SocketAddr,
    /// Cancelling this stops the coordinator.
    pub(crate) stop: CancellationToken,
    pub(crate) started_at: Instant,
    /// The sequence number of the migration that filled the store in use; 0 if none is recorded.
    pub(crate) store_number: u64,
    progress: Mutex<Option<MigrationProgress>>,
    /// Why this coordinator cannot follow a committed move.
    pub(crate) follow_failure: Mutex<Option<String>>,
    wants_restart: AtomicBool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct MigrationProgress {
    pub(crate) target: String,
    pub(crate) copied: CopyProgress,
    /// The error that ended the migration; reported once.
    pub(crate) failure: Option<String>,
}

impl BlobMigration {
    pub fn new(data_dir: PathBuf, peer_listen: SocketAddr, stop: CancellationToken) -> Self {
        Self {
            data_dir,
            peer_listen,
            stop,
            started_at: Instant::now(),
            store_number: 0,
            progress: Mutex::default(),
            follow_failure: Mutex::default(),
            wants_restart: AtomicBool::new(false),
        }
    }

    pub fn with_store_number(self, store_number: u64) -> Self {
        Self { store_number, ..self }
    }

    /// Records that startup failed to copy the remainder. `startup_failure` holds the target and the error,
    /// which the next migration request receives.
    pub fn with_startup_failure(self, startup_failure: Option<(String, String)>) -> Self {
        let progress = startup_failure.map(|(target, reason)| MigrationProgress {
            target,
            failure: Some(reason),
            ..Default::default()
        });
        Self { progress: Mutex::new(progress), ..self }
    }

    /// Returns whether the coordinator stopped in order to restart.
    pub fn wants_restart(&self) -> bool {
        self.wants_restart.load(Ordering::Acquire)
    }

    /// Returns whether the blobs have left the store that this coordinator has open.
    pub fn is_open_store_outdated(&self, state: &State) -> bool {
        state.blob_move.number > self.store_number
    }

    pub(crate) fn restart(&self) {
        // A coordinator that is being stopped for another reason stays stopped.
        if !self.stop.is_cancelled() {
            self.wants_restart.store(true, Ordering::Release);
            self.stop.cancel();
        }
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Option<MigrationProgress>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a migration as in progress. Returns `false` if one already was.
    pub(crate) fn begin(&self, target: String) -> bool {
        let mut progress = self.progress();
        let is_first = progress.is_none();
        progress.get_or_insert(MigrationProgress { target, ..Default::default() });
        is_first
    }

    /// Returns the setup that reads and writes the markers of a move's target.
    pub(crate) fn shared_dir_setup<'a>(
        &'a self,
        cluster_id: &'a str,
        move_number: u64,
    ) -> SharedDirSetup<'a> {
        SharedDirSetup {
            data_dir: &self.data_dir,
            cluster_id,
            is_sole_member: true,
            state_references_blobs: true,
            migration_number: move_number,
        }
    }
}
