//! Makes the next version of a captured dataset, and the command that commits it. This blocks.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_capture::record::{LabelTarget, SkipReason};
use runyard_capture::{JoinReport, Label, Labels, write_period};
use runyard_proto::v1::RowLabel;
use runyard_state::entity::{Capture, DatasetVersion};
use runyard_state::{CommitCapture, NewCapturedVersion};
use runyard_types::{CaptureSettings, DurationMs, TimestampMs};
use tonic::Status;

use super::pending::{self, PendingLabel, PendingRecords};
use super::version_files::{OnDamage, VersionFiles, capture_status};
use crate::capture_writer::CaptureWarnings;

/// How long after its period a segment that fails to become rows is given up, so that later ones can.
const GIVE_UP_AFTER_MS: u64 = 86_400_000;
/// The reason for a value that fits no column, and is in the column `extra` instead.
pub(super) const VALUE_IN_EXTRA: &str = "value_in_extra";
/// The reason for a request whose fields have no columns, and whose text is in `request` instead.
pub(super) const REQUEST_AS_TEXT: &str = "request_as_text";

/// The state from which a version is made.
#[derive(Debug)]
pub(super) struct VersionBasis {
    pub(super) capture: Capture,
    pub(super) latest: Option<DatasetVersion>,
    pub(super) elapsed: DurationMs,
    pub(super) now: TimestampMs,
}

/// The labels that a user adds in one call.
#[derive(Debug)]
pub struct LabelTable {
    /// The field whose values the labels name, or `None` if they name requests.
    pub key: Option<String>,
    pub labels: Vec<RowLabel>,
    pub principal: String,
}

impl LabelTable {
    fn parse(&self) -> Result<Labels, Status> {
        let mut labels = Labels::of_table(self.key.as_deref());
        for RowLabel { id, label_json, row, time_ms } in &self.labels {
            let label = Label { id, row: *row, time_ms: *time_ms, json: label_json };
            labels.add(label).map_err(capture_status)?;
        }
        Ok(labels)
    }
}

/// What making a version has shown.
#[derive(Debug)]
pub(super) struct Findings {
    /// The outcome of the join with the table, if there is one.
    pub(super) report: Option<JoinReport>,
    pub(super) warnings: CaptureWarnings,
}

/// Stores the version that the next batch of segments and `table` make, and returns its command.
pub(super) fn next_version(
    store: &Arc<BlobStore>,
    basis: &VersionBasis,
    table: Option<&LabelTable>,
) -> Result<(CommitCapture, Findings), Status> {
    let VersionBasis { capture, latest, now, .. } = basis;
    let table_labels = table.map(LabelTable::parse).transpose()?;
    let gives_up = is_overdue(basis) && store.check_reachable().is_ok();
    let mut records = PendingRecords::read(store, capture, *now, gives_up)?;

    let mut files = VersionFiles::open(store, capture, latest.as_ref())?;
    files.remove_expired()?;
    add_requests(&mut files, capture, &mut records, gives_up)?;

    let key = capture.settings.key.as_deref();
    let missing_key = key.and_then(|key| Some((key.to_owned(), files.describe_missing_key(key)?)));
    let table_key = table.and_then(|table| table.key.as_deref());
    if let Some(problem) = table_key.and_then(|key| files.describe_missing_key(key)) {
        return Err(Status::failed_precondition(problem));
    }

    let (mut waiting, feedback) = join_feedback(&mut files, capture, &mut records, *now)?;
    // Joining them again could undo the table's corrections.
    waiting.retain(|label| table.is_none() || !label.has_matched);
    let waiting_labels = records.store_waiting_labels(store, capture, waiting, *now)?;
    let report = table_labels.map(|labels| files.join(labels, *now, OnDamage::Fail)).transpose()?;

    let version = files.finish()?.map(|(content, current)| NewCapturedVersion {
        content,
        current,
        new_rows: files.new_rows,
        new_labels: files.new_labels,
        principal: table.map(|table| table.principal.clone()),
    });
    let command = CommitCapture {
        project: capture.project.clone(),
        dataset: capture.settings.to.clone(),
        commits: capture.commits,
        base: latest.as_ref().map_or(0, |latest| latest.number),
        dropped_fields: capture.dropped_fields().cloned().collect(),
        consumed: pending::batch(capture).iter().map(|segment| segment.blob).collect(),
        version,
        waiting_labels,
        skipped: records.skipped,
    };
    Ok((command, Findings { report, warnings: CaptureWarnings { missing_key, feedback } }))
}

