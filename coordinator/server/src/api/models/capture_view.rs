//! Converts what a deployment captures to a response message.

use runyard_controllers::capture::missing_agent;
use runyard_proto::v1;
use runyard_requests::admission::storage_quota::check_storage_quota;
use runyard_state::State;
use runyard_state::entity::{Capture, Dataset, Deployment};
use runyard_types::CaptureSettings;

use crate::context::ServerContext;

/// Returns `None` unless the deployment captures its traffic.
pub(super) fn status(
    ctx: &ServerContext,
    state: &State,
    deployment: &Deployment,
) -> Option<v1::CaptureStatus> {
    let capture = state.recording_capture(&deployment.project, &deployment.name)?;
    let settings = &capture.settings;
    let latest = state.dataset(&capture.project, &settings.to).and_then(Dataset::latest);
    let current = latest.and_then(|latest| latest.captured).map(|captured| captured.current);
    let current = current.unwrap_or_default();
    let pending_records = capture.pending.iter().map(|segment| segment.records);

    let capture_key = (capture.project.clone(), settings.to.clone());
    let mut warnings = ctx.capture_writer.warnings(&capture_key, settings.key.as_deref());
    warnings.extend(unmatched_drop(capture));

    Some(v1::CaptureStatus {
        dataset: settings.to.to_string(),
        sample: f64::from(settings.sample_ppm) / f64::from(CaptureSettings::SAMPLE_ALL),
        every_ms: settings.every.0,
        keep_ms: settings.keep.0,
        key: settings.key.clone().unwrap_or_default(),
        drop: settings.drop.clone(),
        keep_for_models: settings.keep_for_models,
        version: latest.map_or(0, |latest| latest.number),
        rows: current.rows,
        labelled_rows: current.labelled,
        oldest_row_ms: current.oldest.map_or(0, |time| time.0),
        newest_row_ms: current.newest.map_or(0, |time| time.0),
        pending_records: pending_records.fold(0, u64::saturating_add),
        pending_bytes: capture.pending_bytes(),
        skipped: capture.skipped.clone().into_iter().collect(),
        problem: problem(ctx, capture).unwrap_or_default(),
        warnings,
        labels_sent_ms: capture.label_delivery.as_ref().map_or(0, |delivery| delivery.at.0),
        file_sample: (settings.files)
            .map_or(0.0, |it| f64::from(it.sample_ppm) / f64::from(CaptureSettings::SAMPLE_ALL)),
        file_bytes_max: settings.files.map_or(0, |it| it.max_size.0),
        label_within_ms: settings.labels.as_ref().and_then(|it| it.limit()).map_or(0, |it| it.0),
    })
}

/// Returns why traffic does not reach the dataset.
fn problem(ctx: &ServerContext, capture: &Capture) -> Option<String> {
    let dataset = &capture.settings.to;
    let failure = ctx.capture_writer.failure(&(capture.project.clone(), dataset.clone()));
    if (failure.is_some() || !capture.pending.is_empty())
        && let Some(problem) = missing_agent(&ctx.controller_context(), &capture.project)
    {
        return Some(problem.to_owned());
    }
    if let Some(reason) = failure {
        return Some(format!(
            "the next version cannot be made: {reason}. The leader keeps trying; if stored files are \
             lost, start afresh with another `to`"
        ));
    }

    let quota = check_storage_quota(&ctx.replicated, &ctx.store, &capture.project).err();
    let quota = quota.map(|status| {
        format!(
            "gateways keep new traffic in their spools until those are full: {}",
            status.message()
        )
    });
    quota.or_else(|| capture.check_not_full().err().map(|refusal| refusal.to_string()))
}

/// Warns of each name in `drop` that the traffic has never had.
fn unmatched_drop(capture: &Capture) -> impl Iterator<Item = String> {
    let fields = capture.settings.drop.iter().filter(|_| capture.has_traffic_since_change);
    fields.filter(|field| !capture.matched_drop.contains(*field)).map(|field| {
        format!("`drop` names `{field}`, which no captured request or answer has had; check its spelling")
    })
}
