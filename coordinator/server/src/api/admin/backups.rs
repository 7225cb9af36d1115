//! The backup RPCs: saving a backup, listing scheduled backups, and changing their schedule.

use std::sync::Arc;

use runyard_cluster::collection_hold::CollectionHold;
use runyard_cluster::follower_reads::STALE_READ_HEADER;
use runyard_proto::v1::{
    BackupChunk, BackupFile, BackupRequest, BackupSchedule, ListBackupsResponse,
    ScheduleBackupsRequest,
};
use runyard_requests::auth::authentication::{self, Principal};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::{Command, SetSettings, State, entity};
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use runyard_types::DurationMs;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::backup_stream;
use crate::context::ServerContext;

/// Returns the backup schedule and the outcome of the last scheduled backup.
pub(super) fn schedule_message(state: &State) -> BackupSchedule {
    // `every` is the interval, or `None` if backups are off. `keep` is the number to retain.
    let entity::BackupSchedule { every, keep } = state.settings.backups;
    let entity::BackupStatus { last_completed: last_backup, failure } = &state.backups;
    BackupSchedule {
        every_ms: every.map(DurationMs::get),
        keep,
        saved_ms: last_backup.as_ref().map_or(0, |last_backup| last_backup.saved.0),
        trouble: failure.clone().unwrap_or_default(),
    }
}

pub(crate) async fn list(ctx: &ServerContext) -> Result<ListBackupsResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let store = Arc::clone(&ctx.store);
    let backups = blocking(move || runyard_backup::list_in_store(&store).map_err(Box::new))
        .await
        .map_err(|error| {
            Status::aborted(grpc_status::describe_task_failure("list the backups", &error))
        })?
        .map_err(|error| Status::internal(error_chain(&*error)))?;

    Ok(ListBackupsResponse {
        index: view.index,
        items: backups.into_iter().map(BackupFile::from).collect(),
        schedule: Some(schedule_message(&view.state)),
    })
}

pub(crate) async fn set_schedule(
    ctx: &ServerContext,
    principal: Principal,
    request: ScheduleBackupsRequest,
) -> Result<BackupSchedule, Status> {
    let ScheduleBackupsRequest { every_ms, keep, off } = request;
    let build = |state: &State| {
        let settings = state.settings;
        let backups = entity::BackupSchedule {
            every: if off { None } else { every_ms.map(DurationMs).or(settings.backups.every) },
            keep: keep.unwrap_or(settings.backups.keep),
        };
        Ok(Command::SetSettings(SetSettings {
            backups,
            oldest_agent: settings.oldest_agent,
            allows_two_voters: settings.allows_two_voters,
            expected_revision: settings.revision,
            principal: principal.name,
        }))
    };
    ctx.updates.propose(&ctx.replicated, principal.idempotency_key, build).await?;
    Ok(schedule_message(&ctx.replicated.local_view().state))
}

/// Maximum number of concurrent backup streams. Each occupies a thread for as long as its client
/// takes.
pub(crate) const CONCURRENT_BACKUPS_MAX: usize = 4;

/// Streams a backup of the current state. `permits` limits the number of concurrent backups.
pub(crate) async fn save(
    ctx: &ServerContext,
    permits: &Arc<Semaphore>,
    request: Request<BackupRequest>,
) -> Result<ReceiverStream<Result<BackupChunk, Status>>, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let permit = Arc::clone(permits).try_acquire_owned().map_err(|_| {
        Status::resource_exhausted(format!(
            "{CONCURRENT_BACKUPS_MAX} backups are already in progress on this coordinator; try again when one finishes"
        ))
    })?;

    let is_stale_read = request.metadata().contains_key(STALE_READ_HEADER.as_str());
    // Pauses blob collection, so that the backup's blobs are not deleted meanwhile.
    let hold = if is_stale_read {
        Err(Status::unavailable("the state may be out of date"))
    } else {
        CollectionHold::acquire(&ctx.cluster_context()).await
    };
    // Unless this is a stale read, this peer has caught up to the leader's read index.
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let age_ms = if is_stale_read { ctx.replicated.staleness_ms() } else { 0 };

    tracing::info!(principal = principal.name, index = view.index, "backup started");
    let chunks = backup_stream::save(ctx.clone(), view, age_ms, permit, hold);
    Ok(ReceiverStream::new(chunks))
}

#[cfg(test)]
mod tests;
