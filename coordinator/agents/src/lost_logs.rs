//! Closes logs whose remainder is lost because the agent no longer has it or the node was removed.
//! They are sealed (recorded in the blob store) as they are, with a marker for the gap.
//!
//! The hello message that opens a session lists every worker for which the agent has any data.
//! If a finished worker's log is incomplete in the store and the hello omits the worker, the rest is
//! on no disk: its directory was wiped, or expired after a day. Without this module the log would
//! stay `sealing` forever.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::segment::{SegmentManifest, SegmentRecord, SegmentWriter};
use runyard_leader::logs::{closable_lost_logs, workers_with_incomplete_logs};
use runyard_leader::soft_state::SessionSender;
use runyard_proto::agent::{Channel, SealRequest};
use runyard_requests::grpc_status;
use runyard_state::State;
use runyard_state::entity::{Attempt, Worker};
use runyard_transport::task::blocking;
use runyard_types::{NodeName, WorkerKey};
use tonic::Status;

use crate::context::ReportContext;
use crate::log_sealing;

/// How long a session must last before the workers that its hello omits count as lost. An agent
/// started from a copied directory lists fewer workers, but holds the session for at most one
/// heartbeat.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Seals the logs of finished workers on removed nodes, which can send no more output. Returns
/// whether all were sealed.
pub async fn seal_logs_of_removed_nodes(ctx: &ReportContext, state: &State) -> bool {
    let mut all_sealed = true;
    for (key, attempt, worker) in workers_with_incomplete_logs(state) {
        if state.nodes.contains_key(&worker.node) || attempt.outcome.is_none() {
            continue;
        }

        let reason = format!("node {} was removed", worker.node);
        if let Err(error) = close_log(ctx, &worker.node, &key, attempt, worker, &reason).await {
            tracing::warn!(worker = %key, %error, "failed to close log of a removed node; will retry");
            all_sealed = false;
        }
    }
    all_sealed
}

/// Seals the log of each worker in `lost_workers` once its attempt has a result. Stops when the session
/// ends.
pub(crate) async fn seal_lost_logs(
    ctx: ReportContext,
    node: NodeName,
    mut lost_workers: BTreeSet<WorkerKey>,
    session_id: u64,
    sender: SessionSender,
) {
    let mut changes = ctx.replicated.watch();
    tokio::select! {
        // Both branches are cancel-safe.
        () = tokio::time::sleep(GRACE_PERIOD) => {}
        () = sender.closed() => return,
    }

    while !lost_workers.is_empty() {
        changes.mark_unchanged();
        let view = ctx.replicated.local_view();
        if ctx.soft_state.session(&node).is_none_or(|newest| newest.id != session_id) {
            return;
        }

        for key in closable_lost_logs(&view.state, &mut lost_workers) {
            let Some((attempt, worker)) = view.state.worker(&key) else { continue };
            let reason = format!("node {node} no longer has it");
            match close_log(&ctx, &node, &key, attempt, worker, &reason).await {
                Ok(end) => tracing::warn!(
                    %node, worker = %key, sealed_to = worker.log.sealed_to, end,
                    "agent no longer has the rest of the log; closed it with a gap marker"
                ),
                // A concurrent seal won, or there is no leader. The next iteration checks again.
                Err(error) => {
                    tracing::warn!(%node, worker = %key, %error, "failed to close lost log")
                }
            }
        }

        tokio::select! {
            // Cancel-safe: neither branch consumes data.
            changed = changes.changed() => if changed.is_err() { return },
            () = sender.closed() => return,
        }
    }
}

