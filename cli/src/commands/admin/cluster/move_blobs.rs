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
    let resume_command = format!("runyard cluster move-blobs {dir}");
    tokio::select! {
        // Cancel-safe: dropping the future only stops the requests, and the coordinator keeps
        // copying.
        result = follow(env, dir) => result.map(|()| ExitOutcome::OK),
        _ = tokio::signal::ctrl_c() => {
            env.printer.note("the move continues on the coordinator");
            env.printer.suggest_command(&resume_command);
            Ok(ExitOutcome::of(CliErrorKind::Interrupted))
        }
    }
}

/// Repeats the `MoveBlobs` request until the migration is done, and shows its progress.
async fn follow(env: &CommandContext, dir: String) -> Result<()> {
    let client = env.client().await?;
    let progress = Progress::new(&env.printer);
    let bar = progress.byte_bar("copying");

    let response = loop {
        let request = retry_for(RESTART_TIMEOUT, || {
            let (mut fleet, dir) = (client.fleet(), dir.clone());
            async move { fleet.move_blobs(MoveBlobsRequest { dir }).await }
        });
        let mut stream = request.await?;

        // The stream ends when the coordinator restarts.
        let final_response = loop {
            match stream.message().await {
                Ok(Some(response)) if response.is_done => break Some(response),
                Ok(Some(response)) => bar.set(response.copied_bytes, response.all_bytes),
                Err(status) if !is_retryable(&status) => return Err(status.into()),
                Ok(None) | Err(_) => break None,
            }
        };
        if let Some(response) = final_response {
            break response;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish();

    env.printer.show_if_structured(&json_of("MoveBlobsResponse", &response)?)?;
    let MoveBlobsResponse { left: old_location, .. } = response;
    env.printer.note(&format!(
        "the blobs are now in {dir}; every coordinator uses this location from now on"
    ));
    if !old_location.is_empty() {
        let kind = if old_location.starts_with("s3://") { "prefix" } else { "directory" };
        env.printer.note(&format!(
            "the cluster no longer needs its data in the old {kind} {old_location}"
        ));
    }
    env.printer.suggest_command("runyard cluster add HOST");
    Ok(())
}
