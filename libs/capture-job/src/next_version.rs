//! Runs a job: expires rows, converts requests and joins labels.

use runyard_capture::record::{LabelTarget, RequestRecord, SkipReason};
use runyard_capture::{Labels, Repeat, Replacement, write_period};
use runyard_types::CaptureSettings;
use tonic::Status;

use crate::job::{CaptureJob, JobOutcome};
use crate::pending::{PendingLabel, PendingRecords, UNMATCHED_LABEL};
use crate::stored_files::ChunkStore;
use crate::version_files::{OnDamage, VersionFiles};

/// The reasons for a skip that gateways never report.
pub const SKIP_REASONS: [&str; 6] =
    [UNMATCHED_LABEL, VALUE_IN_EXTRA, REQUEST_AS_TEXT, DUPLICATE, CHANGED_PREDICTION, FILE_EVICTED];
/// The reason for an uploaded file that has made space for newer ones.
const FILE_EVICTED: &str = "file_evicted";
/// The reason for a prediction that an earlier table has added.
const DUPLICATE: &str = "duplicate";
/// The reason for a prediction that an earlier table has added with other values.
const CHANGED_PREDICTION: &str = "changed_prediction";
/// The reason for a value that fits no column, and is in the column `extra` instead.
const VALUE_IN_EXTRA: &str = "value_in_extra";
/// The reason for a request whose fields have no columns, and whose text is in `request` instead.
const REQUEST_AS_TEXT: &str = "request_as_text";

/// Stores the version that the job's segments and labels make. This blocks.
///
/// # Errors
/// Fails with the store's status, or with the one that the sender of the labels should get.
pub fn next_version(store: &dyn ChunkStore, job: &CaptureJob) -> Result<JobOutcome, Status> {
    let table = job.table.as_ref();
    let table_labels = table.map(|table| table.read(store)).transpose()?;
    let mut records = PendingRecords::read(store, job)?;

    let mut files = VersionFiles::open(store, job)?;
    files.remove_expired()?;
    if job.replaces {
        replace_rows(&mut files, job, &mut records)?;
    } else {
        add_requests(&mut files, job, &mut records)?;
    }
    records.skip(FILE_EVICTED, files.limit_uploads());

    let key = job.settings.key.as_deref();
    let missing_key = key.and_then(|key| Some((key.to_owned(), files.describe_missing_key(key)?)));
    let table_key = table.and_then(|table| table.key.as_deref());
    if let Some(problem) = table_key.and_then(|key| files.describe_missing_key(key)) {
        return Err(Status::failed_precondition(problem));
    }

    // Ratings come first, so that they never take the space of waiting labels.
    let (mut waiting, rating_warning) = join_ratings(&mut files, &mut records)?;
    let (labels, label_warning) = join_feedback(&mut files, job, &mut records)?;
    let feedback_warning = label_warning.or(rating_warning);
    waiting.extend(labels);
    // Joining them again could undo the table's corrections.
    waiting.retain(|label| table.is_none() || !label.has_matched);
    let waiting_labels = records.store_waiting_labels(store, waiting, job.now)?;
    let report = table_labels.map(|labels| files.join(labels, OnDamage::Fail)).transpose()?;
    if let Some(problem) = report.as_ref().and_then(|report| report.missing_within.as_ref()) {
        return Err(Status::failed_precondition(problem));
    }

    Ok(JobOutcome {
        version: files.finish()?,
        new_rows: files.new_rows,
        new_labels: files.new_labels,
        waiting_labels,
        skipped: records.skipped,
        report,
        missing_key,
        feedback_warning,
        newest_feedback: records.newest_matched,
    })
}

fn add_requests(
    files: &mut VersionFiles<'_>,
    job: &CaptureJob,
    records: &mut PendingRecords,
) -> Result<(), Status> {
    let mut requests = std::mem::take(&mut records.requests);
    let mut filter = files.repeat_filter(&requests)?;
    requests.retain(|request| {
        match request.fingerprint.and_then(|fingerprint| filter.check(fingerprint)) {
            Some(Repeat::Identical) => records.skip(DUPLICATE, 1),
            Some(Repeat::Changed) => records.skip(CHANGED_PREDICTION, 1),
            None => return true,
        }
        false
    });

    write_rows(files, job, records, &mut requests, &Replacement::default())?;
    files.update_recent(&requests)
}

