//! Transfers Raft snapshots on dedicated streams, so that they do not delay heartbeats.

use std::time::Duration;

use runyard_consensus::{DownloadError, PeerId, SnapshotDownload, SnapshotFile, SnapshotMeta};
use runyard_proto::peer::{SnapshotChunk, SnapshotRequest};
use runyard_transport::task::blocking;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use super::PeerTransport;

/// Bytes per message. An interrupted transfer resumes after the last complete chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes per disk write. Writes are batched because handing off to a blocking thread is slow on a
/// busy host.
const WRITE_BATCH_BYTES: usize = 1 << 20;
/// A peer that has fetched nothing for this long is offered the snapshot again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before resuming an interrupted transfer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Number of consecutive attempts without progress before giving up. The leader must then offer the
/// snapshot again.
const STALLED_ATTEMPTS_MAX: u32 = 10;

/// Downloads a snapshot that the leader offered. Each attempt resumes where the previous one
/// stopped, even across a restart of this coordinator.
pub(super) async fn fetch(transport: PeerTransport, leader: u64, mut download: SnapshotDownload) {
    let (index, bytes) = (download.meta().index, download.meta().bytes);
    let resume = blocking(move || {
        if let Err(error) = download.resume() {
            tracing::warn!(index, %error, "cannot resume partial snapshot download");
        }
        download
    });
    let Ok(mut download) = resume.await else { return };
    tracing::info!(index, bytes, arrived = download.received_bytes(), "downloading snapshot");

    let mut stalled_attempts = 0;
    while !download.is_complete() {
        let previous_offset = download.received_bytes();
        let (returned_download, result) = transfer(&transport, leader, download).await;
        // The download is lost only if the writer thread failed or the data is corrupt.
        let Some(returned_download) = returned_download else { return };
        download = returned_download;
        if let Err(status) = result {
            tracing::info!(index, arrived = download.received_bytes(), %status, "snapshot download interrupted");
        }

        stalled_attempts =
            if download.received_bytes() > previous_offset { 0 } else { stalled_attempts + 1 };
        if stalled_attempts >= STALLED_ATTEMPTS_MAX {
            return;
        }
        if !download.is_complete() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    match blocking(move || download.finish()).await {
        Ok(Ok(())) => tracing::info!(index, bytes, "snapshot downloaded"),
        Ok(Err(error)) => tracing::error!(index, %error, "downloaded snapshot is unusable"),
        Err(_) => {}
    }
}

async fn transfer(
    transport: &PeerTransport,
    leader: u64,
    mut download: SnapshotDownload,
) -> (Option<SnapshotDownload>, Result<(), Status>) {
    let request = SnapshotRequest {
        // Identifies the snapshot.
        mark: download.meta().to_bytes().into(),
        offset: download.received_bytes(),
    };
    let open_stream = async {
        Ok(transport.snapshot_transfer_client(leader)?.snapshot(request).await?.into_inner())
    };
    let mut chunks = match open_stream.await {
        Ok(chunks) => chunks,
        Err(status) => return (Some(download), Err(status)),
    };

    let mut unwritten = Vec::<u8>::new();
    loop {
        let chunk = chunks.message().await;
        if let Ok(Some(chunk)) = &chunk {
            unwritten.extend_from_slice(&chunk.data);
            if unwritten.len() < WRITE_BATCH_BYTES {
                continue;
            }
        }

        // Also flush buffered data when the stream ends or fails.
        let data = std::mem::take(&mut unwritten);
        let write = blocking(move || {
            let result = download.write(&data);
            (download, result)
        });
        match write.await {
            Ok((returned_download, Ok(()))) => download = returned_download,
            Ok((returned_download, Err(error @ DownloadError::Io { .. }))) => {
                return (Some(returned_download), Err(Status::internal(error.to_string())));
            }
            // The data is longer than announced; resuming cannot fix that.
            Ok((_, Err(error @ DownloadError::Damaged { .. }))) => {
                return (None, Err(Status::data_loss(error.to_string())));
            }
            Err(_) => return (None, Err(Status::internal("the snapshot writer thread failed"))),
        }

        match chunk {
            Ok(Some(_)) => {}
            Ok(None) => return (Some(download), Ok(())),
            Err(status) => return (Some(download), Err(status)),
        }
    }
}

/// Streams a snapshot to peer `recipient`, starting at the requested offset.
pub(crate) fn serve(
    transport: PeerTransport,
    recipient: u64,
    request: &SnapshotRequest,
) -> Result<mpsc::Receiver<Result<SnapshotChunk, Status>>, Status> {
    let meta = SnapshotMeta::from_bytes(&request.mark)
        .ok_or_else(|| Status::invalid_argument("the snapshot ID is malformed"))?;
    let consensus = transport.consensus().ok_or_else(|| Status::unavailable("stopping"))?;

    // Keep the buffer small. Progress is recorded when a chunk is read, so a large buffer would
    // make a slow peer look stalled.
    let (sender, receiver) = mpsc::channel(2);
    let offset = request.offset;
    drop(blocking(move || {
        let file = consensus.snapshot_file(&meta);
        drop(consensus);
        if let Err(error) =
            file.and_then(|file| send_chunks(&transport, recipient, &file, offset, &sender))
        {
            let status = match error.kind() {
                std::io::ErrorKind::NotFound => Status::not_found(error.to_string()),
                _ => Status::internal(error.to_string()),
            };
            let _ = sender.blocking_send(Err(status));
        }
    }));
    Ok(receiver)
}

fn send_chunks(
    transport: &PeerTransport,
    recipient: u64,
    file: &SnapshotFile,
    mut offset: u64,
    sender: &mpsc::Sender<Result<SnapshotChunk, Status>>,
) -> std::io::Result<()> {
    loop {
        let data = file.read(offset, CHUNK_BYTES)?;
        transport.record_snapshot_fetch(recipient);
        offset += data.len() as u64;
        let is_at_end = data.is_empty();
        // A send error means that the peer disconnected. It will resume later.
        if is_at_end || sender.blocking_send(Ok(SnapshotChunk { data: data.into() })).is_err() {
            return Ok(());
        }
    }
}

/// Reports a failed transfer to Raft once `peer` stops fetching an offered snapshot. Until then,
/// Raft sends that peer nothing else.
pub(super) async fn report_when_stalled(transport: PeerTransport, peer: u64) {
    let offered_at = Instant::now();
    loop {
        let last_active_at =
            transport.last_snapshot_fetch(peer).map_or(offered_at, |at| at.max(offered_at));
        if last_active_at.elapsed() >= IDLE_TIMEOUT {
            break;
        }
        tokio::time::sleep_until(last_active_at + IDLE_TIMEOUT).await;
    }

    if let Some(raft_input) = transport.raft_input() {
        // This has no effect if the snapshot was already installed.
        let has_arrived = false;
        raft_input.report_snapshot_delivery(PeerId(peer), has_arrived);
    }
}
