//! Streams a backup to a client while the cluster keeps running.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use runyard_backup::{retain_saved_backup, write};
use runyard_cluster::collection_hold::CollectionHold;
use runyard_proto::v1::BackupChunk;
use runyard_replication::StateView;
use runyard_support::{error_chain, wall_ms};
use runyard_transport::task::{self, blocking};
use runyard_types::TimestampMs;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use crate::context::ServerContext;

/// Maximum number of buffered chunks. A slow client applies backpressure to the writer.
const BUFFERED_CHUNKS_MAX: usize = 2;
/// Timeout for a client that reads nothing. Such a client holds one of only a few permits and keeps
/// an old state in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 5 } else { 300 });
/// How long a finished download waits for its copy to reach the blob store, which may be down.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);

/// A blocking writer that sends each write to the client as a chunk.
struct BackupStreamWriter(mpsc::Sender<Result<BackupChunk, Status>>);

impl io::Write for BackupStreamWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = BackupChunk { data: bytes.to_vec().into(), ..Default::default() };
        match Handle::current().block_on(self.0.send_timeout(Ok(chunk), IDLE_TIMEOUT)) {
            Ok(()) => Ok(bytes.len()),
            Err(SendTimeoutError::Closed(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(SendTimeoutError::Timeout(_)) => Err(io::Error::other(format!(
                "timed out after {} s waiting for the client to read the backup; save it again to a \
                 writable destination",
                IDLE_TIMEOUT.as_secs()
            ))),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Streams a backup of `view`, which is at most `age_ms` stale.
///
/// Views are immutable, so the backup is consistent however slowly it is read. Only a few chunks
/// are in memory at a time. `permit` is released when the backup ends.
///
/// The last chunk says how long the backup's blobs are kept. They are kept only if `hold`, which
/// holds off garbage collection, was acquired before `view` was read.
pub(crate) fn save(
    ctx: ServerContext,
    view: Arc<StateView>,
    age_ms: u64,
    permit: OwnedSemaphorePermit,
    hold: Result<CollectionHold, Status>,
) -> mpsc::Receiver<Result<BackupChunk, Status>> {
    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let index = view.index;
    let writer = BackupStreamWriter(sender.clone());
    let copy_task = task::spawn("backup-copy", store_copy(ctx.clone(), Arc::clone(&view), hold));
    let write_task = blocking(move || {
        let _permit = permit;
        write(&ctx.store, &ctx.identity, &view, age_ms, writer)
    });

    drop(task::spawn("backup", async move {
        match write_task.await.map_err(io::Error::from).flatten() {
            Ok(()) => {
                tracing::info!(index, "backup completed");
                let last_chunk = match tokio::time::timeout(COPY_TIMEOUT, copy_task).await {
                    Ok(Ok(Ok(until))) => {
                        BackupChunk { blobs_kept_until_ms: until.0, ..Default::default() }
                    }
                    Ok(Ok(Err(reason))) => {
                        BackupChunk { blobs_not_kept: reason, ..Default::default() }
                    }
                    _ => BackupChunk {
                        blobs_not_kept: "timed out storing a copy in the blob store".to_owned(),
                        ..Default::default()
                    },
                };
                // The client may have disconnected.
                let _ = sender.send_timeout(Ok(last_chunk), IDLE_TIMEOUT).await;
            }
            Err(error) => {
                tracing::warn!(index, %error, "backup failed");
                // The client may have disconnected.
                let _ = sender.send(Err(Status::internal(error_chain(&error)))).await;
            }
        }
    }));
    receiver
}

/// Stores a copy of the backup in the blob store, so that garbage collection keeps the blobs that
/// it references. Returns until when the copy is kept.
async fn store_copy(
    ctx: ServerContext,
    view: Arc<StateView>,
    hold: Result<CollectionHold, Status>,
) -> Result<TimestampMs, String> {
    let hold = hold.map_err(|status| status.message().to_owned())?;
    let ctx = ctx.cluster_context();

    let store = Arc::clone(&ctx.store);
    let cluster = Arc::clone(&ctx.identity);
    let kept_until =
        blocking(move || retain_saved_backup(&store, &cluster, &view, TimestampMs(wall_ms())))
            .await
            .map_err(io::Error::from)
            .flatten()
            .map_err(|error| format!("failed to store a copy: {}", error_chain(&error)))?;

    hold.release(&ctx).await.map_err(|status| status.message().to_owned())?;
    Ok(kept_until)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Token;
    use runyard_testkit::scaled_timeout;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn stalled_backup_download_releases_its_permit_and_gets_an_error() {
        let (stage, places) = (TestServer::new().await, Arc::new(Semaphore::new(1)));
        // Make the state large enough for the writer to block partway through it.
        let name = "n".repeat(1 << 20);
        let mut state = runyard_state::State::clone(&stage.ctx.replicated.local_view().state);
        let (id, token) = state.tokens.iter().next().expect("the stage's token");
        let (id, token) = (id.clone(), Token { name, ..token.clone() });
        state.tokens.insert_mut(id, token);
        let view = Arc::new(StateView { index: 1, state: Arc::new(state) });
        let place = Arc::clone(&places).try_acquire_owned().expect("it is free");
        let mut parts =
            save(stage.ctx.clone(), view, 0, place, Err(Status::unavailable("no hold")));
        let free =
            tokio::time::timeout(scaled_timeout(Duration::from_secs(60)), places.acquire()).await;
        drop(free.expect("the next one can have it"));
        let mut last = None;
        while let Some(part) = parts.recv().await {
            last = Some(part);
        }
        let status = last.expect("parts").expect_err("it is not whole");
        assert!(status.message().starts_with("timed out after "), "{status}");
        assert!(status.message().contains("waiting for the client to read the backup"), "{status}");
    }
}