fn replace_rows(
    files: &mut VersionFiles<'_>,
    job: &CaptureJob,
    records: &mut PendingRecords,
) -> Result<(), Status> {
    let mut requests = std::mem::take(&mut records.requests);
    // A job may have several tables. A row that replaces one of those starts the next round.
    while !requests.is_empty() {
        let mut replacement = Replacement::new(job.settings.key.as_deref());
        let count = requests.iter().take_while(|request| replacement.add(request)).count();
        let later = requests.split_off(count);

        files.remove_replaced(&mut replacement)?;
        requests.retain(|request| !request.is_withdrawal());
        write_rows(files, job, records, &mut requests, &replacement)?;
        requests = later;
    }
    files.update_recent(&[])
}

/// Sorts the requests, and writes their rows with the labels of those that they replace.
fn write_rows(
    files: &mut VersionFiles<'_>,
    job: &CaptureJob,
    records: &mut PendingRecords,
    requests: &mut [RequestRecord],
    replacement: &Replacement,
) -> Result<(), Status> {
    requests.sort_by_key(|request| request.time);
    // A file expires with its newest row, so a gateway's backlog must not share one with new rows.
    let CaptureSettings { every, keep, key, .. } = &job.settings;
    let span_max_ms = every.0.saturating_mul(2).max(keep.0 / 10);

    let mut rest = &*requests;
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
                files.add_period(period, file_requests, replacement)?;
            }
            Ok(None) => {}
            Err(_) if job.gives_up => records.skip(SkipReason::Damaged.as_str(), count as u64),
            Err(error) => return Err(Status::internal(error.to_string())),
        }
    }
    Ok(())
}

/// Joins the ratings. Returns those whose rows may still arrive, and a warning.
fn join_ratings(
    files: &mut VersionFiles<'_>,
    records: &mut PendingRecords,
) -> Result<(Vec<PendingLabel>, Option<String>), Status> {
    let ratings = Vec::from_iter(records.labels.extract_if(.., |it| it.record.rating().is_some()));
    if ratings.is_empty() {
        return Ok((ratings, None));
    }

    let scores = Labels::of_ratings(ratings.iter().map(|rating| &rating.record));
    let report = files.join(scores, OnDamage::Skip)?;
    Ok((report.waiting.iter().map(|&number| ratings[number].clone()).collect(), report.warning))
}

/// Joins the feedback labels. Returns those whose rows may still arrive, oldest first, and a warning.
fn join_feedback(
    files: &mut VersionFiles<'_>,
    job: &CaptureJob,
    records: &mut PendingRecords,
) -> Result<(Vec<PendingLabel>, Option<String>), Status> {
    let mut feedback = std::mem::take(&mut records.labels);
    if feedback.is_empty() {
        return Ok((feedback, None));
    }

    // The segments of several gateways arrive in any order.
    feedback.sort_by_key(|label| label.record.received);
    let label_records: Vec<_> = feedback.iter().map(|label| label.record.clone()).collect();
    let labels = Labels::of_feedback(&label_records, job.settings.key.as_deref());
    let report = files.join(labels, OnDamage::Skip)?;

    records.skip(SkipReason::InvalidLabel.as_str(), report.unfit);
    records.newest_matched = report.matched_numbers.last().map(|&it| feedback[it].record.received);

    // Rejoining a label by key and time would undo its corrections, so later labels are rejoined too.
    let is_by_key = |label: &PendingLabel| matches!(label.record.target, LabelTarget::Key { .. });
    let first_timed = feedback.iter().position(|it| is_by_key(it) && it.record.time.is_some());

    let waiting = feedback.into_iter().enumerate().filter_map(|(number, mut label)| {
        label.has_matched = report.matched_numbers.binary_search(&number).is_ok();
        let is_needed_again = is_by_key(&label) || first_timed.is_some_and(|first| first < number);
        let waits =
            label.has_matched && is_needed_again || report.waiting.binary_search(&number).is_ok();
        waits.then_some(label)
    });
    // The senders of feedback have had their answer, so it cannot be refused.
    Ok((waiting.collect(), report.missing_within.or(report.warning)))
}
