//! Snapshots on streams of their own, so that they hold up no heartbeat.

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

/// Bytes in one message. What broke off goes on behind the last whole one.
const CHUNK: usize = 64 << 10;
/// Bytes that are written at once: on a busy host each change of threads takes long.
const WRITTEN: usize = 1 << 20;
/// A peer that took nothing for so long is offered the snapshot again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries to go on with a transfer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Tries without a byte, after which the leader must offer it anew.
const TRIES: u32 = 10;

/// Fetches a snapshot that a leader offered; each try goes on where the one before broke off, also in an earlier life of this
/// coordinator.
pub(super) async fn fetch(links: PeerTransport, from: u64, mut download: SnapshotDownload) {
    let (index, bytes) = (download.mark().index, download.mark().bytes);
    let taken_up = spawn_blocking(move || {
        if let Err(error) = download.take_up() {
            tracing::warn!(index, %error, "what has arrived of a snapshot can't be used");
        }
        download
    });
    let Ok(mut download) = taken_up.await else { return };
    tracing::info!(index, bytes, arrived = download.arrived(), "fetching a snapshot");
    let mut in_vain = 0;
    while !download.is_whole() {
        let before = download.arrived();
        let (back, ended) = transfer(&links, from, download).await;
        // Gone only with the thread that wrote it.
        let Some(back) = back else { return };
        download = back;
        if let Err(status) = ended {
            tracing::info!(index, arrived = download.arrived(), %status, "a snapshot's transfer broke off");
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
        Ok(Ok(())) => tracing::info!(index, bytes, "a snapshot is here"),
        Ok(Err(error)) => tracing::error!(index, %error, "a snapshot is of no use"),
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
    let opened = async { Ok(links.patient_client(from)?.snapshot(request).await?.into_inner()) };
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
        // Also what came before the end, or before it broke off.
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
            // What is too long will not become right by going on.
            Ok((_, Err(error @ DownloadError::Damaged { .. }))) => {
                return (None, Err(Status::data_loss(error.to_string())));
            }
            Err(_) => return (None, Err(Status::internal("the writer was lost"))),
        }
        match chunk {
            Ok(Some(_)) => {}
            Ok(None) => return (Some(download), Ok(())),
            Err(status) => return (Some(download), Err(status)),
        }
    }
}

/// Serves one from `offset` on.
pub(super) fn serve(
    links: PeerTransport,
    to: u64,
    request: &SnapshotRequest,
) -> Result<mpsc::Receiver<Result<SnapshotChunk, Status>>, Status> {
    let mark = SnapshotMeta::from_bytes(&request.mark)
        .ok_or_else(|| Status::invalid_argument("the snapshot's name is garbled"))?;
    let consensus = links.consensus().ok_or_else(|| Status::unavailable("stopping"))?;
    // What waits here has been read, and is not on its way yet: a slow peer must not seem to have stopped.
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
        links.note_fetching(to);
        offset += data.len() as u64;
        let is_over = data.is_empty();
        // An error means that the reader left; it comes back for the rest.
        if is_over || send.blocking_send(Ok(SnapshotChunk { data: data.into() })).is_err() {
            return Ok(());
        }
    }
}

/// Tells raft when a peer that was offered a snapshot does not take it: until then it gets nothing else.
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
        // Of one that has arrived and was taken over, this changes nothing.
        inlet.snapshot_sent(PeerId(peer), false);
    }
}
