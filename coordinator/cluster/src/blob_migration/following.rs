//! Every coordinator's part of a blob store migration (a "move"): restarts with the new store once
//! the move is committed.

use std::sync::PoisonError;
use std::time::Duration;

use runyard_datadir::blob_dir::{parse_location, record_blob_migration};
use runyard_datadir::shared_blob_dir::connect;
use runyard_state::entity::BlobMoveStatus;
use runyard_support::error_chain;

use super::run_step;
use crate::context::ClusterContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the coordinator stops.
pub async fn follow_blob_migrations(ctx: ClusterContext) {
    let migration = &ctx.blob_migration;
    let follow_loop = async {
        loop {
            while !migration.is_open_store_outdated(&ctx.replicated.local_view().state) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }

            let step_ctx = ctx.clone();
            let blob_move = ctx.replicated.local_view().state.blob_move.clone();
            match run_step("switch to the new blob store", move || {
                adopt_new_store(&step_ctx, &blob_move)
            })
            .await
            {
                Ok(()) => return migration.restart(),
                Err(reason) => {
                    tracing::error!(why = %reason, "the blobs have been moved, but their new store is unusable; will retry");
                    *migration.follow_failure.lock().unwrap_or_else(PoisonError::into_inner) =
                        Some(reason);
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };

    // Cancel-safe: the next start repeats an interrupted switch.
    migration.stop.run_until_cancelled(follow_loop).await;
}

/// Marks the new store as complete, and records it for the next start. Blocks.
fn adopt_new_store(ctx: &ClusterContext, blob_move: &BlobMoveStatus) -> Result<(), String> {
    let target = parse_location(blob_move.to.as_ref()).map_err(|error| error_chain(&error))?;
    let setup = ctx.blob_migration.shared_dir_setup(&ctx.identity.cluster_id, blob_move.number);
    connect(&target)
        .and_then(|files| {
            setup.check_claimed(&files).and_then(|()| setup.mark_as_cluster_store(&files))
        })
        .map_err(|error| error_chain(&error))?;

    record_blob_migration(setup.data_dir, ctx.store.location(), &target, blob_move.number)
        .map_err(|error| error_chain(&error))?;
    tracing::info!(to = %target, "the blobs have been moved; restarting with the new blob store");
    Ok(())
}
