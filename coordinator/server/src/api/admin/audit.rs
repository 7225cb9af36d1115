//! Serves the audit log of this coordinator, or the merged audit logs of the whole cluster.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::future::{join_all, ready};
use futures::stream::once;
use futures::{Stream, StreamExt as _};
use runyard_cluster::raft_transport::PeerTransport;
use runyard_proto::v1::{AuditEntry, AuditRequest};
use runyard_requests::audit::shared_copies::AuditLocation;
use runyard_requests::audit::stream::{
    AuditEntryReceiver, BUFFERED_ENTRIES_MAX, stream_dir, stream_location,
};
use runyard_transport::task::{self, blocking};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::context::ServerContext;

/// Timeout for another coordinator's initial response. Streaming its files has no timeout, because
/// the connection closes if that coordinator goes away.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

type AuditEntryStream = Pin<Box<dyn Stream<Item = Result<AuditEntry, Status>> + Send>>;

/// Streams this coordinator's entries, or those of the whole cluster if `request.group` is set.
pub(crate) fn serve(
    ctx: &ServerContext,
    request: AuditRequest,
) -> Result<AuditEntryReceiver, Status> {
    let local_entries = stream_dir(ctx.audit.dir(), ctx.identity.peer_id, &request)?;
    let transport = match &ctx.peer_transport {
        Some(transport) if request.group => transport.clone(),
        _ => return Ok(local_entries),
    };

    let local_peer = ctx.identity.peer_id;
    let other_peers: Vec<(u64, bool)> = {
        let view = ctx.replicated.local_view();
        let other_peers = view.state.peers.iter().filter(|(id, _)| **id != local_peer);
        other_peers.map(|(id, peer)| (*id, peer.removed)).collect()
    };

    let (sender, receiver) = mpsc::channel(BUFFERED_ENTRIES_MAX);
    let store = ctx.store.raw_files().clone();
    drop(task::spawn("audit-of-all", async move {
        let limit = request.limit as usize;
        let opening = other_peers.into_iter().map(|(peer, is_removed)| {
            let transport = &transport;
            let copy = AuditLocation::for_mirror(&store, peer);
            let request = AuditRequest { group: false, ..request.clone() };
            async move {
                let peer_error = if is_removed {
                    None
                } else {
                    match request_peer_log(transport, peer, request.clone()).await {
                        Ok(entries) => return (peer, entries),
                        Err(status) => Some(status),
                    }
                };
                (peer, read_shared_copy(copy, peer, &request, peer_error).await)
            }
        });

        let mut sources: Vec<(u64, AuditEntryStream)> = join_all(opening).await;
        sources.push((local_peer, Box::pin(ReceiverStream::new(local_entries))));
        merge(sources, limit, &sender).await;
    }));
    Ok(receiver)
}

/// Requests another coordinator's own audit log.
async fn request_peer_log(
    transport: &PeerTransport,
    peer: u64,
    request: AuditRequest,
) -> Result<AuditEntryStream, Status> {
    let call = async { Ok(transport.client(peer)?.audit(request).await?.into_inner()) };
    let timed_out = |_| {
        Status::deadline_exceeded(format!(
            "timed out after {RESPONSE_TIMEOUT:?} waiting for a response"
        ))
    };
    let entries = timeout(RESPONSE_TIMEOUT, call).await.map_err(timed_out).flatten()?;
    Ok(Box::pin(entries))
}

/// Reads the copy of another coordinator's audit log.
///
/// `peer_error` is the error from that coordinator if it did not respond. Its latest entries may then
/// be missing, so the stream ends with an error that says so. If there is no copy, the stream
/// yields only an error.
async fn read_shared_copy(
    copy: AuditLocation,
    peer: u64,
    request: &AuditRequest,
    peer_error: Option<Status>,
) -> AuditEntryStream {
    // The file server may be unresponsive too.
    let location = copy.clone();
    let exists = timeout(RESPONSE_TIMEOUT, blocking(move || location.exists())).await;
    let entries = match exists {
        Ok(Ok(Ok(true))) => stream_location(copy, peer, request),
        Ok(Ok(Err(error))) => Err(Status::unavailable(format!("failed to read its copy: {error}"))),
        _ => {
            Err(Status::not_found(format!("no copy of its audit log found in {}", copy.describe())))
        }
    };

    let error_item = |status| once(ready(Err(status)));
    match (entries, peer_error) {
        (Ok(entries), None) => Box::pin(ReceiverStream::new(entries)),
        (Ok(entries), Some(peer_error)) => {
            let message = format!(
                "it is not responding, and the copy in the shared blob directory may lack its latest \
                 entries: {}",
                peer_error.message()
            );
            Box::pin(ReceiverStream::new(entries).chain(error_item(Status::unavailable(message))))
        }
        // Prefer the reason why the coordinator did not respond, which is more informative.
        (Err(copy_error), peer_error) => Box::pin(error_item(peer_error.unwrap_or(copy_error))),
    }
}

