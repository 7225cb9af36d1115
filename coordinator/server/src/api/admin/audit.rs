//! Serves the audit log of this coordinator, or the merged audit logs of the whole cluster.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::future::{join_all, ready};
use futures::stream::once;
use futures::{Stream, StreamExt as _};
use runyard_proto::v1::{AuditEntry, AuditRequest};
use runyard_transport::task;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::audit::shared_copies::AuditLocation;
use crate::audit::stream::{AuditEntryReceiver, WAITING_MAX, of_folder, of_location};
use crate::cluster::raft_transport::PeerTransport;
use crate::context::ServerContext;

/// Timeout for another coordinator's initial response. Streaming its files has no timeout, because
/// the connection closes if that coordinator goes away.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

type AuditEntryStream = Pin<Box<dyn Stream<Item = Result<AuditEntry, Status>> + Send>>;

pub(crate) fn serve(
    ctx: &ServerContext,
    request: AuditRequest,
) -> Result<AuditEntryReceiver, Status> {
    let own = of_folder(ctx.audit.dir(), ctx.group.peer, &request)?;
    let Some(links) = ctx.links.as_ref().filter(|_| request.group) else { return Ok(own) };
    let others: Vec<(u64, bool)> = {
        let view = ctx.replicated.local_view();
        let others = view.state.peers.iter().filter(|(id, _)| **id != ctx.group.peer);
        others.map(|(id, peer)| (*id, peer.removed)).collect()
    };
    let (send, receive) = mpsc::channel(WAITING_MAX);
    let (links, peer, store) = (links.clone(), ctx.group.peer, ctx.store.side_files().clone());
    drop(task::spawn("audit-of-all", async move {
        let limit = request.limit as usize;
        let asked = others.into_iter().map(|(other, is_removed)| {
            let (links, copy) = (&links, AuditLocation::of_copy(&store, other));
            let request = AuditRequest { group: false, ..request.clone() };
            async move {
                let silent = match is_removed {
                    true => None,
                    false => match ask(links, other, request.clone()).await {
                        Ok(entries) => return (other, entries),
                        Err(status) => Some(status),
                    },
                };
                (other, left(copy, other, &request, silent).await)
            }
        });
        let mut sources: Vec<(u64, AuditEntryStream)> = join_all(asked).await;
        sources.push((peer, Box::pin(ReceiverStream::new(own))));
        merge(sources, limit, &send).await;
    }));
    Ok(receive)
}

/// Requests another coordinator's own audit log.
async fn ask(
    links: &PeerTransport,
    peer: u64,
    request: AuditRequest,
) -> Result<AuditEntryStream, Status> {
    let call = async { Ok(links.client(peer)?.audit(request).await?.into_inner()) };
    let silent = |_| {
        Status::deadline_exceeded(format!(
            "timed out after {RESPONSE_TIMEOUT:?} waiting for a response"
        ))
    };
    let entries = timeout(RESPONSE_TIMEOUT, call).await.map_err(silent).flatten()?;
    Ok(Box::pin(entries))
}

/// Reads the copy of another coordinator's audit log.
///
/// `silent` is the error from that coordinator if it did not respond. Its latest entries may then
/// be missing, so the stream ends with an error that says so. If there is no copy, the stream
/// yields only an error.
async fn left(
    copy: AuditLocation,
    peer: u64,
    request: &AuditRequest,
    silent: Option<Status>,
) -> AuditEntryStream {
    // The file server may be unresponsive too.
    let looked = copy.clone();
    let is_there =
        timeout(RESPONSE_TIMEOUT, tokio::task::spawn_blocking(move || looked.exists())).await;
    let entries = match is_there {
        Ok(Ok(Ok(true))) => of_location(copy, peer, request),
        Ok(Ok(Err(error))) => Err(Status::unavailable(format!("failed to read its copy: {error}"))),
        _ => {
            Err(Status::not_found(format!("no copy of its audit log found in {}", copy.describe())))
        }
    };
    let end = |status| once(ready(Err(status)));
    match (entries, silent) {
        (Ok(entries), None) => Box::pin(ReceiverStream::new(entries)),
        (Ok(entries), Some(silent)) => {
            let told = format!(
                "it is not responding, and the copy in the shared blob directory may lack its latest \
                 entries: {}",
                silent.message()
            );
            Box::pin(ReceiverStream::new(entries).chain(end(Status::unavailable(told))))
        }
        // Prefer the reason why the coordinator did not respond, which is more informative.
        (Err(missing), silent) => Box::pin(end(silent.unwrap_or(missing))),
    }
}

/// Merges the sources by timestamp, preserving the order within each. A non-zero `limit` keeps only
/// that many of the newest entries. A source that fails is reported, and the others continue.
async fn merge(
    mut sources: Vec<(u64, AuditEntryStream)>,
    limit: usize,
    send: &mpsc::Sender<Result<AuditEntry, Status>>,
) {
    let mut heads: Vec<Option<AuditEntry>> = Vec::with_capacity(sources.len());
    for (peer, source) in &mut sources {
        heads.push(next(*peer, source, send).await);
    }
    let mut newest = VecDeque::new();
    loop {
        let waiting = heads.iter().enumerate().filter_map(|(n, head)| Some((head.as_ref()?, n)));
        let Some((_, first)) = waiting.min_by_key(|(head, _)| head.at_ms) else { break };
        let (peer, source) = &mut sources[first];
        let following = next(*peer, source, send).await;
        let Some(entry) = std::mem::replace(&mut heads[first], following) else { break };
        if limit > 0 {
            newest.push_back(entry);
            if newest.len() > limit {
                newest.pop_front();
            }
        } else if send.send(Ok(entry)).await.is_err() {
            return;
        }
    }
    for entry in newest {
        if send.send(Ok(entry)).await.is_err() {
            return;
        }
    }
}

/// Returns the next entry of a source. If the source fails, reports that to the client and ends the
/// source.
async fn next(
    peer: u64,
    source: &mut AuditEntryStream,
    send: &mpsc::Sender<Result<AuditEntry, Status>>,
) -> Option<AuditEntry> {
    let failure = match source.next().await? {
        Ok(entry) => return Some(entry),
        Err(status) => status,
    };
    let missing = AuditEntry {
        peer: format!("{peer:016x}"),
        missing: true,
        message: failure.message().to_owned(),
        ..AuditEntry::default()
    };
    // The client may have disconnected.
    let _ = send.send(Ok(missing)).await;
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
        let (send, receive) = mpsc::channel(WAITING_MAX);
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
