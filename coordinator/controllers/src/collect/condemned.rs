//! The replicated record of condemned packs, the pack files that garbage collection has decided to
//! delete. This module commits the record, deletes the packs, and clears it.

use std::sync::Arc;

use runyard_blobs::store::PackName;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::{Command, PackList, State};
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tonic::Status;

use super::pause_point;
use crate::context::ControllerContext;

/// Maximum names per command, to stay well below the size limit of a log entry.
const NAMES_MAX: usize = 1_000;

/// Returns the condemned packs of every project.
pub fn by_project(state: &State) -> Vec<(ProjectName, Vec<PackName>)> {
    let projects = state.condemned_packs.keys();
    projects.map(|project| (project.clone(), condemned_packs(state, project))).collect()
}

fn condemned_packs(state: &State, project: &ProjectName) -> Vec<PackName> {
    let names = state.condemned_packs.get(project).into_iter().flat_map(|names| names.iter());
    names.filter_map(|name| PackName::parse(name)).collect()
}

/// Commits that `packs` will be deleted.
pub(super) async fn commit(
    ctx: &ControllerContext,
    project: &ProjectName,
    packs: &[PackName],
) -> Result<(), Status> {
    propose(ctx, Command::CondemnPacks, project, packs).await
}

/// Deletes packs whose condemnation is committed, and removes them from the record.
pub(super) async fn delete(
    ctx: &ControllerContext,
    project: &ProjectName,
    packs: Vec<PackName>,
) -> Result<(), Status> {
    if packs.is_empty() {
        return Ok(());
    }
    // A new leader that is still indexing the store may have indexed these packs, and needs the
    // record to drop them.
    ctx.store.check_caught_up().map_err(grpc_status::store_status)?;

    let (store, name) = (Arc::clone(&ctx.store), project.clone());
    let deleting = blocking(move || store.delete_condemned(&name, &packs).map(|()| packs));
    let deleted = deleting.await.map_err(grpc_status::task_failed("delete packs"))?;
    let packs = deleted.map_err(grpc_status::store_status)?;

    // End-to-end tests can pause the collection here.
    pause_point::wait("deleted").await;
    propose(ctx, Command::ForgetPacks, project, &packs).await
}

/// Deletes the packs of a project that earlier collections condemned.
pub(super) async fn delete_all(
    ctx: &ControllerContext,
    project: &ProjectName,
) -> Result<(), Status> {
    let packs = condemned_packs(&ctx.replicated.local_view().state, project);
    delete(ctx, project, packs).await
}

/// Deletes the packs that earlier leaders condemned. After a failure, the next collection does it.
pub(super) async fn finish_deletions(ctx: &ControllerContext) {
    let condemned = by_project(&ctx.replicated.local_view().state);
    for (project, packs) in condemned {
        let Ok(_permit) = ctx.store.acquire_collection_permit().await else { return };
        if let Err(status) = delete(ctx, &project, packs).await {
            tracing::warn!(%project, error = status.message(), "failed to delete condemned packs");
        }
    }
}

async fn propose(
    ctx: &ControllerContext,
    command: fn(PackList) -> Command,
    project: &ProjectName,
    packs: &[PackName],
) -> Result<(), Status> {
    for packs in packs.chunks(NAMES_MAX) {
        let packs = packs.iter().map(ToString::to_string).collect();
        let list = PackList { project: project.clone(), packs };
        ctx.replicated.propose(command(list)).await.map_err(proposal_status)?;
    }
    Ok(())
}
