//! Reads chunks from presigned URLs, in parallel ranges. After a failure, including `Declined`,
//! the caller *relays* the remaining chunks: it reads them through the coordinator.
//!
//! The coordinator splits the requested chunks into *windows* of consecutive chunks. For each, it
//! gives the byte ranges of packs to fetch, and in `range_of` the index of each chunk's range.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use reqwest::header::{CONTENT_RANGE, RANGE};
use runyard_proto::v1::{PresignChunksRequest, PresignedRange, PresignedWindow};
use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::{DirectFailure, DirectRoute, check_status};
use crate::blocks::BlockPool;
use crate::client::remote::wire_ids;
use crate::client::{RemoteStore, TransferError};
use crate::pack::{PACK_BYTES_MAX, PackEntry, decode_index, decode_unverified_chunk};
use crate::store::WINDOW_BYTES;

/// Chunks that are located at once.
const BATCH_CHUNKS: usize = 4096;
/// Windows that are fetched at once, for each of a download's parallel writers.
const WINDOWS_AHEAD: usize = 4;
/// Requests at once for a window that has several ranges.
const RANGES_AT_ONCE: usize = 4;

/// Consecutive chunks of a download.
struct FetchedWindow {
    entries: Vec<PackEntry>,
    /// Each entry's stored bytes. Empty if the window must be read through the coordinator.
    stored: Vec<Bytes>,
}

impl DirectRoute {
    /// Sends the unverified data of a prefix of `ids` to `chunks_tx`, and returns its length.
    pub(in crate::client) async fn read(
        &self,
        remote: &RemoteStore,
        ids: &[Digest],
        chunks_tx: &mpsc::Sender<Bytes>,
    ) -> usize {
        let buffers = BlockPool::new(WINDOW_BYTES, WINDOWS_AHEAD);
        let (mut total_sent, mut failed_attempts) = (0, 0);
        while total_sent < ids.len() && !self.is_paused() {
            let batch = &ids[total_sent..ids.len().min(total_sent + BATCH_CHUNKS)];
            let (sent, result) = self.read_batch(remote, batch, chunks_tx, &buffers).await;
            total_sent += sent;
            if sent > 0 {
                failed_attempts = 0;
            }

            if let Err(failure) = result {
                failed_attempts += 1;
                if !self.should_retry(failure, failed_attempts).await {
                    break;
                }
            }
        }
        total_sent
    }

    /// Locates the chunks, reads them, and returns how many were sent before any failure.
    async fn read_batch(
        &self,
        remote: &RemoteStore,
        ids: &[Digest],
        chunks_tx: &mpsc::Sender<Bytes>,
        buffers: &BlockPool,
    ) -> (usize, Result<(), DirectFailure>) {
        let Some(windows) = presign(remote, ids).await else {
            return (0, Err(DirectFailure::Declined));
        };

        let (windows_tx, mut windows_rx) = mpsc::channel(1);
        let fetching = async move {
            let fetch = |(window, entries)| self.fetch_window(window, entries, buffers);
            let mut windows = stream::iter(windows).map(fetch).buffered(WINDOWS_AHEAD);
            while let Some(window) = windows.next().await {
                windows_tx.send(window?).await.map_err(|_| DirectFailure::Declined)?;
            }
            Ok::<(), DirectFailure>(())
        };

        let delivering = async move {
            let mut sent = 0;
            while let Some(window) = windows_rx.recv().await {
                let end = sent + window.entries.len();
                if window.stored.is_empty() {
                    // After a failure, the caller relays the rest and reports the cause.
                    let _ = remote.read_batch(&ids[sent..end], chunks_tx, &mut sent).await;
                } else {
                    let chunks_tx = chunks_tx.clone();
                    let delivered = blocking(move || deliver(window, &chunks_tx)).await;
                    sent += delivered.map_err(TransferError::from).unwrap_or(0);
                }
                if sent < end {
                    return (sent, Err(DirectFailure::Declined));
                }
            }
            (sent, Ok(()))
        };

        // Not `try_join`: a delivery that was cancelled would go on, uncounted, on its thread.
        let (fetched, (sent, delivered)) = futures::join!(fetching, delivering);
        (sent, delivered.and(fetched))
    }

