//! The job that compares captured requests with a model's training data.

use std::collections::BTreeSet;
use std::io::Read;

use prost::Message as _;
use runyard_capture::{Schema, TableFile, Value, columns, file_span, nested_fields, read_rows};
use runyard_checks::{COMPARED_REQUESTS_MAX, TableComparison, compare_requests};
use runyard_proto::v1;
use runyard_state::entity::Fingerprint;
use runyard_tables::{Cell, CellKind};
use runyard_types::DurationMs;
use serde::{Deserialize, Serialize};

use super::files::{TRAFFIC_BUDGET, spread};
use super::sample::{Highest, scatter};
use super::training::TrainingSummary;
use super::used_fields::{RequestRow, field_id, fields_in_use};
use crate::gate::job::{JobFile, read_exactly};

/// Minimum number of rows for a drift alarm. A model's first rows cover only one time of day.
const ALARM_ROWS_MIN: usize = 1000;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DriftJob {
    pub(super) schema: JobFile,
    pub(super) span: DriftSpan,
    /// The revisions that have served the model.
    pub(super) revisions: BTreeSet<i64>,
    /// The request fields that earlier looks have found in use.
    pub(super) used_fields: BTreeSet<Fingerprint>,
    /// The false-alarm rate of this look.
    pub(super) false_alarm_rate: f64,
    pub(super) task: DriftTask,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DriftTask {
    pub(super) training: TrainingSummary,
    pub(super) fields: Vec<String>,
    pub(super) tolerance: f64,
}

/// The rows to compare: the model's newest, or an even sample of the window. The window includes
/// requests to earlier models, because a model that is replaced weekly would never fill a week.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DriftSpan {
    /// The newest first.
    pub(super) files: Vec<JobFile>,
    /// The earliest time of a row that counts.
    since_ms: u64,
    window: Option<DurationMs>,
    /// Whether the capture began within the window.
    is_partial: bool,
}

