//! `runyard cluster move-blobs`: moves the blobs to a shared directory or a bucket.

use std::time::Duration;

use runyard_client::{CommandContext, is_retryable, retry_for};
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{Progress, json_of};
use runyard_proto::v1::{MoveBlobsRequest, MoveBlobsResponse};

/// Timeout for the coordinator to restart, which includes replaying its log and copying the newest
/// blobs.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Delay before the request is sent again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the migration and waits for it to finish. Ctrl-C stops the wait, but not the migration.
pub(super) async fn move_to(env: &CommandContext, dir: String) -> Result<ExitOutcome> {
    let again = format!("runyard cluster move-blobs {dir}");
    tokio::select! {
        // Cancel-safe: dropping the future only stops the requests, and the coordinator keeps
        // copying.
        moved = follow(env, dir) => moved.map(|()| ExitOutcome::OK),
        _ = tokio::signal::ctrl_c() => {
            env.printer.note("the move continues on the coordinator");
            env.printer.next(&again);
            Ok(ExitOutcome::of(CliErrorKind::Interrupted))
        }
    }
}

/// Repeats the `MoveBlobs` request until the migration is done, and shows its progress.
async fn follow(env: &CommandContext, dir: String) -> Result<()> {
    let client = env.client().await?;
    let progress = Progress::new(&env.printer);
    let bar = progress.bytes("copying");
    let moved = loop {
        let asked = retry_for(RESTART_TIMEOUT, || {
            let (mut fleet, dir) = (client.fleet(), dir.clone());
            async move { fleet.move_blobs(MoveBlobsRequest { dir }).await }
        });
        let mut told = asked.await?;
        // The stream ends when the coordinator restarts.
        let last = loop {
            match told.message().await {
                Ok(Some(moved)) if moved.is_done => break Some(moved),
                Ok(Some(moved)) => bar.set(moved.copied_bytes, moved.all_bytes),
                Err(status) if !is_retryable(&status) => return Err(status.into()),
                Ok(None) | Err(_) => break None,
            }
        };
        if let Some(moved) = last {
            break moved;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish();
    env.printer.answer(&json_of("MoveBlobsResponse", &moved)?)?;
    let MoveBlobsResponse { left, .. } = moved;
    env.printer.note(&format!(
        "the blobs are now in {dir}; every coordinator uses this location from now on"
    ));
    if !left.is_empty() {
        let kind = if left.starts_with("s3://") { "prefix" } else { "directory" };
        env.printer.note(&format!("the cluster no longer needs its data in the old {kind} {left}"));
    }
    env.printer.next("runyard cluster add HOST");
    Ok(())
}
