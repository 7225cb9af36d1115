//! Transfers Raft snapshots on dedicated streams, so that they do not delay heartbeats.

#[cfg(test)]
mod tests;

use std::time::Duration;

use runyard_consensus::{DownloadError, PeerId, SnapshotDownload, SnapshotFile, SnapshotMeta};
use runyard_proto::peer::{SnapshotChunk, SnapshotRequest};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tonic::Status;

use super::raft_transport::PeerTransport;

/// Bytes per message. An interrupted transfer resumes after the last complete chunk.
const CHUNK: usize = 64 << 10;
/// Bytes per disk write. Writes are batched because handing off to a blocking thread is slow on a
/// busy host.
const WRITTEN: usize = 1 << 20;
/// A peer that has fetched nothing for this long is offered the snapshot again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before resuming an interrupted transfer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Number of consecutive attempts without progress before giving up. The leader must then offer the
/// snapshot again.
const TRIES: u32 = 10;

/// Downloads a snapshot that the leader offered. Each attempt resumes where the previous one
/// stopped, even across a restart of this coordinator.
pub(super) async fn fetch(links: PeerTransport, from: u64, mut download: SnapshotDownload) {
    let (index, bytes) = (download.mark().index, download.mark().bytes);
    let taken_up = spawn_blocking(move || {
        if let Err(error) = download.take_up() {
            tracing::warn!(index, %error, "cannot resume partial snapshot download");
        }
        download
    });
    let Ok(mut download) = taken_up.await else { return };
    tracing::info!(index, bytes, arrived = download.arrived(), "downloading snapshot");
    let mut in_vain = 0;
    while !download.is_whole() {
        let before = download.arrived();
        let (back, ended) = transfer(&links, from, download).await;
        // The download is lost only if the writer thread failed or the data is corrupt.
        let Some(back) = back else { return };
        download = back;
        if let Err(status) = ended {
            tracing::info!(index, arrived = download.arrived(), %status, "snapshot download interrupted");
        }
        in_vain = if download.arrived() > before { 0 } else { in_vain + 1 };
        if in_vain >= TRIES {
            return;
        }
        if !download.is_whole() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    match spawn_blocking(move || download.finish()).await {
        Ok(Ok(())) => tracing::info!(index, bytes, "snapshot downloaded"),
        Ok(Err(error)) => tracing::error!(index, %error, "downloaded snapshot is unusable"),
        Err(_) => {}
    }
}

async fn transfer(
    links: &PeerTransport,
    from: u64,
    download: SnapshotDownload,
) -> (Option<SnapshotDownload>, Result<(), Status>) {
    let request =
        SnapshotRequest { mark: download.mark().to_bytes().into(), offset: download.arrived() };
    let opened =
        async { Ok(links.snapshot_transfer_client(from)?.snapshot(request).await?.into_inner()) };
    let mut chunks = match opened.await {
        Ok(chunks) => chunks,
        Err(status) => return (Some(download), Err(status)),
    };
    let (mut download, mut unwritten) = (download, Vec::<u8>::new());
    loop {
        let chunk = chunks.message().await;
        if let Ok(Some(chunk)) = &chunk {
            unwritten.extend_from_slice(&chunk.data);
            if unwritten.len() < WRITTEN {
                continue;
            }
        }
        // Also flush buffered data when the stream ends or fails.
        let data = std::mem::take(&mut unwritten);
        let written = spawn_blocking(move || {
            let written = download.write(&data);
            (download, written)
        });
        match written.await {
            Ok((back, Ok(()))) => download = back,
            Ok((back, Err(error @ DownloadError::Io { .. }))) => {
                return (Some(back), Err(Status::internal(error.to_string())));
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

/// Streams a snapshot to peer `to`, starting at the requested offset.
pub(super) fn serve(
    links: PeerTransport,
    to: u64,
    request: &SnapshotRequest,
) -> Result<mpsc::Receiver<Result<SnapshotChunk, Status>>, Status> {
    let mark = SnapshotMeta::from_bytes(&request.mark)
        .ok_or_else(|| Status::invalid_argument("the snapshot ID is malformed"))?;
    let consensus = links.consensus().ok_or_else(|| Status::unavailable("stopping"))?;
    // Keep the buffer small. Progress is recorded when a chunk is read, so a large buffer would
    // make a slow peer look stalled.
    let (send, receive) = mpsc::channel(2);
    let offset = request.offset;
    drop(spawn_blocking(move || {
        let file = consensus.snapshot_file(&mark);
        drop(consensus);
        if let Err(error) = file.and_then(|file| read(&links, to, &file, offset, &send)) {
            let status = match error.kind() {
                std::io::ErrorKind::NotFound => Status::not_found(error.to_string()),
                _ => Status::internal(error.to_string()),
            };
            let _ = send.blocking_send(Err(status));
        }
    }));
    Ok(receive)
}

fn read(
    links: &PeerTransport,
    to: u64,
    file: &SnapshotFile,
    mut offset: u64,
    send: &mpsc::Sender<Result<SnapshotChunk, Status>>,
) -> std::io::Result<()> {
    loop {
        let data = file.read(offset, CHUNK)?;
        links.record_snapshot_fetch(to);
        offset += data.len() as u64;
        let is_over = data.is_empty();
        // A send error means that the peer disconnected. It will resume later.
        if is_over || send.blocking_send(Ok(SnapshotChunk { data: data.into() })).is_err() {
            return Ok(());
        }
    }
}

/// Reports a failed transfer to Raft once `peer` stops fetching an offered snapshot. Until then,
/// Raft sends that peer nothing else.
pub(super) async fn watch(links: PeerTransport, peer: u64) {
    let offered = Instant::now();
    loop {
        let last = links.fetched(peer).map_or(offered, |at| at.max(offered));
        if last.elapsed() >= IDLE_TIMEOUT {
            break;
        }
        tokio::time::sleep_until(last + IDLE_TIMEOUT).await;
    }
    if let Some(inlet) = links.inlet() {
        // This has no effect if the snapshot was already installed.
        inlet.report_snapshot_delivery(PeerId(peer), false);
    }
}