fn is_overdue(VersionBasis { capture, elapsed, .. }: &VersionBasis) -> bool {
    let patience_ms = capture.settings.every.0.saturating_add(GIVE_UP_AFTER_MS);
    capture
        .pending
        .first()
        .is_some_and(|it| elapsed.0.saturating_sub(it.received_at.0) > patience_ms)
}

fn add_requests(
    files: &mut VersionFiles<'_>,
    capture: &Capture,
    records: &mut PendingRecords,
    gives_up: bool,
) -> Result<(), Status> {
    let mut requests = std::mem::take(&mut records.requests);
    requests.sort_by_key(|request| request.time);
    // A file expires with its newest row, so a gateway's backlog must not share one with new rows.
    let CaptureSettings { every, keep, key, .. } = &capture.settings;
    let span_max_ms = every.0.saturating_mul(2).max(keep.0 / 10);

    let mut rest = requests.as_slice();
    while let Some(first) = rest.first() {
        let count = rest.partition_point(|request| request.time.0 - first.time.0 <= span_max_ms);
        let (file_requests, later) = rest.split_at(count);
        rest = later;

        let mut schema = files.schema.clone();
        match write_period(file_requests, key.as_deref(), &mut schema) {
            Ok(Some(period)) => {
                records.skip(VALUE_IN_EXTRA, period.extra_values);
                records.skip(REQUEST_AS_TEXT, period.text_requests);
                files.schema = schema;
                files.add_period(period)?;
            }
            Ok(None) => {}
            Err(_) if gives_up => records.skip(SkipReason::Damaged.as_str(), count as u64),
            Err(error) => return Err(Status::internal(error.to_string())),
        }
    }
    files.update_recent(&requests)
}

/// Joins the feedback labels. Returns those whose rows may still arrive, oldest first, and a warning.
fn join_feedback(
    files: &mut VersionFiles<'_>,
    capture: &Capture,
    records: &mut PendingRecords,
    now: TimestampMs,
) -> Result<(Vec<PendingLabel>, Option<String>), Status> {
    let mut feedback = std::mem::take(&mut records.labels);
    if feedback.is_empty() {
        return Ok((feedback, None));
    }

    // The segments of several gateways arrive in any order.
    feedback.sort_by_key(|label| label.record.received);
    let label_records: Vec<_> = feedback.iter().map(|label| label.record.clone()).collect();
    let labels = Labels::of_feedback(&label_records, capture.settings.key.as_deref());
    let report = files.join(labels, now, OnDamage::Skip)?;

    if let Some(warning) = &report.warning {
        tracing::warn!(dataset = %capture.settings.to, ?warning, "feedback labels may be wrong");
    }
    records.skip(SkipReason::InvalidLabel.as_str(), report.unfit);

    // Joined again, a label by key and time would undo its corrections, so later labels wait with it.
    let is_by_key = |label: &PendingLabel| matches!(label.record.target, LabelTarget::Key { .. });
    let first_timed = feedback.iter().position(|it| is_by_key(it) && it.record.time.is_some());

    let waiting = feedback.into_iter().enumerate().filter_map(|(number, mut label)| {
        label.has_matched = report.matched_numbers.binary_search(&number).is_ok();
        let is_needed_again = is_by_key(&label) || first_timed.is_some_and(|first| first < number);
        let waits =
            label.has_matched && is_needed_again || report.waiting.binary_search(&number).is_ok();
        waits.then_some(label)
    });
    Ok((waiting.collect(), report.warning))
}
