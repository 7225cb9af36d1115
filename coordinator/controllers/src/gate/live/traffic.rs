//! The job that reads the captured rows of a deployment's models, and computes its live quality.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use prost::Message as _;
use runyard_capture::{
    KnownLabels, LabelCoverage, LabelGap, Schema, TableFile, Value, columns, file_span, read_rows,
};
use runyard_evaluation::gate::{LabelledAnswer, is_confidence};
use runyard_state::entity::{LabelDelivery, ReplacedFall};
use runyard_types::{LabelSettings, TimestampMs};
use serde::{Deserialize, Serialize};

use super::answers::AnswerColumns;
use super::quality::QualityTest;
use super::sample::{Highest, scatter};
use super::series::Series;
use crate::gate::job::{JobFile, read_exactly};

/// The number of a model's answers that show whether its score is a confidence.
const SURVEYED_ANSWERS_MAX: usize = 2000;
/// The report names this many of the newest gaps in the labels.
const NAMED_GAPS_MAX: usize = 3;

const SAMPLE_NOTE: &str =
    "values on many rows are estimated from a sample, which favours rare classes";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrafficJob {
    pub(super) schema: JobFile,
    /// The newest first.
    pub(super) files: Vec<JobFile>,
    /// The earliest time of a row that counts.
    pub(super) since_ms: u64,
    /// The time at which the rows' age is taken.
    pub(super) version_ms: u64,
    pub(super) key: Option<String>,
    pub(super) labels: Option<LabelSettings>,
    /// If set, only the rows that it covers count.
    pub(super) delivery: Option<LabelDelivery>,
    pub(super) answers: AnswerColumns,
    pub(super) test: QualityTest,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrafficAnswer {
    /// An encoded `LiveQuality`.
    pub(super) quality: Vec<u8>,
    pub(super) replaced_fall: Option<ReplacedFall>,
    pub(super) labelled_until_ms: Option<u64>,
}

impl TrafficJob {
    pub(super) fn run(&self, input: &mut impl Read) -> Result<TrafficAnswer, String> {
        let rows = CapturedRows::read(self, input)?;
        let survey = rows.survey()?;
        let series = rows.series(&survey)?;

        let (mut quality, replaced_fall) = self.test.run(&series);
        let gaps = survey.gaps.iter().rev().take(NAMED_GAPS_MAX);
        quality.notes.extend(gaps.map(|gap| format!("some rows raise no alarm: {gap}")));
        quality.notes.extend(series.is_sampled().then(|| SAMPLE_NOTE.to_owned()));
        if let Some(LabelSettings { delay, default, .. }) = &self.labels {
            let rule = format!("a row counts once it is {delay} old (`capture.labels.delay`)");
            let waiting = describe_waiting(series.waiting_rows);
            if quality.rows + series.unanswered_rows == 0 {
                quality.unavailable_reason =
                    waiting.unwrap_or_else(|| format!("{rule}, and none is yet"));
            } else {
                quality.notes.push(rule);
                quality.notes.extend(waiting);
            }
            if let (Some(default), rows @ 1..) = (default, quality.rows - quality.labelled_rows) {
                quality.notes.push(format!(
                    "rows without a label ({rows}) count as {default} (`capture.labels.default`)"
                ));
            }
        }

        let labelled_until_ms = series.tested.newest_ms();
        Ok(TrafficAnswer { quality: quality.encode_to_vec(), replaced_fall, labelled_until_ms })
    }

    fn waits_for_labels(&self, file: &JobFile, time_ms: u64) -> bool {
        let (Some(delivery), Some(labels)) = (&self.delivery, &self.labels) else { return false };
        !delivery.covers(&file.name, TimestampMs(time_ms), labels.delay)
    }
}

fn describe_waiting(rows: u64) -> Option<String> {
    (rows > 0).then(|| {
        format!(
            "rows that wait for labels: {rows}, because none came after they were stored and their \
             `delay` ended; send their outcomes with `runyard deploy labels`, or a file with only a \
             header if there are none"
        )
    })
}

/// A successful row of a watched model, which is old enough to count.
struct Row<'a> {
    time_ms: u64,
    /// The model's index.
    model: usize,
    label: Option<&'a Value>,
    has_stored_label: bool,
    key: &'a Value,
    answer: &'a [Value],
}

/// The results of a first pass over all rows, which sampling depends on.
struct Survey {
    gaps: Vec<LabelGap>,
    /// The models whose scores look like their confidence.
    with_confidence: BTreeSet<usize>,
}

/// The job's files. They stay in memory, because they are read twice.
struct CapturedRows<'a> {
    job: &'a TrafficJob,
    schema: Schema,
    known: KnownLabels,
    contents: Vec<Vec<u8>>,
}

