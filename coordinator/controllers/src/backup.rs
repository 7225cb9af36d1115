//! The backup controller: the leader backs up the cluster's state on a schedule.

use std::sync::Arc;
use std::time::Duration;

use runyard_backup::{
    BackupAction, create_scheduled, next_backup_action, prune, prune_saved_backup_copies,
};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::entity::BackupSchedule;
use runyard_state::{Command, RecordBackup};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::TimestampMs;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::context::ControllerContext;

/// Delay before a new leader's first backup, so that more urgent work comes first. Capped at the
/// backup interval.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// Retry interval after a failed backup.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How often to check the wall clock, which may be stepped or jump when the host is suspended.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum delay before a schedule change is noticed.
const SCHEDULE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between removals of the store's expired copies of what `runyard backup save` fetched.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Creates backups when they are due and prunes old ones. Runs on the leader until `stop` is
/// cancelled.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    // Cancel-safe: the next leader removes the remaining copies.
    tokio::join!(follow_schedule(&ctx, &stop), stop.run_until_cancelled(expire_saved_copies(&ctx)));
}

async fn expire_saved_copies(ctx: &ControllerContext) {
    tokio::time::sleep(FIRST_DELAY).await;
    loop {
        let store = Arc::clone(&ctx.store);
        let expire =
            move || prune_saved_backup_copies(&store, TimestampMs(wall_ms())).map_err(Box::new);
        if let Ok(Err(error)) = blocking(expire).await {
            tracing::warn!(%error, "failed to remove expired copies of saved backups");
        }
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}

async fn follow_schedule(ctx: &ControllerContext, stop: &CancellationToken) {
    let started_at = Instant::now();
    let mut failed_at = None;
    let mut last_pruned_for = None;
    loop {
        let state = Arc::clone(&ctx.replicated.local_view().state);
        let schedule = state.settings.backups;
        let last_due = state.backups.last_completed.as_ref().map(|backup| backup.due);
        // Holding this version of the state while sleeping would keep deleted data in memory.
        drop(state);

        let not_before = started_at + first_delay(&schedule);
        let wait = match next_backup_action(&schedule, last_due, TimestampMs(wall_ms())) {
            BackupAction::Never => POLL_INTERVAL,
            BackupAction::Wait(wait) => wait.min(POLL_INTERVAL),
            BackupAction::Create(due) => {
                let next_attempt =
                    failed_at.map_or(not_before, |at: Instant| not_before.max(at + RETRY_INTERVAL));
                if Instant::now() >= next_attempt {
                    let saved = tokio::select! {
                        // Cancel-safe: the next leader finds the finished backup, or removes the
                        // partial one.
                        () = stop.cancelled() => return,
                        saved = save(ctx, due) => saved,
                    };
                    failed_at = saved.err().map(|error| {
                        tracing::warn!(%error, "scheduled backup failed; will retry");
                        Instant::now()
                    });
                    continue;
                }
                next_attempt.duration_since(Instant::now())
            }
        };

        let prune_inputs = Some((last_due, schedule.keep));
        if last_pruned_for != prune_inputs && Instant::now() >= not_before {
            let (ctx, keep) = (ctx.clone(), schedule.keep);
            let prune_old = move || prune(&ctx.store, &ctx.identity, keep).map_err(Box::new);
            match blocking(prune_old).await {
                Ok(Ok(())) => last_pruned_for = prune_inputs,
                Ok(Err(error)) => tracing::warn!(%error, "failed to prune old backups"),
                Err(error) => tracing::error!(%error, "failed to prune old backups"),
            }
        }

        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
            () = wait_for_schedule_change(ctx, &schedule) => {}
        }
    }
}

fn first_delay(schedule: &BackupSchedule) -> Duration {
    let interval = schedule.every.map(|interval| Duration::from_millis(interval.0));
    interval.map_or(FIRST_DELAY, |interval| interval.min(FIRST_DELAY))
}

