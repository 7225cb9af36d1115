//! Runs the steps of one garbage collection of the blob store, in the order that makes it safe.
//!
//! A request that adds a reference to a blob holds a guard, which protects the blob until then.
//!
//! A pack is *condemned* once the replicated state records that it is to be deleted. Only tests
//! stop at a `pause_point`.
//!
//! A root's `keeper` is what refers to it. To *evict* a pack is to remove it from the index.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::store::{
    CollectError, CollectReport, Collection, CollectionMode, RootShape, WalkError,
};
use runyard_mlflow::tracking;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::{BlobShape, RetentionRules, State};
use runyard_support::{error_chain, wall_ms};
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName, TimestampMs};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::grace::grace_period;
use super::{condemned, pause_point};
use crate::context::ControllerContext;
use crate::storage_roots::{self, StorageRoot};

/// Names the operation in the error about a panicked step.
const OPERATION: &str = "collect blobs";

pub(super) async fn run(
    ctx: &ControllerContext,
    project: &ProjectName,
    mode: CollectionMode,
    grace: Duration,
) -> Result<CollectReport, Status> {
    let permit = ctx.store.acquire_collection_permit().await.map_err(collect_error_status)?;
    if mode != CollectionMode::DryRun {
        condemned::delete_all(ctx, project).await?;
        // A full disk rejects this command. What has expired earlier can still be collected.
        if let Err(error) = storage_roots::expire(&ctx.replicated, project).await {
            tracing::warn!(%project, error = error.message(), "failed to expire old data");
        }
        let keep_deleted = if grace.is_zero() { grace } else { tracking::DELETED_DATA_RETENTION };
        tracking::purge(&ctx.tracking, project, keep_deleted).await;
    }

    // Blocking steps end soon after this future is dropped.
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let (store, name) = (Arc::clone(&ctx.store), project.clone());
    let collection = blocking(move || store.begin_collection(permit, &name, mode, stop))
        .await
        .map_err(grpc_status::task_failed(OPERATION))?
        .map_err(collect_error_status)?;
    pause_point::wait("begun").await;

    let state = state_to_mark(ctx, project, mode).await?;
    let (grace, unfinished) = grace_period(ctx, &state, project, grace);
    // A backup of an earlier state may still be on its way to the store.
    ctx.store.wait_for_collection_holds().await;

    let (store, name) = (Arc::clone(&ctx.store), project.clone());
    let (mut collection, mut marked_roots) = run_step(collection, move |collection| {
        collection.forget_finished_attempts(&unfinished);
        let mut first_error = Ok(());
        let listed = storage_roots::visit_roots(&state, &store, &name, |root: StorageRoot<'_>| {
            if first_error.is_ok() {
                first_error = mark(collection, &root);
            }
        });
        first_error?;
        listed.map_err(|error| {
            let reason = error_chain(&error);
            Status::failed_precondition(format!("nothing was deleted in project {name}: {reason}"))
        })?;

        collection.plan(grace).map_err(collect_error_status)?;
        Ok(state_roots(&state, &name))
    })
    .await?;
    pause_point::wait("marked").await;

    loop {
        let (has_batch, evicted);
        (collection, has_batch) = run_step(collection, |collection| {
            collection.copy_next_batch().map_err(collect_error_status)
        })
        .await?;
        if !has_batch {
            let report = blocking(move || collection.finish()).await;
            let report = report.map_err(grpc_status::task_failed(OPERATION))?;
            return report.map_err(collect_error_status);
        }
        pause_point::wait("copied").await;

        let (state, name) = (Arc::clone(&ctx.replicated.local_view().state), project.clone());
        (collection, (marked_roots, evicted)) = run_step(collection, move |collection| {
            // Guards protect new roots already. This also covers a reference that was copied from
            // another entity without a check.
            let current_roots = state_roots(&state, &name);
            for (digest, shape) in current_roots.difference(&marked_roots) {
                let is_required = false;
                collection.mark(*digest, *shape, is_required).map_err(collect_error_status)?;
            }
            Ok((current_roots, collection.evict().map_err(collect_error_status)?))
        })
        .await?;
        pause_point::wait("evicted").await;

        condemned::commit(ctx, project, &evicted).await?;
        pause_point::wait("condemned").await;
        condemned::delete(ctx, project, evicted).await?;
    }
}

/// Returns a state that includes every command whose guard was dropped before the collection began.
async fn state_to_mark(
    ctx: &ControllerContext,
    project: &ProjectName,
    mode: CollectionMode,
) -> Result<Arc<State>, Status> {
    // A cancelled request drops its guard while its command may still commit.
    ctx.replicated.wait_for_proposals().await;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    if mode != CollectionMode::DryRun {
        return Ok(Arc::clone(&view.state));
    }

    let wall = TimestampMs(wall_ms());
    let elapsed = ctx.replicated.elapsed(&view.state);
    Ok(Arc::new(view.state.with_due_data_expired(project, wall, elapsed)))
}

fn mark(collection: &mut Collection, root: &StorageRoot<'_>) -> Result<(), Status> {
    collection.mark(root.digest, shape_of(root.shape), root.is_required).map_err(|error| {
        let cause = collect_error_status(error);
        let message =
            format!("nothing was deleted: cannot mark {}: {}", root.keeper, cause.message());
        Status::new(cause.code(), message)
    })
}

/// Returns the roots that the state itself names.
fn state_roots(state: &State, project: &ProjectName) -> HashSet<(Digest, RootShape)> {
    let mut roots = HashSet::new();
    state.for_each_project_blob_ref(&RetentionRules::new(state, project), &mut |reference| {
        if !reference.is_expired() {
            roots.insert((reference.digest, shape_of(reference.shape)));
        }
    });
    roots
}

fn shape_of(kind: BlobShape) -> RootShape {
    match kind {
        BlobShape::Tree => RootShape::Tree,
        BlobShape::Blob => RootShape::Blob,
        BlobShape::Manifest => RootShape::Manifest,
    }
}

/// Runs a step on a blocking thread, and returns the collection with the step's result.
async fn run_step<T: Send + 'static>(
    mut collection: Collection,
    work: impl FnOnce(&mut Collection) -> Result<T, Status> + Send + 'static,
) -> Result<(Collection, T), Status> {
    blocking(move || work(&mut collection).map(|result| (collection, result)))
        .await
        .map_err(grpc_status::task_failed(OPERATION))?
}

fn collect_error_status(error: CollectError) -> Status {
    match error {
        CollectError::Store(error) | CollectError::Walk(WalkError::Store(error)) => {
            grpc_status::store_status(error)
        }
        CollectError::Interrupted => Status::unavailable(error.to_string()),
        CollectError::Paused | CollectError::Incomplete(_) | CollectError::Walk(_) => {
            Status::new(Code::FailedPrecondition, error.to_string())
        }
    }
}
