//! The leader's part of a move: copies the blobs, and switches to the copy.

use std::time::Duration;

use runyard_blobs::store::{BlobLocation, StoreCopy, StoreFiles};
use runyard_datadir::blob_dir::remember;
use runyard_state::{Command, RecordBlobMove};
use runyard_support::error_chain;

use super::blocking;
use super::checks::{check_peers, claim};
use crate::cluster::context::ClusterContext;

/// Maximum number of bytes left to copy while nothing can be written.
const REST_MAX: u64 = 256 << 20;
/// Maximum number of copy rounds. If more than `REST_MAX` is written during every round, the
/// remainder never shrinks.
const ROUNDS_MAX: usize = 8;
/// Attempts at the last round, which fails if a write in progress replaces a journal.
const LAST_ROUND_TRIES: usize = 3;
/// How long the last round waits for backups that are being stored.
const BACKUPS_MAX: Duration = Duration::from_secs(60);

/// One attempt at a move, which belongs to one term of this coordinator.
#[derive(Debug, Clone)]
struct MoveAttempt {
    ctx: ClusterContext,
    term: u64,
    to: BlobLocation,
}

/// Moves the blobs to `to`, and leaves the reason of a failure for the next request.
pub(super) async fn carry(ctx: ClusterContext, to: BlobLocation) {
    let attempt = MoveAttempt { term: ctx.replicated.status().term, ctx, to };
    let moving = &attempt.ctx.blob_migration;
    let _paused = attempt.ctx.store.pause_collection().await;
    match attempt.run().await {
        Ok(()) => moving.stop.cancelled().await,
        // The client repeats its request, and the next leader resumes the move.
        Err(_) if !attempt.is_current() => drop(moving.way().take()),
        Err(why) => {
            tracing::warn!(%why, "failed to move blobs");
            if let Some(way) = moving.way().as_mut() {
                way.failed = Some(why);
            }
        }
    }
}

impl MoveAttempt {
    /// On success, a restart is on its way. After an error, the blobs are in use where they were.
    async fn run(&self) -> Result<(), String> {
        let own = self.clone();
        let to = blocking("check the new blob store", move || claim(&own.ctx, &own.to)).await?;
        check_peers(&self.ctx, Some(&self.to)).await?;
        for _ in 0..ROUNDS_MAX {
            if self.copy(&to, true).await? < REST_MAX {
                break;
            }
        }
        let moving = &self.ctx.blob_migration;
        if !self.ctx.store.is_shared() {
            let (home, to) = (moving.home.clone(), self.to.clone());
            let record = move || remember(&home, &to).map_err(|error| error_chain(&error));
            blocking("record the new blob store", record).await?;
            tracing::info!(to = %self.to, "blobs copied; restarting with the new blob store");
            moving.restart();
            return Ok(());
        }
        // The copy may have taken hours.
        check_peers(&self.ctx, Some(&self.to)).await?;
        if let Err(why) = self.switch(&to).await {
            tracing::error!(%why, "failed to finish moving the blobs; restarting to write them again");
            let failure = RecordBlobMove::SetFailure(Some(why));
            // If this fails, the client's next request starts another attempt.
            let _ = self.record(failure).await;
            moving.restart();
        }
        Ok(())
    }

    fn is_current(&self) -> bool {
        let status = self.ctx.replicated.status();
        let leads = status.term == self.term && status.leader == Some(status.identity.peer);
        !self.ctx.blob_migration.stop.is_cancelled() && (leads || !self.ctx.store.is_shared())
    }

    /// Runs one round to its end, and returns the number of bytes copied.
    async fn copy(&self, to: &StoreFiles, in_use: bool) -> Result<u64, String> {
        let (own, to) = (self.clone(), to.clone());
        blocking("copy the blobs", move || {
            // A store that is not mounted would look empty.
            own.ctx.store.reach().map_err(|error| error_chain(&error))?;
            let copying = StoreCopy { from: own.ctx.store.side_files(), to: &to, in_use };
            let was_stopped = std::cell::Cell::new(false);
            let copied = copying.run(|progress| {
                if let Some(way) = own.ctx.blob_migration.way().as_mut() {
                    way.copied = progress;
                }
                was_stopped.set(was_stopped.get() || !own.is_current());
                !was_stopped.get()
            });
            match was_stopped.get() {
                true => Err("the leader changed or stopped".to_owned()),
                false => copied.map_err(|error| error_chain(&error)),
            }
        })
        .await
    }

    /// Stops writing to the shared store, copies the remainder, and commits the move.
    async fn switch(&self, to: &StoreFiles) -> Result<(), String> {
        let store = &self.ctx.store;
        let own = self.clone();
        let flush = move || own.ctx.store.flush_actions().map_err(|error| error_chain(&error));
        if let Err(why) = blocking("upload the stage cache", flush).await {
            tracing::warn!(%why, "the newest entries of the stage cache are not moved");
        }
        // The coordinator restarts after this, so points must not wait in memory meanwhile.
        self.ctx.tracking.close().await;
        // An unacknowledged upload may still land in the old store and be missed by the copy, so
        // nothing may be reported as present from now on. Resigning does not lift this for a later
        // term.
        store.begin_catching_up(self.term + 1);
        store.resign(self.term);
        tokio::time::timeout(BACKUPS_MAX, store.wait_for_holds())
            .await
            .map_err(|_| "timed out waiting for a backup that is being stored".to_owned())?;
        let mut copied = self.copy(to, false).await;
        for _ in 1..LAST_ROUND_TRIES {
            if copied.is_err() && self.is_current() {
                copied = self.copy(to, false).await;
            }
        }
        copied?;
        let number = self.ctx.blob_migration.store_number + 1;
        let (from, to) = (store.location().to_string(), self.to.to_string());
        if let Err(why) = self.record(RecordBlobMove::Switch { number, from, to }).await {
            // The switch may be committed all the same, so this is not recorded as a failure.
            tracing::warn!(%why, "the move of the blobs may not have been recorded; restarting");
            self.ctx.blob_migration.restart();
        }
        Ok(())
    }

    /// Proposes `step`, unless another leader may have written blobs since this attempt began.
    async fn record(&self, step: RecordBlobMove) -> Result<(), String> {
        let replicated = self.ctx.replicated.in_term(self.term);
        let proposed = replicated.propose(Command::RecordBlobMove(step)).await;
        proposed.map(drop).map_err(|error| error.to_string())
    }
}