impl<'a> CapturedRows<'a> {
    fn read(job: &'a TrafficJob, input: &mut impl Read) -> Result<Self, String> {
        let schema = read_exactly(input, job.schema.size as usize)?;
        let contents = job.files.iter().map(|file| read_exactly(input, file.size as usize));
        let contents = contents.collect::<Result<_, _>>()?;

        let schema = Schema::read(TableFile::Memory(&schema)).map_err(|error| error.to_string())?;
        let known = KnownLabels::new(job.labels.as_ref(), job.version_ms, &schema)
            .map_err(|error| error.to_string())?;
        Ok(Self { job, schema, known, contents })
    }

    fn survey(&self) -> Result<Survey, String> {
        let TrafficJob { labels, answers, .. } = self.job;
        let mut coverage = LabelCoverage::default();
        // By model, because each may have another threshold.
        let mut surveyed: BTreeMap<usize, Highest<LabelledAnswer, SURVEYED_ANSWERS_MAX>> =
            BTreeMap::new();
        let mut number = 0_u64;
        self.for_each(|row| {
            coverage.add(row.time_ms, row.has_stored_label);
            if let Some(label) = row.label.filter(|_| answers.is_score_guessed) {
                number += 1;
                let kept = surveyed.entry(row.model).or_default();
                kept.offer((scatter(number), number), || {
                    answers.read(label, &Value::Null, row.answer)
                });
            }
        })?;

        surveyed.retain(|_, kept| is_confidence(kept.items()));
        Ok(Survey {
            gaps: coverage.gaps(labels.as_ref()),
            with_confidence: surveyed.into_keys().collect(),
        })
    }

    fn series(&self, survey: &Survey) -> Result<Series<'a>, String> {
        let job = self.job;
        let spans = || job.files.iter().filter_map(|file| file_span(&file.name));
        let start = spans().map(|span| span.first_ms).min().unwrap_or(0).max(job.since_ms);
        let end = spans().map(|span| span.last_ms).max().unwrap_or(0);
        let mut series = Series::new(job.test.metrics(), end.saturating_sub(start));
        series.has_confidence = !survey.with_confidence.is_empty();

        let waiting_rows =
            self.for_each(|Row { time_ms, model, label, has_stored_label, key, answer }| {
                if answer.iter().all(|value| *value == Value::Null) {
                    series.unanswered_rows += u64::from(label.is_some());
                    return;
                }

                let mut labelled = label.map(|label| job.answers.read(label, key, answer));
                if let Some(labelled) = &mut labelled {
                    if survey.with_confidence.contains(&model) {
                        labelled.y_score = serde_json::Value::Null;
                    }
                    if !survey.gaps.iter().any(|gap| gap.contains(time_ms)) {
                        series.tested.add(time_ms, model, labelled.clone());
                    }
                }
                series.add_to_period(time_ms, model, labelled, has_stored_label);
            })?;
        series.waiting_rows = waiting_rows;
        Ok(series)
    }

    /// Visits the rows that count, and returns the number of those that wait for labels.
    fn for_each(&self, mut visit: impl FnMut(Row<'_>)) -> Result<u64, String> {
        let Self { job, schema, known, contents } = self;
        let mut models = BTreeMap::new();
        for (index, model) in job.test.models.iter().enumerate() {
            models.extend(model.revisions.iter().map(|number| (i64::from(*number), index)));
        }

        let key = job.key.as_deref().map(columns::of_request_field).unwrap_or_default();
        let mut names = vec![
            columns::TIME,
            columns::REVISION,
            columns::OUTCOME,
            columns::LABEL,
            &key,
            columns::REQUEST_OMITTED,
        ];
        names.extend(job.answers.names());

        let mut waiting_rows = 0;
        let mut visit_values = |file: &JobFile, values: &[Value]| {
            if let [Value::Time(time_ms), Value::Int(revision), Value::Text(outcome), rest @ ..] =
                values
                && let [label, key, omitted, answer @ ..] = rest
                && let Some(model) = models.get(revision).copied()
                && outcome == "success"
                && *time_ms >= job.since_ms
                && known.is_due(*time_ms)
            {
                if job.waits_for_labels(file, *time_ms) {
                    waiting_rows += 1;
                    return;
                }

                let has_stored_label = *label != Value::Null;
                // No label by key can reach a row without its request, so the default may be wrong.
                let is_out_of_reach =
                    job.key.is_some() && *omitted != Value::Null && !has_stored_label;
                let label = known.label(*time_ms, label).filter(|_| !is_out_of_reach);
                visit(Row { time_ms: *time_ms, model, label, has_stored_label, key, answer });
            }
        };
        for (file, bytes) in job.files.iter().zip(contents) {
            read_rows(TableFile::Memory(bytes), schema, &names, &mut |row| visit_values(file, row))
                .map_err(|error| format!("failed to read {}: {error}", file.name))?;
        }
        Ok(waiting_rows)
    }
}