impl DriftSpan {
    /// Chooses among all `files` of a version. A window ends with their newest row.
    pub(super) fn new(mut files: Vec<JobFile>, since_ms: u64, window: Option<DurationMs>) -> Self {
        let end = |file: &JobFile| file_span(&file.name).map(|span| span.last_ms);
        files.sort_by_cached_key(|file| std::cmp::Reverse(end(file)));
        let end_ms = files.first().and_then(end).unwrap_or(0);
        let start_ms = window.map(|window| (end_ms + 1).saturating_sub(window.get()));
        let first_ms = files.iter().filter_map(|file| Some(file_span(&file.name)?.first_ms)).min();

        let since_ms = since_ms.max(start_ms.unwrap_or(0));
        files.retain(|file| end(file) >= Some(since_ms));
        let count = files.len();
        let files = match window {
            Some(_) => TRAFFIC_BUDGET.take(files, spread(count)),
            None => TRAFFIC_BUDGET.take(files, 0..count),
        };
        Self { files, since_ms, window, is_partial: window.is_some() && first_ms > start_ms }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DriftAnswer {
    /// A `LiveDrift`.
    pub(super) view: Vec<u8>,
    /// Whether drift in these rows raises an alarm.
    pub(super) can_alarm: bool,
    /// The job's `used_fields`, and those that it has found in use.
    pub(super) used_fields: BTreeSet<Fingerprint>,
}

impl DriftJob {
    pub(super) fn run(&self, input: &mut impl Read) -> Result<DriftAnswer, String> {
        let sample = self.sample(input)?;
        let rows = Vec::from_iter(sample.items());
        let mut used_fields = self.used_fields.clone();
        used_fields.extend(fields_in_use(&self.task.fields, &rows));

        let reference = self.task.training.reference.clone();
        let mut view = v1::LiveDrift { reference, ..Default::default() };
        let mut can_alarm = rows.len() >= ALARM_ROWS_MIN;
        if let Some(comparison) = self.compare(&rows, &used_fields) {
            view.comparison_json = serde_json::to_string(&comparison).unwrap_or_default();
            view.has_drifted = comparison.drifted_columns > 0;
            view.detail = describe_drift(&comparison, self.span.window).unwrap_or_default();
            if view.has_drifted
                && let Some(awaited) = self.awaited(&comparison, &rows, &used_fields)
            {
                view.detail = format!("{}; there is no alarm until {awaited}", view.detail);
                can_alarm = false;
            }
        } else {
            view.unavailable_reason = String::from(if rows.is_empty() {
                "no request that this model answered has been captured yet; uploads are not compared"
            } else {
                "the newest requests have no field that is a column of the training data; give them the \
                 same names"
            });
        }

        // Among a model's first few rows, even a stray request is a large share.
        if rows.len() < ALARM_ROWS_MIN {
            used_fields.clone_from(&self.used_fields);
        }
        Ok(DriftAnswer { view: view.encode_to_vec(), can_alarm, used_fields })
    }

    /// Says what the alarm for drift in a window waits for.
    fn awaited(
        &self,
        of_window: &TableComparison,
        rows: &[&RequestRow],
        used_fields: &BTreeSet<Fingerprint>,
    ) -> Option<&'static str> {
        if self.span.is_partial {
            return Some("the rows fill the window");
        }

        // The clients may have changed with the model.
        let own = Vec::from_iter(rows.iter().copied().filter(|row| row.is_of_model));
        let drifted = &of_window.columns[..of_window.drifted_columns.min(of_window.columns.len())];
        let is_confirmed = own.len() == rows.len()
            || self.compare(&own, used_fields).iter().flat_map(|it| &it.columns).any(|column| {
                column.is_drifted && drifted.iter().any(|other| other.name == column.name)
            });
        (!is_confirmed).then_some("this model's own requests show it")
    }

    fn sample(
        &self,
        input: &mut impl Read,
    ) -> Result<Highest<RequestRow, COMPARED_REQUESTS_MAX>, String> {
        let schema = read_exactly(input, self.schema.size as usize)?;
        let schema = Schema::read(TableFile::Memory(&schema)).map_err(|error| error.to_string())?;
        let fields = self.task.fields.iter().map(|field| columns::of_request_field(field));
        let inputs = Vec::from_iter(fields.chain([columns::REQUEST.to_owned()]));
        let mut names = vec![
            columns::TIME,
            columns::REVISION,
            columns::OUTCOME,
            columns::REQUEST_OMITTED,
            columns::REQUEST_FILES,
            columns::ROW,
        ];
        names.extend(inputs.iter().map(String::as_str));

        let has_window = self.span.window.is_some();
        let mut sample = Highest::<RequestRow, COMPARED_REQUESTS_MAX>::default();
        let mut number = 0_u64;
        for file in &self.span.files {
            let bytes = read_exactly(input, file.size as usize)?;
            let last_ms = file_span(&file.name).map_or(u64::MAX, |span| span.last_ms);
            if !has_window && !sample.would_keep((last_ms, u64::MAX)) {
                continue;
            }

            let mut visit = |row: &[Value]| {
                let [
                    Value::Time(time_ms),
                    Value::Int(revision),
                    Value::Text(outcome),
                    Value::Null,
                    Value::Null,
                    position,
                    values @ ..,
                ] = row
                else {
                    return;
                };
                let is_of_model = self.revisions.contains(revision);
                if *time_ms >= self.span.since_ms
                    && outcome == "success"
                    && (is_of_model || has_window)
                {
                    number += 1;
                    let scattered = scatter(number);
                    let rank = if has_window { scattered } else { *time_ms };
                    let position =
                        if let Value::Int(it) = position { it.unsigned_abs() } else { 0 };
                    // The rows of a table of predictions have one time, and are often sorted.
                    sample.offer((rank, scattered), || RequestRow {
                        request: number.saturating_sub(position),
                        is_of_model,
                        values: field_values(&inputs, values),
                    });
                }
            };
            read_rows(TableFile::Memory(&bytes), &schema, &names, &mut visit)
                .map_err(|error| format!("failed to read {}: {error}", file.name))?;
        }
        Ok(sample)
    }

    fn compare(
        &self,
        rows: &[&RequestRow],
        used_fields: &BTreeSet<Fingerprint>,
    ) -> Option<TableComparison> {
        let task = &self.task;
        let fields = task.fields.iter().map(String::as_str).enumerate();
        let (indexes, fields): (Vec<usize>, Vec<&str>) =
            fields.filter(|(_, field)| used_fields.contains(&field_id(field))).unzip();

        let texts: Vec<Vec<(CellKind, String)>> = (rows.iter())
            .map(|row| {
                let values = indexes.iter().filter_map(|index| row.values.get(*index));
                values.map(|value| (kind_of(value), value.to_string())).collect()
            })
            .collect();
        let requests: Vec<Vec<Cell<'_>>> = (texts.iter())
            .map(|request| request.iter().map(|(kind, text)| Cell::new(*kind, text)).collect())
            .collect();

        let (table, rate) = (&task.training.table, self.false_alarm_rate);
        compare_requests(table, &fields, &requests, task.tolerance, rate)
    }
}

/// Returns a row's values without the last, which is the request's text. Rows that are older than the
/// column of a nested field have its value only in their text.
fn field_values(names: &[String], values: &[Value]) -> Vec<Value> {
    let row = || names.iter().zip(values);
    let has_gap = row().any(|(name, value)| *value == Value::Null && name.contains('.'));
    let known = row().filter(|(_, value)| has_gap && **value != Value::Null);
    let mut nested =
        nested_fields(&Vec::from_iter(known.map(|(name, it)| (name.clone(), it.clone()))));
    let fields = row().take(names.len() - 1);
    fields.map(|(name, value)| nested.remove(name).unwrap_or_else(|| value.clone())).collect()
}

fn kind_of(value: &Value) -> CellKind {
    match value {
        Value::Null => CellKind::Null,
        Value::Bool(_) => CellKind::Bool,
        Value::Int(_) | Value::Float(_) => CellKind::Number,
        Value::Text(_) | Value::Time(_) => CellKind::Text,
    }
}

/// Names the fields but none of their values, because an alarm's reason outlives the rows.
fn describe_drift(comparison: &TableComparison, window: Option<DurationMs>) -> Option<String> {
    let drifted = comparison.columns.iter().filter(|column| column.is_drifted);
    let names: Vec<String> = drifted.take(3).map(|column| format!("`{}`", column.name)).collect();
    let others = match comparison.drifted_columns - names.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let (span, remedy) = match window {
        Some(window) => (window.to_string(), ""),
        None => (format!("{} rows", comparison.rows[1]), "; for weekly cycles, set `window: 7d`"),
    };
    (!names.is_empty()).then(|| {
        format!(
            "{}{others} drifted from the training data in the newest {span} (list a field that \
             follows the clock, or is no longer sent, in `watch.drift.ignore`{remedy})",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests;
