//! Garbage-collects the blobs of projects at a user's request.

use std::time::Duration;

use runyard_controllers::collect::{CollectOptions, collect_now};
use runyard_controllers::context::ControllerContext;
use runyard_proto::v1::{CollectStorageRequest, CollectionReport, ProjectCollection};
use runyard_types::ProjectName;
use tonic::Status;

use super::job::{StorageJob, UNKNOWN_SIZE};

/// Collects one project after another. A project that fails does not stop the others.
pub(super) async fn collect(
    job: StorageJob,
    ctx: ControllerContext,
    projects: Vec<ProjectName>,
    request: CollectStorageRequest,
) -> Result<CollectionReport, Status> {
    let dry_run = request.dry_run;
    let grace = request.grace_ms.map(Duration::from_millis);

    let mut items = Vec::new();
    for project in projects {
        job.begin_step(format!("collecting project {project}"), UNKNOWN_SIZE)?;
        let item =
            ProjectCollection { project: project.to_string(), dry_run, ..Default::default() };
        items.push(match collect_now(&ctx, &project, CollectOptions { dry_run, grace }).await {
            Ok(report) => ProjectCollection {
                live_bytes: report.live_bytes,
                freed_bytes: report.freed_bytes,
                spared_bytes: report.spared_bytes,
                deleted_packs: report.packs_deleted,
                written_packs: report.packs_written,
                ..item
            },
            Err(status) => ProjectCollection { error: status.message().to_owned(), ..item },
        });
    }
    Ok(CollectionReport { items })
}
