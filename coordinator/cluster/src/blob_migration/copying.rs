//! The leader's part of a blob store migration (a "move"): copies the blobs, and switches to the copy.

use std::time::Duration;

use runyard_blobs::store::{BlobLocation, StoreCopy, StoreFiles};
use runyard_datadir::blob_dir::record_location;
use runyard_state::{Command, RecordBlobMove};
use runyard_support::error_chain;

use super::checks::{check_peers, claim_target};
use super::run_step;
use crate::context::ClusterContext;

/// Maximum number of bytes left to copy while nothing can be written.
const REMAINDER_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of copy rounds. If more than `REMAINDER_BYTES_MAX` is written during every round, the
/// remainder never shrinks.
const ROUNDS_MAX: usize = 8;
/// Attempts at the last round, which fails if a write in progress replaces a journal.
const LAST_ROUND_TRIES: usize = 3;
/// How long the last round waits for backups that are being stored.
const BACKUP_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// One attempt at a move, which belongs to one term of this coordinator.
#[derive(Debug, Clone)]
struct MoveAttempt {
    ctx: ClusterContext,
    term: u64,
    target: BlobLocation,
}

/// Moves the blobs to `target`, and leaves the reason of a failure for the next request.
pub(super) async fn run_move(ctx: ClusterContext, target: BlobLocation) {
    let attempt = MoveAttempt { term: ctx.replicated.raft_status().term, ctx, target };
    let migration = &attempt.ctx.blob_migration;
    let _collection_pause = attempt.ctx.store.pause_collection().await;
    match attempt.run().await {
        Ok(()) => migration.stop.cancelled().await,
        // The client repeats its request, and the next leader resumes the move.
        Err(_) if !attempt.is_current() => drop(migration.progress().take()),
        Err(reason) => {
            tracing::warn!(why = %reason, "failed to move blobs");
            if let Some(progress) = migration.progress().as_mut() {
                progress.failure = Some(reason);
            }
        }
    }
}

impl MoveAttempt {
    /// On success, a restart is on its way. After an error, the blobs are in use where they were.
    async fn run(&self) -> Result<(), String> {
        let attempt = self.clone();
        let target_files = run_step("check the new blob store", move || {
            claim_target(&attempt.ctx, &attempt.target)
        })
        .await?;
        check_peers(&self.ctx, Some(&self.target)).await?;

        let is_source_in_use = true;
        for _ in 0..ROUNDS_MAX {
            if self.copy(&target_files, is_source_in_use).await? < REMAINDER_BYTES_MAX {
                break;
            }
        }

        let migration = &self.ctx.blob_migration;
        if !self.ctx.store.is_shared() {
            let data_dir = migration.data_dir.clone();
            let target = self.target.clone();
            let record =
                move || record_location(&data_dir, &target).map_err(|error| error_chain(&error));
            run_step("record the new blob store", record).await?;
            tracing::info!(to = %self.target, "blobs copied; restarting with the new blob store");
            migration.restart();
            return Ok(());
        }

        // The copy may have taken hours.
        check_peers(&self.ctx, Some(&self.target)).await?;
        if let Err(reason) = self.switch(&target_files).await {
            tracing::error!(why = %reason, "failed to finish moving the blobs; restarting to write them again");
            let failure = RecordBlobMove::SetFailure(Some(reason));
            // If this fails, the client's next request starts another attempt.
            let _ = self.record(failure).await;
            migration.restart();
        }
        Ok(())
    }

    fn is_current(&self) -> bool {
        let status = self.ctx.replicated.raft_status();
        let is_leader = status.term == self.term && status.leader == Some(status.identity.peer);
        !self.ctx.blob_migration.stop.is_cancelled() && (is_leader || !self.ctx.store.is_shared())
    }

    /// Runs one round to its end, and returns the number of bytes copied.
    async fn copy(&self, target_files: &StoreFiles, in_use: bool) -> Result<u64, String> {
        let attempt = self.clone();
        let target_files = target_files.clone();
        run_step("copy the blobs", move || {
            // A store that is not mounted would look empty.
            attempt.ctx.store.check_reachable().map_err(|error| error_chain(&error))?;

            let store_copy = StoreCopy {
                from: attempt.ctx.store.raw_files(),
                to: &target_files,
                is_source_in_use: in_use,
            };
            let was_stopped = std::cell::Cell::new(false);
            let result = store_copy.run(|copied| {
                if let Some(progress) = attempt.ctx.blob_migration.progress().as_mut() {
                    progress.copied = copied;
                }
                was_stopped.set(was_stopped.get() || !attempt.is_current());
                !was_stopped.get()
            });
            if was_stopped.get() {
                Err("the leader changed or stopped".to_owned())
            } else {
                result.map_err(|error| error_chain(&error))
            }
        })
        .await
    }

    /// Stops writing to the shared store, copies the remainder, and commits the move.
    async fn switch(&self, target_files: &StoreFiles) -> Result<(), String> {
        let store = &self.ctx.store;
        let attempt = self.clone();
        let flush =
            move || attempt.ctx.store.flush_stage_cache().map_err(|error| error_chain(&error));
        if let Err(reason) = run_step("upload the stage cache", flush).await {
            tracing::warn!(why = %reason, "the newest entries of the stage cache are not moved");
        }

        // The coordinator restarts after this, so MLflow metric points must not be buffered meanwhile.
        self.ctx.tracking.close().await;
        // An unacknowledged upload may still land in the old store and be missed by the copy, so
        // no blob may be reported as present from now on. A store that is catching up reports none.
        // Use the next term, because resigning ends the catch-up of this one.
        store.begin_catching_up(self.term + 1);
        store.resign(self.term);
        tokio::time::timeout(BACKUP_WAIT_TIMEOUT, store.wait_for_collection_holds())
            .await
            .map_err(|_| "timed out waiting for a backup that is being stored".to_owned())?;

        let is_source_in_use = false;
        let mut result = self.copy(target_files, is_source_in_use).await;
        for _ in 1..LAST_ROUND_TRIES {
            if result.is_err() && self.is_current() {
                result = self.copy(target_files, is_source_in_use).await;
            }
        }
        result?;

        let number = self.ctx.blob_migration.store_number + 1;
        let from = store.location().to_string();
        let to = self.target.to_string();
        if let Err(reason) = self.record(RecordBlobMove::Switch { number, from, to }).await {
            // The switch may be committed all the same, so this is not recorded as a failure.
            tracing::warn!(why = %reason, "the move of the blobs may not have been recorded; restarting");
            self.ctx.blob_migration.restart();
        }
        Ok(())
    }

    /// Proposes `step`, unless another leader may have written blobs since this attempt began.
    async fn record(&self, step: RecordBlobMove) -> Result<(), String> {
        let replicated = self.ctx.replicated.in_term(self.term);
        let proposal_result = replicated.propose(Command::RecordBlobMove(step)).await;
        proposal_result.map(drop).map_err(|error| error.to_string())
    }
}
