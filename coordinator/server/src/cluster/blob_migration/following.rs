//! Every coordinator's part of a move: restarts with the new store once the move is committed.

use std::sync::PoisonError;
use std::time::Duration;

use runyard_datadir::blob_dir::{parse_location, remember_move};
use runyard_datadir::shared_blob_dir::connect;
use runyard_state::entity::BlobMoveStatus;
use runyard_support::error_chain;

use super::blocking;
use crate::cluster::context::ClusterContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the coordinator stops.
pub(crate) async fn follow_moves(ctx: ClusterContext) {
    let moving = &ctx.blob_migration;
    let following = async {
        loop {
            while !moving.is_outdated(&ctx.replicated.local_view().state) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let (own, moved) = (ctx.clone(), ctx.replicated.local_view().state.blob_move.clone());
            match blocking("switch to the new blob store", move || adopt(&own, &moved)).await {
                Ok(()) => return moving.restart(),
                Err(why) => {
                    tracing::error!(%why, "the blobs have been moved, but their new store is unusable; will retry");
                    *moving.follow_failure.lock().unwrap_or_else(PoisonError::into_inner) =
                        Some(why);
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    // Cancel-safe: the next start repeats an interrupted switch.
    moving.stop.run_until_cancelled(following).await;
}

/// Marks the new store as complete, and records it for the next start. Blocks.
fn adopt(ctx: &ClusterContext, moved: &BlobMoveStatus) -> Result<(), String> {
    let to = parse_location(moved.to.as_ref()).map_err(|error| error_chain(&error))?;
    let setup = ctx.blob_migration.setup(&ctx.group.id, moved.number);
    connect(&to)
        .and_then(|files| setup.check_claimed(&files).and_then(|()| setup.finish(&files)))
        .map_err(|error| error_chain(&error))?;
    remember_move(setup.home, ctx.store.location(), &to, moved.number)
        .map_err(|error| error_chain(&error))?;
    tracing::info!(%to, "the blobs have been moved; restarting with the new blob store");
    Ok(())
}
