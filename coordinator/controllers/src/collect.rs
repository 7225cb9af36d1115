//! The collection controller: deletes unreferenced blobs, on a schedule and on request.
//!
//! The blob store carries out the steps. This module orders them against the replicated state; see
//! `docs/design/collection.md`.
//!
//! A pack is *condemned* once the replicated state records that it is to be deleted.

pub mod condemned;
mod grace;
mod pause_point;
mod steps;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

pub(crate) use runyard_blobs::store::CollectReport;
use runyard_blobs::store::CollectionMode;
use runyard_types::ProjectName;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::context::ControllerContext;
pub use grace::DEFAULT_GRACE;

/// Delay of a leader's first collection, which lets interrupted uploads finish first.
const FIRST_DELAY: Duration = Duration::from_secs(600);
/// Minimum pause between scheduled collections.
const INTERVAL: Duration = Duration::from_secs(3600);
/// The pause is also at least this multiple of a collection's duration.
const PAUSE_FACTOR: u32 = 10;
/// One in this many scheduled collections is thorough, in a project with captured data.
const THOROUGH_ROUNDS: u64 = 24;

/// Says why nothing is collected, and how to change that.
pub const COLLECTION_IS_OFF: &str = "collection is off, because this cluster has never had it on and its older backups \
     protect no files; once you need none of them, turn it on with `runyard cluster finalize`";

/// The options of a requested collection.
#[derive(Debug, Clone, Copy, Default)]
pub struct CollectOptions {
    pub dry_run: bool,
    /// How long unreferenced data is spared after its last use. The default is a day.
    pub grace: Option<Duration>,
}

/// Collects a project, once any running collection has ended.
///
/// # Errors
/// Fails while collection is off, while the blobs are being moved, and if it cannot tell
/// what is live.
///
/// # Cancel safety
/// Dropping the future stops the collection. The next one finishes its deletions.
pub async fn collect_now(
    ctx: &ControllerContext,
    project: &ProjectName,
    options: CollectOptions,
) -> Result<CollectReport, Status> {
    let mode = if options.dry_run { CollectionMode::DryRun } else { CollectionMode::Thorough };
    collect(ctx, project, mode, options.grace.unwrap_or(DEFAULT_GRACE)).await
}

/// Finishes earlier leaders' deletions, then collects all projects regularly, until `stop` is
/// cancelled.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    let schedule = async {
        // A new leader may serve before its index of the blob store is complete.
        while ctx.store.check_caught_up().is_err() {
            tokio::time::sleep(crate::RETRY_INTERVAL).await;
        }
        condemned::finish_deletions(&ctx).await;

        if !ctx.replicated.local_view().state.is_collection_on() {
            tracing::warn!("{COLLECTION_IS_OFF}");
        }
        tokio::time::sleep(FIRST_DELAY).await;
        for round in 0_u64.. {
            let started_at = Instant::now();
            if ctx.replicated.local_view().state.is_collection_on() {
                for project in ctx.store.project_names() {
                    let has_captures = ctx.replicated.local_view().state.has_captures(&project);
                    let mode = scheduled_mode(round, has_captures);
                    // The failure has been logged, and does not concern other projects.
                    let _ = collect(&ctx, &project, mode, DEFAULT_GRACE).await;
                }
            } else {
                tracing::warn!("{COLLECTION_IS_OFF}");
            }
            tokio::time::sleep(INTERVAL.max(started_at.elapsed() * PAUSE_FACTOR)).await;
        }
    };

    // Cancel-safe: a collection may end at any step.
    stop.run_until_cancelled(schedule).await;
}

/// Expired rows must also leave the packs that are mostly live. A leader's first round is thorough,
/// so that frequent restarts do not prevent that.
fn scheduled_mode(round: u64, has_captures: bool) -> CollectionMode {
    if has_captures && round.is_multiple_of(THOROUGH_ROUNDS) {
        CollectionMode::Thorough
    } else {
        CollectionMode::Scheduled
    }
}

async fn collect(
    ctx: &ControllerContext,
    project: &ProjectName,
    mode: CollectionMode,
    grace: Duration,
) -> Result<CollectReport, Status> {
    let writable = ctx.store.raw_files().check_writable();
    writable.map_err(|error| Status::failed_precondition(error.to_string()))?;
    if mode != CollectionMode::DryRun && !ctx.replicated.local_view().state.is_collection_on() {
        return Err(Status::failed_precondition(COLLECTION_IS_OFF));
    }
    if !ctx.store.project_names().contains(project) {
        return Ok(CollectReport::default());
    }

    let started_at = Instant::now();
    let result = Box::pin(steps::run(ctx, project, mode, grace)).await;
    if mode == CollectionMode::DryRun {
        return result;
    }

    ctx.counters.collections.record(project, result.as_ref().ok());
    match &result {
        Ok(report) => tracing::info!(
            %project, report.live_bytes, report.spared_bytes, report.freed_bytes,
            report.copied_bytes, report.packs_deleted, report.packs_written,
            took = ?started_at.elapsed(), "collection finished"
        ),
        Err(status) => tracing::warn!(%project, error = status.message(), "collection failed"),
    }
    result
}
