//! The job that reads captured rows, and computes a model's live quality and drift from them.

use std::collections::BTreeSet;
use std::io::Read;

use prost::Message as _;
use runyard_capture::{Schema, TableFile, Value, columns, file_span, read_rows};
use runyard_checks::{TableComparison, compare_requests};
use runyard_evaluation::gate::{
    Goal, LIVE_LEVEL, LabelledAnswer, LiveEstimate, LiveRows, MetricLook, PromotedMetric,
    UnexpectedLabels, is_confidence, look_for_falls, share_of_look,
};
use runyard_proto::v1;
use runyard_state::entity::Fingerprint;
use runyard_tables::{Cell, CellKind};
use serde::{Deserialize, Serialize};

use super::answers::AnswerColumns;
use super::sample::{RequestRow, TrafficSample};
use super::training::TrainingSummary;
use super::used_fields::{field_id, fields_in_use};
use crate::gate::job::{JobFile, read_exactly};

/// Drift raises no alarm with fewer rows. A model's first few are those of one hour of the day.
const DRIFT_ALARM_ROWS_MIN: usize = 1000;

const CONFIDENCE_NOTE: &str = "the answers' score is not used, because it looks like the confidence in \
     the prediction and not the probability of class 1";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrafficJob {
    pub(super) schema: JobFile,
    /// The newest first.
    pub(super) files: Vec<JobFile>,
    /// The revisions that have served the model.
    pub(super) revisions: BTreeSet<i64>,
    /// The earliest time of a row that counts.
    pub(super) since_ms: u64,
    pub(super) key: Option<String>,
    /// The request fields that earlier looks have found in use.
    pub(super) used_fields: BTreeSet<Fingerprint>,
    /// The number of this look.
    pub(super) look: u64,
    /// The false-alarm rate of each of `quality` and `drift`, over all looks.
    pub(super) false_alarm_rate: f64,
    pub(super) quality: Option<QualityTask>,
    pub(super) drift: Option<DriftTask>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct QualityTask {
    pub(super) metrics: Vec<PromotedMetric>,
    pub(super) answers: AnswerColumns,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DriftTask {
    pub(super) training: TrainingSummary,
    pub(super) fields: Vec<String>,
    pub(super) tolerance: f64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrafficAnswer {
    /// A `LiveReport` with the parts that the job has tasks for.
    pub(super) report: Vec<u8>,
    pub(super) labelled_until_ms: Option<u64>,
    /// Whether enough rows were compared for drift to raise an alarm.
    pub(super) has_rows_for_drift_alarm: bool,
    /// The job's `used_fields`, and those that it has found in use.
    pub(super) used_fields: BTreeSet<Fingerprint>,
}

impl TrafficJob {
    pub(super) fn run(&self, input: &mut impl Read) -> Result<TrafficAnswer, String> {
        let schema = read_exactly(input, self.schema.size as usize)?;
        let schema = Schema::read(TableFile::Memory(&schema)).map_err(|error| error.to_string())?;

        let spans = || self.files.iter().filter_map(|file| file_span(&file.name));
        let start = spans().map(|span| span.first_ms).min().unwrap_or(0).max(self.since_ms);
        let end = spans().map(|span| span.last_ms).max().unwrap_or(0);
        let mut sample = TrafficSample::new(end.saturating_sub(start));
        let mut rows_read = 0;
        for file in &self.files {
            let bytes = read_exactly(input, file.size as usize)?;
            self.read_file(&file.name, &bytes, &schema, &mut sample, &mut rows_read)?;
        }

        let rows = Vec::from_iter(sample.newest_requests.items());
        let mut used_fields = self.used_fields.clone();
        used_fields.extend(self.drift.iter().flat_map(|task| fields_in_use(&task.fields, &rows)));

        let report = v1::LiveReport {
            quality: self.quality.as_ref().map(|task| self.quality(task, &sample)),
            drift: self.drift.as_ref().map(|task| self.drift(task, &rows, &used_fields)),
            ..Default::default()
        };
        let labelled_until_ms = sample.newest_labelled.highest_rank().map(|(time_ms, _)| time_ms);
        let has_rows_for_drift_alarm = rows.len() >= DRIFT_ALARM_ROWS_MIN;
        Ok(TrafficAnswer {
            report: report.encode_to_vec(),
            labelled_until_ms,
            has_rows_for_drift_alarm,
            // Among a model's first few rows, even a stray request is a large share.
            used_fields: if has_rows_for_drift_alarm {
                used_fields
            } else {
                self.used_fields.clone()
            },
        })
    }

    fn read_file(
        &self,
        name: &str,
        bytes: &[u8],
        schema: &Schema,
        sample: &mut TrafficSample,
        rows_read: &mut u64,
    ) -> Result<(), String> {
        // Most files are too old for the drift, and only a few of their columns are decoded.
        let last_ms = file_span(name).map_or(u64::MAX, |span| span.last_ms);
        let is_new = sample.newest_requests.would_keep((last_ms, u64::MAX));
        let fields = self.drift.iter().filter(|_| is_new).flat_map(|task| &task.fields);
        let inputs: Vec<String> = fields.map(|field| columns::of_request_field(field)).collect();

        let key = self.key.as_deref().map(columns::of_request_field).unwrap_or_default();
        let answers = self.quality.as_ref().map(|task| &task.answers);
        let mut names = vec![
            columns::TIME,
            columns::REVISION,
            columns::OUTCOME,
            columns::ROW,
            columns::LABEL,
            &key,
        ];
        names.extend(inputs.iter().map(String::as_str));
        names.extend(answers.iter().flat_map(|answers| answers.names()));

        let has_value = |values: &[Value]| values.iter().any(|value| *value != Value::Null);
        let mut visit = |row: &[Value]| {
            let [
                Value::Time(time_ms),
                Value::Int(revision),
                Value::Text(outcome),
                position,
                label,
                key,
                rest @ ..,
            ] = row
            else {
                return;
            };
            if *time_ms < self.since_ms
                || outcome != "success"
                || !self.revisions.contains(revision)
            {
                return;
            }

            *rows_read += 1;
            let order = (*time_ms, *rows_read);
            let (request, answer) = rest.split_at(inputs.len());
            let continues_batch = matches!(position, Value::Int(1..));
            sample
                .newest_requests
                .offer(order, || RequestRow { continues_batch, values: request.to_vec() });

            let has_label = *label != Value::Null;
            match answers.filter(|_| has_value(answer)) {
                Some(answers) => {
                    sample.add_answer(
                        order,
                        has_label.then_some(|| answers.read(label, key, answer)),
                    );
                }
                None => sample.unanswered_rows += u64::from(has_label),
            }
        };
        read_rows(TableFile::Memory(bytes), schema, &names, &mut visit)
            .map_err(|error| format!("failed to read {name}: {error}"))
    }

    fn quality(&self, task: &QualityTask, sample: &TrafficSample) -> v1::LiveQuality {
        let has_confidence =
            task.answers.is_score_guessed && is_confidence(sample.newest_labelled.items());
        let unexpected = UnexpectedLabels::find(&task.metrics, sample.newest_labelled.items());
        let rows_of = |answers: &mut dyn Iterator<Item = &LabelledAnswer>| {
            let answers = answers
                .filter(|answer| !unexpected.as_ref().is_some_and(|it| it.leaves_out(answer)));
            if !has_confidence {
                return LiveRows::new(answers);
            }
            let without_score =
                |it: &LabelledAnswer| LabelledAnswer { y_score: Default::default(), ..it.clone() };
            LiveRows::new(&answers.map(without_score).collect::<Vec<_>>())
        };

        let newest = rows_of(&mut sample.newest_labelled.items());
        let looks = look_for_falls(&task.metrics, &newest, self.false_alarm_rate, self.look);
        let metrics = task.metrics.iter().zip(looks);
        let mut metrics: Vec<v1::LiveMetric> = metrics
            .map(|(metric, look)| {
                let mut view = metric_view(metric, look, sample.unanswered_rows, has_confidence);
                if let Some(unexpected) = &unexpected
                    && metric.unavailable_reason.is_none()
                {
                    mention_labels(&mut view, unexpected);
                }
                view
            })
            .collect();

        for (start_ms, period) in &sample.periods {
            let rows = rows_of(&mut period.sample.items());
            for (view, metric) in metrics.iter_mut().zip(&task.metrics) {
                view.series.push(v1::LivePeriod {
                    start_ms: *start_ms,
                    end_ms: start_ms + sample.period_ms,
                    rows: period.rows,
                    labelled_rows: period.labelled_rows,
                    estimate: rows.estimate(metric, usize::MAX).ok().map(estimate_view),
                });
            }
        }

        v1::LiveQuality {
            unavailable_reason: String::new(),
            rows: sample.periods.values().map(|period| period.rows).sum(),
            labelled_rows: sample.periods.values().map(|period| period.labelled_rows).sum(),
            level: LIVE_LEVEL,
            metrics,
        }
    }

    fn drift(
        &self,
        task: &DriftTask,
        rows: &[&RequestRow],
        used_fields: &BTreeSet<Fingerprint>,
    ) -> v1::LiveDrift {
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

        let rate = self.false_alarm_rate * share_of_look(self.look);
        let TrainingSummary { reference, table, .. } = &task.training;
        let view = v1::LiveDrift { reference: reference.clone(), ..Default::default() };
        let Some(comparison) = compare_requests(table, &fields, &requests, task.tolerance, rate)
        else {
            let reason = if requests.is_empty() {
                "no request that this model answered has been captured yet"
            } else {
                "the newest requests have no field that is a column of the training data; give them the \
                 same names"
            };
            return v1::LiveDrift { unavailable_reason: reason.to_owned(), ..view };
        };

        v1::LiveDrift {
            comparison_json: serde_json::to_string(&comparison).unwrap_or_default(),
            has_drifted: comparison.drifted_columns > 0,
            detail: describe_drift(&comparison).unwrap_or_default(),
            ..view
        }
    }
}

fn metric_view(
    metric: &PromotedMetric,
    look: MetricLook,
    unanswered_rows: u64,
    has_confidence: bool,
) -> v1::LiveMetric {
    let left_out = (unanswered_rows > 0).then(|| {
        format!(
            "labelled rows whose answers have no recognized field are left out ({unanswered_rows}); \
             `capture.columns` names the fields"
        )
    });
    let has_fallen = look.fall.is_some();
    let (recent, unavailable_reason, detail) = match look.recent {
        Ok(recent) => {
            let detail = look.fall.or_else(|| metric.limit.clone().err()).or(left_out);
            (Some(estimate_view(recent)), String::new(), detail)
        }
        Err(reason) => {
            let note = has_confidence.then(|| CONFIDENCE_NOTE.to_owned()).or(left_out);
            (None, reason, note.filter(|_| metric.unavailable_reason.is_none()))
        }
    };

    v1::LiveMetric {
        name: metric.name.clone(),
        lower_is_better: metric.goal == Goal::Min,
        is_share: metric.is_share,
        unavailable_reason,
        at_promotion: metric.at_promotion.map(estimate_view),
        recent,
        series: Vec::new(),
        margin: metric.margin,
        has_fallen,
        detail: detail.unwrap_or_default(),
    }
}

/// A fall's sentence stays as it is, because it becomes an alarm's reason, which outlives the rows.
fn mention_labels(view: &mut v1::LiveMetric, unexpected: &UnexpectedLabels<'_>) {
    if view.recent.is_none() && !unexpected.are_left_out {
        view.unavailable_reason = unexpected.describe();
    } else if !view.has_fallen {
        let separator = if view.detail.is_empty() { "" } else { "; " };
        view.detail = format!("{}{separator}{}", view.detail, unexpected.describe());
    }
}

fn estimate_view(estimate: LiveEstimate) -> v1::LiveEstimate {
    let LiveEstimate { value, low, high, examples } = estimate;
    v1::LiveEstimate { value, low, high, examples }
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
fn describe_drift(comparison: &TableComparison) -> Option<String> {
    let drifted = comparison.columns.iter().filter(|column| column.is_drifted);
    let names: Vec<String> = drifted.take(3).map(|column| format!("`{}`", column.name)).collect();
    let others = match comparison.drifted_columns - names.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let [_, requests] = comparison.rows;
    (!names.is_empty()).then(|| {
        format!(
            "{}{others} drifted from the training data in the newest {requests} rows (list a field that \
             follows the clock, or is no longer sent, in `watch.drift.ignore`)",
            names.join(", ")
        )
    })
}
