//! The archive controller: writes finished runs and old events to the archive, then removes them from the state.

mod deleted;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use runyard_history::archive::write::append;
use runyard_leader::requeue::Requeue;
use runyard_leader::retention::{ArchiveBatch, RetentionPolicy, next_archive_batch};
use runyard_replication::ProposalError;
use runyard_requests::grpc_status;
use runyard_state::Command;
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use tonic::Status;

use crate::context::ControllerContext;

/// How many finished tasks stay in the state, and how many excess tasks or events make a batch.
const RETENTION: RetentionPolicy =
    RetentionPolicy { tasks: 4_000, tasks_batch: 1_000, events_batch: 10_000 };
/// Retry interval when archiving is blocked.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Archives old data, one per-project batch at a time. A project that cannot be archived now does
/// not block the others.
pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let mut blocked_projects = BTreeSet::new();
    let mut view = ctx.replicated.local_view();
    while let Some(batch) = next_archive_batch(&view.state, &blocked_projects, RETENTION) {
        drop(view);
        let project = batch.project.clone();
        if !archive_batch(&ctx, batch).await? {
            blocked_projects.insert(project);
        }
        view = ctx.replicated.linearizable_view().await.map_err(grpc_status::proposal_status)?;
    }

    let retry_delay = (!blocked_projects.is_empty()).then_some(RETRY_INTERVAL);
    let purge_delay = deleted::purge_due_archives(&ctx, &view.state).await?;
    let delay = retry_delay.into_iter().chain(purge_delay).min();
    Ok(delay.map_or(Requeue::OnChange, Requeue::After))
}

/// Writes a batch to the archive and proposes its removal from the state. Returns whether it was
/// removed.
async fn archive_batch(ctx: &ControllerContext, batch: ArchiveBatch) -> Result<bool, Status> {
    let batch = Arc::new(batch);
    let (store, shared_batch) = (Arc::clone(&ctx.store), Arc::clone(&batch));
    let appended = blocking(move || {
        let at_ms = wall_ms();
        append(&store, &shared_batch.project, &shared_batch.archive, shared_batch.records(), at_ms)
    });
    let appended = appended.await.map_err(grpc_status::task_failed("archive runs"))?;

    let (project, runs) = (&batch.project, batch.runs.len());
    let appended = match appended {
        Ok(appended) => appended,
        Err(error) => {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            tracing::warn!(%project, %error, cause, "failed to archive finished runs; will retry");
            return Ok(false);
        }
    };

    let archive_end = appended.end;
    match ctx.replicated.propose(Command::ArchiveRuns(batch.command(appended))).await {
        Ok(_) => {
            tracing::info!(%project, runs, to = archive_end, "finished runs archived");
            Ok(true)
        }
        // One of the runs was retried in the meantime.
        Err(ProposalError::Refused(refusal)) => {
            tracing::info!(%project, %refusal, "archiving of finished runs was rejected; will retry");
            Ok(false)
        }
        Err(error) => Err(grpc_status::proposal_status(error)),
    }
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;
    use runyard_history::archive::replicas::replica_at;
    use runyard_state::{ArchiveRuns, CancelRun, RevisionStep};
    use runyard_test_state::{StateFixture, submission, task};
    use runyard_types::{Digest, Outcome, ProjectName, RunName, Uid};

    use super::*;
    use crate::testing::TestPeer;

    /// A pipeline with a thousand tasks, once `A` and `B` are filled in.
    const GRID: &str = "version: 3\nname: grid\nstages:\n  sweep: { run: 'true', matrix: { axes: { a: [A], b: [B] } } }\n";

    #[test]
    fn old_attempts_of_repeatedly_restarted_replica_are_archived() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.model();
        env.deploy(0, None);
        env.advance(1, RevisionStep::Serving);
        let key = task("digits@1/replica[0]");
        let (mut most, mut parts) = (0, 0);
        for _ in 0..2_500 {
            // Longer than any restart backoff.
            env.pass(100_000);
            let attempt = env.place(&key.to_string(), &["n1"]);
            env.finish(attempt, Outcome::Succeeded, 0, Default::default());
            most = most.max(env.state.tasks[&key].attempts.len());
            if let Some(leaving) = next_archive_batch(&env.state, &BTreeSet::new(), RETENTION) {
                let written =
                    append(&store, &leaving.project, &leaving.archive, leaving.records(), 7);
                let command = leaving.command(written.expect("it is written"));
                env.ok(Command::ArchiveRuns(command));
                parts += 1;
            }
        }
        assert!(most <= 1_001 && parts == 2, "{most} attempts at once, {parts} parts");
        let archived = env.state.tasks[&key].archived_attempts.clone().expect("some left");
        let archive = env.state.archives.first().expect("an archive").1;
        let found =
            replica_at(&store, &key.project, archive, archived.offset).expect("it is whole");
        let numbers: Vec<u32> = found.attempts.iter().map(|attempt| attempt.number).collect();
        assert_eq!(numbers, (1..=archived.last_attempt).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_project_that_cannot_be_archived_does_not_hold_up_the_others() {
        let stage = TestPeer::new().await;
        let project = |name: &str| ProjectName::new(name).expect("a name");
        let (lost, sound) = (project("lost"), project("sound"));
        // This project's archive refers to a segment list that is missing from the store.
        stage
            .propose(Command::ArchiveRuns(ArchiveRuns {
                project: lost.clone(),
                runs: Vec::new(),
                copied_digest: Digest::of(b""),
                events_to: (0, 0),
                from: 0,
                to: 1,
                manifest: Digest::of(b"gone"),
                replicas: Vec::new(),
                base_manifest: None,
            }))
            .await;
        let axis = |count: u32| (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(", ");
        let text = GRID.replace('A', &axis(25)).replace('B', &axis(40));
        let mut count = 0;
        for number in 1..=3_u32 {
            for project in [&lost, &sound] {
                count += 1;
                let key = Uid(ulid::Ulid::from_parts(wall_ms(), count));
                let Command::SubmitRun(mut run) = submission(&text, key) else { unreachable!() };
                run.project = project.clone();
                stage.propose(Command::SubmitRun(run)).await;
                let run = format!("grid-{number}").parse().expect("a run");
                let (project, reason) = (project.clone(), String::new());
                let principal = "ann".to_owned();
                stage
                    .propose(Command::CancelRun(CancelRun { project, run, reason, principal }))
                    .await;
            }
        }
        let next = pass(stage.ctx.clone()).await.expect("it ends");
        let state = Arc::clone(&stage.ctx.replicated.local_view().state);
        let first: RunName = "grid-1".parse().expect("a run");
        assert!(state.is_archived(&sound, &first), "{:?}", state.archives);
        assert!(state.run(&lost, &first).is_some());
        assert_eq!((next, state.runs.size()), (Requeue::After(RETRY_INTERVAL), 5));
    }
}