/// Waits until the backup schedule differs from `current`.
async fn wait_for_schedule_change(ctx: &ControllerContext, current: &BackupSchedule) {
    let mut changes = ctx.replicated.watch();
    while ctx.replicated.local_view().state.settings.backups == *current {
        // Throttle, because the state changes constantly under load.
        tokio::time::sleep(SCHEDULE_CHECK_INTERVAL).await;
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Creates a backup and records the outcome in the replicated state. On error, the backup still has
/// to be created or recorded.
async fn save(ctx: &ControllerContext, due: TimestampMs) -> Result<(), Status> {
    // Keeps garbage collection away from the blobs that the backup refers to.
    let hold = ctx.store.hold_collection().await;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let (store, cluster) = (Arc::clone(&ctx.store), Arc::clone(&ctx.identity));
    let created = blocking(move || {
        let _hold = hold;
        // This fails during the last copy round of a blob store migration, which would miss the backup.
        store.check_caught_up().map_err(std::io::Error::other)?;
        create_scheduled(&store, &cluster, &view, due)
    })
    .await
    .map_err(|error| {
        Status::aborted(grpc_status::describe_task_failure("create the scheduled backup", &error))
    })?;

    let (record, failure) = match created {
        Ok(backup) => (RecordBackup::Made(backup), None),
        Err(error) => {
            let dir = ctx.store.location();
            // Use only the root cause. The outer messages name files that differ on each attempt.
            let outermost = Some(&error as &dyn std::error::Error);
            let cause = std::iter::successors(outermost, |error| error.source()).last();
            let cause = cause.map(ToString::to_string).unwrap_or_default();
            let reason = format!("failed to write a backup in {dir}: {cause}");
            (RecordBackup::Failed { reason }, Some(Status::internal(error.to_string())))
        }
    };

    ctx.replicated.propose(Command::NoteBackup(record)).await.map_err(proposal_status)?;
    failure.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use runyard_state::{STATE_VERSION, SetVersion};

    use super::*;
    use crate::testing::TestPeer;

    async fn stage() -> TestPeer {
        let stage = TestPeer::new().await;
        let principal = "ada".to_owned();
        stage.propose(Command::SetVersion(SetVersion { version: STATE_VERSION, principal })).await;
        stage
    }

    #[tokio::test]
    async fn backup_failure_is_recorded_and_previous_leaders_backup_is_reused() {
        let stage = stage().await;
        let (ctx, due) = (&stage.ctx, TimestampMs(1_800_000_000_000));
        let folder = ctx.store.dir().join("backups");
        fs_err::write(&folder, "in the way").expect("written");
        save(ctx, due).await.expect_err("there is no folder");
        let trouble =
            ctx.replicated.local_view().state.backups.failure.clone().expect("it is told");
        assert!(trouble.starts_with("failed to write a backup in "), "{trouble}");
        fs_err::remove_file(&folder).expect("removed");

        save(ctx, due).await.expect("saved");
        let backups = ctx.replicated.local_view().state.backups.clone();
        let completed = backups.last_completed.expect("it is told");
        assert_eq!((completed.file.as_str(), backups.failure), ("20270115T080000Z-1.backup", None));
        // The previous leader wrote the backup but could not record it.
        let view = ctx.replicated.linearizable_view().await.expect("a view");
        assert!(
            view.index
                > runyard_backup::inspect(&folder.join(&completed.file)).expect("whole").log_index
        );
        assert_eq!(
            create_scheduled(&ctx.store, &ctx.identity, &view, due).expect("found"),
            completed
        );
        // The previous leader was killed while writing, and left a truncated file.
        let bytes = fs_err::read(folder.join(&completed.file)).expect("read");
        fs_err::write(folder.join(&completed.file), &bytes[..bytes.len() / 2]).expect("written");
        fs_err::write(folder.join(".tmp-1"), "begun").expect("written");
        let recreated = create_scheduled(&ctx.store, &ctx.identity, &view, due).expect("made anew");
        assert!(
            recreated.file == completed.file && recreated.saved > completed.saved,
            "{recreated:?}"
        );
        assert_eq!(fs_err::read_dir(&folder).expect("a folder").count(), 1);
    }

    #[tokio::test]
    async fn idle_backup_scheduler_does_not_retain_old_state() {
        let stage = stage().await;
        let mut keeper = std::pin::pin!(run(stage.ctx.clone(), CancellationToken::new()));
        assert!(futures::poll!(&mut keeper).is_pending());
        stage.wait_for_old_state_dropped().await;
    }

    #[tokio::test]
    async fn f12_backup_fails_if_blob_directory_is_unmounted() {
        let stage = stage().await;
        let (ctx, hour) = (&stage.ctx, |hour: u64| TimestampMs(hour * 3_600_000));
        save(ctx, hour(0)).await.expect("saved");
        let dir = ctx.store.dir();
        let aside = dir.with_extension("aside");
        fs_err::rename(dir, &aside).expect("renamed");
        fs_err::create_dir(dir).expect("made");
        save(ctx, hour(1)).await.expect_err("nobody would find it there");
        let backup_status = ctx.replicated.local_view().state.backups.clone();
        let trouble = backup_status.failure.expect("it is told");
        assert!(trouble.contains("check that its directory is mounted"), "{trouble}");
        assert_eq!(
            backup_status.last_completed.map(|completed| completed.due),
            Some(hour(0)),
            "it is still to be made"
        );
        assert_eq!(fs_err::read_dir(dir).expect("a folder").count(), 0);
        fs_err::remove_dir(dir).expect("removed");
        fs_err::rename(&aside, dir).expect("renamed");
        save(ctx, hour(1)).await.expect("saved");
        assert_eq!(fs_err::read_dir(dir.join("backups")).expect("a folder").count(), 2);
    }

    #[tokio::test]
    async fn kept_states_are_complete_or_an_error_and_saved_copies_expire_after_a_week() {
        let stage = stage().await;
        let ctx = &stage.ctx;
        let count_retained_states = || {
            let mut count = 0;
            runyard_backup::for_each_retained_state(&ctx.store, |_, _| count += 1)
                .ok()
                .map(|()| count)
        };
        save(ctx, TimestampMs(0)).await.expect("saved");
        let view = ctx.replicated.local_view();
        let until = runyard_backup::retain_saved_backup(
            &ctx.store,
            &ctx.identity,
            &view,
            TimestampMs(1_500),
        );
        let until = until.expect("stored");
        assert_eq!(until.0, 1_500 + 7 * 86_400_000);
        ctx.store.raw_files().put("backups/rotten.backup", "rotten").expect("written");
        for (now, left) in [(until.0, 2), (until.0 + 1_000, 1)] {
            prune_saved_backup_copies(&ctx.store, TimestampMs(now)).expect("pruned");
            assert_eq!(count_retained_states().expect("read"), left);
        }
        ctx.store.raw_files().put("backups/next.backup", "RUNYBACK\x02\0\0\0").expect("written");
        assert_eq!(count_retained_states(), None, "a newer version could restore it");
    }

    #[tokio::test]
    async fn pruning_deletes_old_backups_and_keeps_foreign_files() {
        let stage = stage().await;
        let ctx = &stage.ctx;
        for hour in 0..4 {
            save(ctx, TimestampMs(hour * 3_600_000)).await.expect("saved");
        }
        let folder = ctx.store.dir().join("backups");
        fs_err::copy(folder.join("19700101T000000Z-1.backup"), folder.join("mine.backup"))
            .expect("copied");
        // The newest backup is corrupt, so it does not count towards the retention limit.
        fs_err::write(folder.join("19700101T030000Z-1.backup"), "rotten").expect("written");
        prune(&ctx.store, &ctx.identity, 2).expect("tidied");
        let remaining =
            fs_err::read_dir(&folder).expect("a folder").map(|entry| entry.expect("a name"));
        let remaining: BTreeSet<_> =
            remaining.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        let wanted = ["010000Z-1", "020000Z-1", "030000Z-1"];
        let wanted = wanted.map(|time| format!("19700101T{time}.backup"));
        assert_eq!(remaining, wanted.into_iter().chain(["mine.backup".to_owned()]).collect());
    }
}
