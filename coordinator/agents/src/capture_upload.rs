//! Receives a segment of a gateway's captured traffic, stores it, and makes it pending.
//!
//! The agent deletes the segment after a receipt or `InvalidArgument`, and retries any other error.

use std::collections::BTreeSet;

use runyard_capture::record::{
    DropFields, Record, SEGMENT_BYTES_MAX, SkipReason, append_record, read_segment,
};
use runyard_proto::agent::{CaptureReceipt, CaptureUpload};
use runyard_requests::admission::storage_quota::check_storage_quota;
use runyard_requests::grpc_status::{
    proposal_status, refusal_status, shared_store_status, task_failed,
};
use runyard_requests::names;
use runyard_state::entity::Capture;
use runyard_state::{AddCaptureSegment, Command};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{DatasetName, NodeName, TimestampMs};
use tonic::Status;

use crate::context::ReportContext;

/// Maximum length of a spool's ID and of a reason for skips.
const NAME_BYTES_MAX: usize = 64;
const SKIP_REASONS_MAX: usize = 32;
/// For how long after the end of a recording its requests are taken. This covers the way of the new
/// settings to the gateways, and the difference between clocks.
const LATE_REQUESTS_MS: u64 = 60_000;

pub async fn receive(
    ctx: &ReportContext,
    node: &NodeName,
    mut upload: CaptureUpload,
) -> Result<CaptureReceipt, Status> {
    check_limits(&upload)?;
    let project = names::parse_project(&upload.project)?;
    let dataset = DatasetName::new(&upload.dataset)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;

    // A new leader that has not caught up would call the segment unwanted.
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    // Every gateway routes to every deployment.
    if view.state.nodes.get(node).is_none_or(|node| node.gateway.is_empty()) {
        return Err(Status::permission_denied(format!(
            "node {node} runs no gateway, so it cannot upload captured traffic"
        )));
    }
    let is_wanted =
        |it: &&Capture| it.takes_uploads() && it.deployment.as_str() == upload.deployment;
    let Some(capture) = view.state.capture(&project, &dataset).filter(is_wanted).cloned() else {
        return Ok(CaptureReceipt { is_duplicate: false, is_unwanted: true });
    };
    drop(view);

    if capture.has_received(&upload.spool, upload.sequence) {
        return Ok(CaptureReceipt { is_duplicate: true, is_unwanted: false });
    }

    let mut command = AddCaptureSegment {
        project,
        deployment: capture.deployment.clone(),
        dataset,
        spool: std::mem::take(&mut upload.spool),
        sequence: upload.sequence,
        blob: None,
        bytes: 0,
        records: 0,
        newest: TimestampMs(0),
        skipped: std::mem::take(&mut upload.skipped).into_iter().collect(),
        matched_drop: std::mem::take(&mut upload.matched_drop),
    };
    command.matched_drop.retain(|field| capture.settings.drop.contains(field));

    // Protects the blob from garbage collection until the state refers to it.
    let _guard = ctx.store.guard_against_collection();
    let storing_ctx = ctx.clone();
    let store = move || store_segment(&storing_ctx, &capture, upload, command);
    let command = blocking(store).await.map_err(task_failed("store the segment"))??;

    let command = Command::AddCaptureSegment(Box::new(command));
    ctx.replicated.propose(command).await.map_err(proposal_status)?;
    Ok(CaptureReceipt { is_duplicate: false, is_unwanted: false })
}

fn check_limits(upload: &CaptureUpload) -> Result<(), Status> {
    let is_name = |name: &String| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };

    let problem = if upload.segment.len() > SEGMENT_BYTES_MAX {
        format!("it has more than {SEGMENT_BYTES_MAX} bytes")
    } else if !is_name(&upload.spool) {
        "its spool ID is invalid".to_owned()
    } else if upload.skipped.len() > SKIP_REASONS_MAX || !upload.skipped.keys().all(is_name) {
        "its reasons for skips are invalid".to_owned()
    } else {
        return Ok(());
    };
    Err(Status::invalid_argument(format!("the captured segment is refused: {problem}")))
}

/// Stores the records that may be kept, and completes `command` with them.
fn store_segment(
    ctx: &ReportContext,
    capture: &Capture,
    upload: CaptureUpload,
    mut command: AddCaptureSegment,
) -> Result<AddCaptureSegment, Status> {
    if upload.segment.is_empty() {
        return Ok(command);
    }
    capture.check_not_full().map_err(|refusal| refusal_status(&refusal))?;
    check_storage_quota(&ctx.replicated, &ctx.store, &capture.project)?;

    let segment = permitted_records(capture, &upload, &mut command);
    if segment.is_empty() {
        return Ok(command);
    }

    let bytes = segment.len() as u64;
    let blob = ctx.store.put_blob(&capture.project, segment).map_err(shared_store_status)?;
    // A gateway's clock that is ahead must not postpone the expiry.
    let newest = command.newest.min(TimestampMs(wall_ms()));
    Ok(AddCaptureSegment { blob: Some(blob), bytes, newest, ..command })
}

/// Returns the segment as the current settings allow it, and counts its records in `command`. The
/// gateway may have had older settings.
fn permitted_records(
    capture: &Capture,
    upload: &CaptureUpload,
    command: &mut AddCaptureSegment,
) -> Vec<u8> {
    let applied = DropFields::new(&upload.applied_drop);
    let dropped = DropFields::new(capture.dropped_fields().filter(|name| !applied.matches(name)));
    let mut skip = |reason: SkipReason, count: u64| {
        let total = command.skipped.entry(reason.as_str().to_owned()).or_default();
        *total = total.saturating_add(count);
    };

    let mut segment = Vec::with_capacity(upload.segment.len());
    let mut lost_count = upload.requests.saturating_add(upload.labels);
    for record in read_segment(&upload.segment).flatten() {
        lost_count = lost_count.saturating_sub(1);
        match permitted_record(capture, &dropped, record) {
            Ok(record) => {
                append_record(&mut segment, &record);
                command.records += 1;
                command.newest = command.newest.max(record.time());
            }
            Err(reason) => skip(reason, 1),
        }
    }

    if lost_count > 0 {
        skip(SkipReason::Damaged, lost_count);
    }
    segment
}

fn permitted_record(
    capture: &Capture,
    dropped: &DropFields,
    mut record: Record,
) -> Result<Record, SkipReason> {
    if let (Record::Request(request), None) = (&mut record, &capture.settings.files) {
        request.omit_upload();
    }
    let is_late = capture.ended_at.is_some_and(|end| record.time().since(end).0 > LATE_REQUESTS_MS);
    match record {
        _ if record.time() < capture.requests_gone_before() => Err(SkipReason::Expired),
        // A late label stays, because its client was told that it is stored.
        Record::Request(_) if is_late => Err(SkipReason::Refused),
        _ => dropped.apply(record, &mut BTreeSet::new()).ok_or(SkipReason::Refused),
    }
}