/// Merges the sources by timestamp, preserving the order within each. A non-zero `limit` keeps only
/// that many of the newest entries. A source that fails is reported, and the others continue.
async fn merge(
    mut sources: Vec<(u64, AuditEntryStream)>,
    limit: usize,
    sender: &mpsc::Sender<Result<AuditEntry, Status>>,
) {
    let mut heads: Vec<Option<AuditEntry>> = Vec::with_capacity(sources.len());
    for (peer, source) in &mut sources {
        heads.push(next_entry(*peer, source, sender).await);
    }

    let mut newest = VecDeque::new();
    loop {
        let candidates =
            heads.iter().enumerate().filter_map(|(index, head)| Some((head.as_ref()?, index)));
        let Some((_, oldest)) = candidates.min_by_key(|(head, _)| head.at_ms) else { break };
        let (peer, source) = &mut sources[oldest];
        let next_head = next_entry(*peer, source, sender).await;
        let Some(entry) = std::mem::replace(&mut heads[oldest], next_head) else { break };

        if limit > 0 {
            newest.push_back(entry);
            if newest.len() > limit {
                newest.pop_front();
            }
        } else if sender.send(Ok(entry)).await.is_err() {
            return;
        }
    }

    for entry in newest {
        if sender.send(Ok(entry)).await.is_err() {
            return;
        }
    }
}

/// Returns the next entry of a source. If the source fails, reports that to the client and ends the
/// source.
async fn next_entry(
    peer: u64,
    source: &mut AuditEntryStream,
    sender: &mpsc::Sender<Result<AuditEntry, Status>>,
) -> Option<AuditEntry> {
    let failure = match source.next().await? {
        Ok(entry) => return Some(entry),
        Err(status) => status,
    };

    let gap_marker = AuditEntry {
        peer: format!("{peer:016x}"),
        missing: true,
        message: failure.message().to_owned(),
        ..AuditEntry::default()
    };
    // The client may have disconnected.
    let _ = sender.send(Ok(gap_marker)).await;

    *source = Box::pin(futures::stream::empty());
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(times: &[u64], end: Option<Status>) -> AuditEntryStream {
        let entry = |at_ms: &u64| Ok(AuditEntry { at_ms: *at_ms, ..AuditEntry::default() });
        let entries: Vec<_> = times.iter().map(entry).chain(end.map(Err)).collect();
        Box::pin(futures::stream::iter(entries))
    }

    async fn merged(
        sources: Vec<(u64, AuditEntryStream)>,
        limit: usize,
    ) -> (Vec<u64>, Vec<String>) {
        let (send, receive) = mpsc::channel(BUFFERED_ENTRIES_MAX);
        merge(sources, limit, &send).await;
        drop(send);
        let all: Vec<_> =
            ReceiverStream::new(receive).map(|entry| entry.expect("one")).collect().await;
        let (missing, found): (Vec<_>, Vec<_>) = all.into_iter().partition(|entry| entry.missing);
        let named = missing.into_iter().map(|entry| format!("{} {}", entry.peer, entry.message));
        (found.iter().map(|entry| entry.at_ms).collect(), named.collect())
    }

    #[tokio::test]
    async fn audit_records_are_merged_by_time_and_failed_peers_are_listed() {
        let all = || {
            let gone = Some(Status::unavailable("gone"));
            vec![
                (1, source(&[1, 5, 9], None)),
                (2, source(&[2, 3], gone)),
                (3, source(&[], None)),
                (4, source(&[4], None)),
            ]
        };
        let (times, missing) = merged(all(), 0).await;
        assert_eq!(times, [1, 2, 3, 4, 5, 9]);
        assert_eq!(missing, ["0000000000000002 gone"]);
        assert_eq!(merged(all(), 2).await.0, [5, 9]);
    }
}
