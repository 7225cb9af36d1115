//! Follows a storage request that may take minutes. It times out only if progress reports stop.

use std::time::Duration;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{ByteProgress, Progress, escape_controls};
use runyard_proto::v1::StorageProgress;
use tonic::{Response, Status, Streaming};

/// The coordinator reports progress every second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request, shows its progress, and returns its result. `split` returns the progress update
/// and the final result that a streamed message holds.
pub(super) async fn request_with_progress<M, T, F>(
    env: &CommandContext,
    send: impl FnMut() -> F,
    split: fn(M) -> (Option<StorageProgress>, Option<T>),
) -> Result<T>
where
    F: Future<Output = Result<Response<Streaming<M>>, Status>>,
{
    let mut stream = runyard_client::retry(send).await?;

    let progress = Progress::new(&env.printer);
    let mut step = String::new();
    let mut bar: Option<ByteProgress> = None;
    let outcome = loop {
        let (update, result) = match tokio::time::timeout(SILENCE_TIMEOUT, stream.message()).await {
            Ok(Ok(Some(message))) => split(message),
            Ok(Err(status)) => break Err(status.into()),
            Ok(Ok(None)) | Err(_) => {
                let message = "the coordinator stopped responding before the request had finished";
                break Err(
                    CliError::new(CliErrorKind::Unreachable, message).help("run the command again")
                );
            }
        };
        if let Some(result) = result {
            break Ok(result);
        }

        let update = update.unwrap_or_default();
        if update.step != step {
            bar.iter().for_each(ByteProgress::finish);
            progress.print_line(&format!("{}…", escape_controls(&update.step)));
            bar = (update.total_bytes > 0).then(|| progress.byte_bar(""));
            step = update.step;
        }
        bar.iter().for_each(|bar| bar.set(update.done_bytes, update.total_bytes));
    };

    progress.clear();
    outcome
}
