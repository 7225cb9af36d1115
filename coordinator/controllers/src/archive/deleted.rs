//! Purges deleted runs from archives by rewriting them.

use std::sync::Arc;
use std::time::Duration;

use runyard_history::archive::rewrite::rewrite;
use runyard_replication::ProposalError;
use runyard_requests::grpc_status;
use runyard_state::entity::{Archive, DeletedRuns};
use runyard_state::{Command, RewriteArchive, State};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use super::RETRY_INTERVAL;
use crate::context::ControllerContext;

/// Delay after the last deletion, to batch further ones. Each rewrite reads the archive from the
/// start of the oldest deleted run.
const PURGE_DELAY: Duration = Duration::from_secs(10);

/// Rewrites the archives that are due. Returns the delay until the next check, if one is needed.
pub(super) async fn purge_due_archives(
    ctx: &ControllerContext,
    state: &Arc<State>,
) -> Result<Option<Duration>, Status> {
    let mut next_check: Option<Duration> = None;
    for (project, archive) in state.archives.iter() {
        let (Some(deleted), Some(manifest)) = (archive.deleted, archive.manifest) else { continue };
        let age = Duration::from_millis(wall_ms().saturating_sub(deleted.at.0));
        let wait = match PURGE_DELAY.checked_sub(age) {
            Some(remaining) => Some(remaining),
            None => purge_deleted_runs(ctx, state, project, archive, deleted, manifest).await?,
        };
        next_check = next_check.into_iter().chain(wait).min();
    }
    Ok(next_check)
}

/// Rewrites one project's archive without its deleted runs. Returns a retry delay if that did not
/// succeed.
async fn purge_deleted_runs(
    ctx: &ControllerContext,
    state: &Arc<State>,
    project: &ProjectName,
    archive: &Arc<Archive>,
    deleted: DeletedRuns,
    old_manifest: Digest,
) -> Result<Option<Duration>, Status> {
    let (store, archive) = (Arc::clone(&ctx.store), Arc::clone(archive));
    let (state, name) = (Arc::clone(state), project.clone());
    let rewritten = blocking(move || {
        rewrite(&store, &name, &archive, &deleted, |run| state.is_deleted(&name, run))
    })
    .await
    .map_err(grpc_status::task_failed("remove deleted runs from the archive"))?;
    let new_manifest = match rewritten {
        Ok(Some(new_manifest)) => new_manifest,
        Ok(None) => return Ok(None),
        Err(error) => {
            tracing::warn!(%project, %error, "failed to purge deleted runs from the archive; will retry");
            return Ok(Some(RETRY_INTERVAL));
        }
    };

    let command =
        RewriteArchive { project: project.clone(), from: old_manifest, to: new_manifest, deleted };
    match ctx.replicated.propose(Command::RewriteArchive(command)).await {
        Ok(_) => {
            tracing::info!(%project, runs = deleted.runs, "deleted runs purged from the archive");
            Ok(None)
        }
        // The archive has grown in the meantime.
        Err(ProposalError::Refused(_)) => Ok(Some(RETRY_INTERVAL)),
        Err(error) => Err(grpc_status::proposal_status(error)),
    }
}

#[cfg(test)]
mod tests {
    use runyard_history::archive::read::run_at;
    use runyard_replication::ArchiveRecord;
    use runyard_state::{CancelRun, DeleteRun, STATE_VERSION, SetVersion};
    use runyard_test_state::submission;
    use runyard_types::{RunName, TimestampMs, Uid};

    use super::*;
    use crate::testing::TestPeer;

    const TEXT: &str = "version: 3\nname: old\nstages:\n  train: { run: 'true' }\n";

    #[tokio::test]
    async fn deleting_run_removes_only_that_run_from_archive() {
        let stage = TestPeer::new().await;
        let (ctx, project) = (&stage.ctx, ProjectName::default_project());
        let principal = "ann".to_owned();
        let raise = SetVersion { version: STATE_VERSION, principal: principal.clone() };
        stage.propose(Command::SetVersion(raise)).await;
        let names: [RunName; 2] = ["old-1", "old-2"].map(|name| name.parse().expect("a run"));
        for (name, count) in names.iter().zip(1..) {
            let key = Uid(ulid::Ulid::from_parts(wall_ms(), count));
            stage.propose(submission(TEXT, key)).await;
            let (project, run) = (project.clone(), name.clone());
            let (reason, principal) = (String::new(), principal.clone());
            let cancel = CancelRun { project, run, reason, principal };
            stage.propose(Command::CancelRun(cancel)).await;
        }
        let view = ctx.replicated.linearizable_view().await.expect("it leads");
        let runs = names.iter().map(|name| view.state.run(&project, name).expect("a run"));
        let parts: Vec<ArchiveRecord> =
            runs.map(|run| ArchiveRecord::Run(Arc::clone(run))).collect();
        let at_ms = wall_ms();
        stage.archive(&names, parts, at_ms).await;
        let (run, created_at) = (names[0].clone(), TimestampMs(at_ms));
        let delete = DeleteRun { project: project.clone(), run, created_at, principal };
        stage.propose(Command::DeleteRun(delete)).await;

        let state = Arc::clone(&ctx.replicated.linearizable_view().await.expect("it leads").state);
        let archive = &state.archives[&project];
        let rest =
            purge_due_archives(ctx, &state).await.expect("it leads").expect("others may follow");
        assert!(rest <= PURGE_DELAY && archive.deleted.is_some());
        let (first, _) = run_at(&ctx.store, &project, archive, 0).expect("it is there still");
        assert_eq!(first.name, names[0]);
        let behind = runyard_types::encode(&ArchiveRecord::Run(first)).len() as u64;
        let (deleted, manifest) =
            (archive.deleted.expect("a run"), archive.manifest.expect("a list"));
        purge_deleted_runs(ctx, &state, &project, archive, deleted, manifest)
            .await
            .expect("it leads");

        let state = Arc::clone(&ctx.replicated.linearizable_view().await.expect("it leads").state);
        let archive = &state.archives[&project];
        assert_eq!(archive.deleted, None);
        run_at(&ctx.store, &project, archive, 0).expect_err("it is gone");
        let (second, _) = run_at(&ctx.store, &project, archive, behind).expect("it is there");
        assert_eq!(second.name, names[1]);
    }
}