/// Closes a log, appending a marker for the lost part. Returns the log's end offset.
async fn close_log(
    ctx: &ReportContext,
    node: &NodeName,
    key: &WorkerKey,
    attempt: &Attempt,
    worker: &Worker,
    reason: &str,
) -> Result<u64, Status> {
    let from = worker.log.sealed_to;
    let request = SealRequest {
        project: key.attempt.task.project.to_string(),
        worker: key.to_string(),
        channel: Channel::Log as i32,
        from,
        to: from,
        last: true,
        ..SealRequest::default()
    };

    // The log may have been fully stored before the attempt's end recorded its length as unknown.
    let is_fully_stored = grpc_status::with_available_store(|| is_fully_stored(ctx, key, worker))?;
    let known_end = if is_fully_stored { Some(from) } else { reported_end(ctx, key, attempt) };
    let at_ms = attempt.ended_at.map_or(0, |at| at.0);
    let Some(record) = gap_record(reason, from, known_end, at_ms) else {
        log_sealing::seal(ctx, node.clone(), request).await?;
        return Ok(from);
    };

    let to = record.end();
    let internal =
        |error: runyard_blobs::segment::SegmentError| Status::internal(error.to_string());
    let mut writer = SegmentWriter::new(from).map_err(internal)?;
    writer.push(&record).map_err(internal)?;
    let lines = writer.lines();
    let bytes = writer.finish().map_err(internal)?;

    let _guard = ctx.store.guard_against_collection();
    let store = ctx.store.clone();
    let project = key.attempt.task.project.clone();
    let digest = blocking(move || store.put_blob(&project, bytes))
        .await
        .map_err(grpc_status::task_failed("store the log segment that marks the gap"))?
        .map_err(grpc_status::shared_store_status)?;

    let segment = Bytes::copy_from_slice(digest.as_bytes());
    let cut_bytes = record.dropped_bytes;
    log_sealing::seal(ctx, node.clone(), SealRequest { to, segment, lines, cut_bytes, ..request })
        .await?;
    Ok(to)
}

/// Returns whether the log's segment list already includes the final segment.
fn is_fully_stored(ctx: &ReportContext, key: &WorkerKey, worker: &Worker) -> bool {
    let read_blob = |digest| ctx.store.get_blob(&key.attempt.task.project, &digest).ok();
    let manifest = worker
        .log
        .manifest
        .and_then(read_blob)
        .and_then(|bytes| SegmentManifest::decode(&bytes).ok());
    manifest.is_some_and(|manifest| manifest.last)
}

/// Returns the log's end offset, if known. It comes from the exit of a single-worker attempt, or
/// from the worker's own report while this leader still has it.
fn reported_end(ctx: &ReportContext, key: &WorkerKey, attempt: &Attempt) -> Option<u64> {
    if attempt.workers.len() == 1
        && let Some(exit) = &attempt.exit
    {
        return Some(exit.log_end);
    }
    ctx.soft_state
        .worker_report(key)
        .filter(|report| report.exit.is_some())
        .map(|report| report.log_end)
}

/// Returns the record that replaces the lost part: a cut of its length if that is known, otherwise
/// an explanatory line. Returns `None` if nothing was lost.
fn gap_record(reason: &str, from: u64, end: Option<u64>, at_ms: u64) -> Option<SegmentRecord> {
    let cut =
        SegmentRecord { offset: from, at_ms, stderr: true, data: Bytes::new(), dropped_bytes: 0 };
    match end {
        Some(end) if end > from => Some(SegmentRecord { dropped_bytes: end - from, ..cut }),
        Some(_) => None,
        None => {
            let text = format!(
                "runyard: this worker's output from byte {from} onward is lost; {reason}\n"
            );
            Some(SegmentRecord { data: Bytes::from(text), ..cut })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_log_range_yields_gap_record_or_notice_if_length_is_unknown() {
        let why = "node gpu-7 no longer has it";
        let known_length_gap = gap_record(why, 100, Some(350), 9).expect("a cut");
        assert_eq!(
            (known_length_gap.offset, known_length_gap.dropped_bytes, known_length_gap.end()),
            (100, 250, 350)
        );
        assert!(known_length_gap.data.is_empty());
        assert_eq!(gap_record(why, 100, Some(100), 9), None, "all of it is there");
        let unknown = gap_record(why, 100, None, 9).expect("a line");
        assert_eq!((unknown.offset, unknown.dropped_bytes), (100, 0));
        let text = String::from_utf8(unknown.data.to_vec()).expect("text");
        assert!(text.contains("byte 100") && text.contains("gpu-7"), "{text}");
        assert!(text.ends_with('\n'));
    }
}