    async fn fetch_window(
        &self,
        window: PresignedWindow,
        entries: Vec<PackEntry>,
        buffers: &BlockPool,
    ) -> Result<FetchedWindow, DirectFailure> {
        let ranges = window.ranges.as_slice();
        let data =
            stream::iter(0..ranges.len()).map(|index| self.fetch_range(&ranges[index], buffers));
        let data: Vec<Bytes> = data.buffered(RANGES_AT_ONCE).try_collect().await?;

        let stored = window.range_of.iter().zip(&entries).map(|(&index, entry)| {
            let begin = (u64::from(entry.offset) - ranges[index as usize].start) as usize;
            data[index as usize].slice(begin..begin + entry.stored_len as usize)
        });
        Ok(FetchedWindow { stored: stored.collect(), entries })
    }

    async fn fetch_range(
        &self,
        range: &PresignedRange,
        buffers: &BlockPool,
    ) -> Result<Bytes, DirectFailure> {
        let mismatch = |property: &str| {
            Err(DirectFailure::Retryable(format!("the answer has the wrong {property}")))
        };
        let span = format!("{}-{}", range.start, range.end - 1);
        let body_bytes = 0;
        let request = self.request(Method::GET, &range.url, body_bytes)?;
        let mut response = request.header(RANGE, format!("bytes={span}")).send().await?;
        check_status(&response)?;

        // The header decides, because some servers send a range with status 200.
        let content_range = response.headers().get(CONTENT_RANGE).map(|value| value.as_bytes());
        if !content_range
            .is_some_and(|value| value.starts_with(format!("bytes {span}/").as_bytes()))
        {
            return mismatch("range");
        }

        let length = (range.end - range.start) as usize;
        let mut data = buffers.take(length);
        while let Some(part) = response.chunk().await? {
            if data.len() + part.len() > length {
                return mismatch("length");
            }
            data.extend_from_slice(&part);
        }
        if data.len() == length { Ok(buffers.freeze(data)) } else { mismatch("length") }
    }
}

/// Returns the windows of a non-empty prefix of `ids`, each with its decoded entries, if the
/// coordinator gives them.
async fn presign(
    remote: &RemoteStore,
    ids: &[Digest],
) -> Option<Vec<(PresignedWindow, Vec<PackEntry>)>> {
    let message = PresignChunksRequest { project: remote.project(), chunks: wire_ids(ids) };
    let response = remote.client().presign_chunks(remote.request(message)).await.ok()?.into_inner();

    let mut windows = Vec::new();
    let mut ids = ids.iter();
    for window in response.windows {
        let entries = decode_index(&window.entries).ok()?;
        if !is_consistent(&window, &entries)
            || entries.iter().any(|entry| ids.next() != Some(&entry.id))
        {
            return None;
        }
        windows.push((window, entries));
    }
    Some(windows).filter(|windows| !windows.is_empty())
}

/// Returns whether a window has chunks, and either no ranges or a range around each chunk.
fn is_consistent(window: &PresignedWindow, entries: &[PackEntry]) -> bool {
    let is_inside = |(&index, entry): (&u32, &PackEntry)| {
        let (start, stored) = (u64::from(entry.offset), u64::from(entry.stored_len));
        let range = window.ranges.get(index as usize);
        range.is_some_and(|range| range.start <= start && start + stored <= range.end)
    };

    !entries.is_empty()
        && window.range_of.len() == if window.ranges.is_empty() { 0 } else { entries.len() }
        && window.range_of.iter().zip(entries).all(is_inside)
        && window
            .ranges
            .iter()
            .all(|range| range.start < range.end && range.end - range.start <= PACK_BYTES_MAX)
}

/// Decompresses and sends a window's chunks, and returns how many were sent.
fn deliver(window: FetchedWindow, chunks_tx: &mpsc::Sender<Bytes>) -> usize {
    let chunks = window.entries.iter().zip(window.stored);
    let chunks = chunks.map_while(|(entry, stored)| decode_unverified_chunk(entry, stored).ok());
    chunks.map_while(|chunk| chunks_tx.blocking_send(chunk).ok()).count()
}
