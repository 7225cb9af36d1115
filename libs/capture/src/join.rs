//! Gives labels, or the scores and comments of ratings, to rows, one file at a time.
//!
//! Memory holds the labels and one file. A file is read up to three times, each time with more
//! columns: to see whether any label is for it, to find what changes, and to write it again.

mod index;
mod long_reach;
mod unusual_labels;

use std::ops::ControlFlow;

use index::LabelIndex;
use long_reach::LabelledSpans;
use runyard_tables::{TableFile, first_five, quote_cell};
use runyard_types::LabelSettings;
use serde::{Deserialize, Serialize};

use crate::columns::{COMMENT, LABEL, LABEL_TIME, REQUEST_ID, ROW, SCORE, SCORE_TIME, TIME};
use crate::error::{CaptureError, Result};
use crate::id_index::WantedIds;
use crate::labels::{Entry, Fate, Labels, Target};
use crate::reader::scan;
use crate::schema::Schema;
use crate::value::{ColumnType, Value};
use crate::writer::RowWriter;

const EXAMPLES_MAX: usize = 5;

/// A join in progress.
#[derive(Debug)]
pub struct Join {
    index: LabelIndex,
    fates: Vec<Fate>,
    key_column: Option<String>,
    /// The columns of the labels and of their times.
    label_columns: [&'static str; 2],
    /// `Some` in a join of ratings.
    comments: Option<Vec<Value>>,
    /// The bookkeeping columns, with the type of the new labels.
    label_schema: Schema,
    now_ms: u64,
    has_default: bool,
    /// Whether the rows of the labels' keys and requests lose any other label.
    replaces: bool,
    /// `Some` if there are labels by key, but no `within`.
    labelled_spans: Option<LabelledSpans>,
    report: JoinReport,
}

/// What a join did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinReport {
    /// Labels that found a row.
    pub matched: u64,
    /// All other labels.
    pub unmatched: u64,
    /// A few IDs of unmatched labels.
    pub unmatched_examples: Vec<String>,
    /// The unmatched labels that can never match: their count or `row` does not fit their request,
    /// or they are feedback of the wrong type.
    pub unfit: u64,
    /// The numbers of the other unmatched labels, whose rows may still arrive.
    #[serde(skip)]
    pub waiting: Vec<usize>,
    /// The numbers of the matched labels.
    #[serde(skip)]
    pub matched_numbers: Vec<usize>,
    /// Rows that had no label.
    pub rows_labelled: u64,
    /// Rows whose label was replaced with a different one, or removed.
    pub rows_corrected: u64,
    /// The corrected rows whose label was removed, because it is withdrawn or no longer reaches them.
    pub rows_cleared: u64,
    /// The other rows that matched a label, and kept the one that they had.
    pub rows_unchanged: u64,
    /// Rows that kept an earlier label, although a table has a different one with a later time.
    pub rows_kept_earlier: u64,
    /// Rows of the labels' keys that keep a label which is not among them.
    pub rows_kept: u64,
    /// Callers must show this.
    pub warning: Option<String>,
    /// The cause and the remedy if the labels need a `within`. Callers must refuse a table then.
    #[serde(skip)]
    pub missing_within: Option<String>,
}

/// The columns of a row that decide its label.
struct JoinedRow {
    /// The position in the file.
    number: u64,
    key: Value,
    time_ms: u64,
    label: Value,
    label_time_ms: Option<u64>,
}

/// A row that takes the label of an entry.
struct LabelChange {
    row_number: u64,
    /// `None` removes the row's label.
    entry: Option<usize>,
}

impl Join {
    /// Checks the labels, and widens the schema for them.
    ///
    /// # Errors
    /// Fails for a table that contradicts itself, has text where the dataset has numbers, or has a
    /// time too far ahead.
    pub fn new(mut labels: Labels, schema: &mut Schema, now_ms: u64) -> Result<Self> {
        labels.check_times(now_ms)?;
        let comments = labels.comments.take();
        let label_columns =
            if comments.is_some() { [SCORE, SCORE_TIME] } else { [LABEL, LABEL_TIME] };
        let (label_type, warning) = labels.unify_types(schema.column_type(label_columns[0]))?;
        let index = LabelIndex::new(labels.entries)?;

        let mut label_schema = Schema::default();
        label_schema.widen(label_columns[0], label_type);

        let key_column = labels.key_column.filter(|_| index.has_keys());
        let report = JoinReport { warning, ..JoinReport::default() };
        let fates = labels.fates;
        let labelled_spans = index.has_keys().then(|| LabelledSpans::new(index.entries.len()));
        let join = Self {
            index,
            fates,
            key_column,
            label_columns,
            comments,
            label_schema,
            now_ms,
            has_default: false,
            replaces: labels.replaces,
            labelled_spans,
            report,
        };
        join.widen(schema);
        Ok(join)
    }

    /// Returns the positions of the label, of its time, and of a rating's comment.
    fn widen(&self, schema: &mut Schema) -> (usize, usize, Option<usize>) {
        let [label, label_time] = self.label_columns;
        (
            schema.widen(label, self.label_schema.column_type(label)),
            schema.widen(label_time, ColumnType::Time),
            self.comments.is_some().then(|| schema.widen(COMMENT, ColumnType::Text)),
        )
    }

    /// Applies the capture's `labels:`, before the first file.
    ///
    /// # Errors
    /// Fails if they have `within`, and the labels are a table by key without times.
    pub fn configure(&mut self, settings: &LabelSettings) -> Result<()> {
        self.has_default = settings.default.is_some();
        let entries = &self.index.entries;
        let is_undated = |entry: &Entry| entry.target == Target::Key && entry.received_ms.is_none();

        match settings.within {
            Some(within) if within != LabelSettings::ALL && entries.iter().any(is_undated) => {
                return Err(CaptureError::InvalidLabels(
                    "`capture.labels.within` counts back from each label's time, but the table has \
                     no times; add a column `time`, or name one with `--time-column`"
                        .to_owned(),
                ));
            }
            Some(within) => (self.index.reach_ms, self.labelled_spans) = (within.0, None),
            None => self.labelled_spans.iter_mut().for_each(|it| it.span_max = settings.delay),
        }
        Ok(())
    }

    /// Returns the IDs of the labels. A file that has none of them needs no [`Self::apply`].
    pub fn wanted_ids(&self) -> Vec<WantedIds> {
        let wanted = |(column, is_by_key): (&str, bool)| {
            let entries = self.index.entries.iter().filter(|it| it.target.is_by_key() == is_by_key);
            (!column.is_empty()).then(|| WantedIds::new(column, entries.map(|entry| &*entry.id)))
        };
        self.id_columns().into_iter().zip([false, true]).filter_map(wanted).collect()
    }

    /// Returns a file of rows with the new labels, or `None` if it does not change. The rows of a
    /// file that fails are not counted.
    pub fn apply(&mut self, file: TableFile<'_>) -> Result<Option<Vec<u8>>> {
        let Some(schema) = self.schema_if_any_id_matches(file.clone())? else { return Ok(None) };

        let report_before = self.report.clone();
        let rewritten = self.find_changes(file.clone()).and_then(|changes| {
            (!changes.is_empty()).then(|| self.rewrite(file, schema, &changes)).transpose()
        });
        rewritten.inspect_err(|_| self.report = report_before)
    }

    pub fn finish(mut self) -> JoinReport {
        // A rated row is not a labelled one.
        if self.comments.is_some() {
            self.report = JoinReport::default();
        }

        self.index.settle(&mut self.fates);
        let count = |wanted| self.fates.iter().filter(|fate| **fate == wanted).count() as u64;
        let (matched, unfit) = (count(Fate::Matched), count(Fate::Unfit));
        let waiting = (0..self.fates.len()).filter(|&number| self.fates[number] == Fate::NoRow);

        let mut unmatched_examples = Vec::new();
        for entry in &self.index.entries {
            let is_wanted = unmatched_examples.len() < EXAMPLES_MAX
                && self.fates[entry.number as usize] != Fate::Matched;
            if is_wanted && unmatched_examples.last().is_none_or(|last| *last != *entry.id) {
                unmatched_examples.push(entry.id.to_string());
            }
        }

        let reused_ids = first_five(self.index.reused_ids(), quote_cell);
        let reuse_warning = (!reused_ids.is_empty()).then(|| {
            format!(
                "several requests have the same ID ({reused_ids}), and all of them got its label; \
                 unless they are retries, make clients send a new `x-request-id` each time"
            )
        });
        let kept_warning = (self.report.rows_kept_earlier > 0).then(|| {
            format!(
                "rows that kept an earlier, different label: {}, because a row takes the earliest \
                 label at or after its own time; if the earlier label was moved or is wrong, send all \
                 labels of its key with `--replace`; if each label is for one day's row, give both \
                 that date as `time`, set `capture.labels.within: 1h`, and send all labels again",
                self.report.rows_kept_earlier
            )
        });
        let unusual_warning = unusual_labels::warning(&self.index.entries, self.has_default)
            .filter(|_| matched > 0 && self.comments.is_none());
        let missing_within =
            self.labelled_spans.as_ref().and_then(|spans| spans.describe(&self.index.entries));
        let warnings = [self.report.warning.take(), reuse_warning, kept_warning, unusual_warning];
        let warnings = warnings.into_iter().flatten();

        JoinReport {
            matched,
            unmatched: self.fates.len() as u64 - matched,
            unmatched_examples,
            unfit,
            waiting: waiting.collect(),
            matched_numbers: (0..self.fates.len())
                .filter(|&number| self.fates[number] == Fate::Matched)
                .collect(),
            warning: warnings.reduce(|first, second| format!("{first}; {second}")),
            missing_within,
            ..self.report
        }
    }

    /// Returns the names of the columns of request IDs and of keys. If no label needs one of them,
    /// it is the empty name, which no file has.
    fn id_columns(&self) -> [&str; 2] {
        let request_id = if self.index.has_requests() { REQUEST_ID } else { "" };
        [request_id, self.key_column.as_deref().unwrap_or_default()]
    }

    fn schema_if_any_id_matches(&self, file: TableFile<'_>) -> Result<Option<Schema>> {
        let mut matches = false;
        let schema = scan(file, &self.label_schema, &self.id_columns(), &mut |ids| {
            matches = self.index.of_request(&ids[0]).or(self.index.of_key(&ids[1])).is_some();
            Ok(if matches { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(matches.then_some(schema))
    }

    fn find_changes(&mut self, file: TableFile<'_>) -> Result<Vec<LabelChange>> {
        let ([id_column, key_column], schema) =
            (self.id_columns().map(str::to_owned), self.label_schema.clone());
        let [label_column, time_column] = self.label_columns;
        let columns = [&id_column, &key_column, ROW, TIME, label_column, time_column];

        let mut changes = Vec::new();
        let (mut request_id, mut request_rows, mut number) = (Value::Null, Vec::new(), 0);
        scan(file, &schema, &columns, &mut |values| {
            let [id, key, row, time, label, label_time] = values else {
                unreachable!("there is a value for each column");
            };
            if *row == Value::Int(0) {
                self.label_request(&request_id, &request_rows, &mut changes);
                request_rows.clear();
                request_id = std::mem::take(id);
            }

            request_rows.push(JoinedRow {
                number,
                key: std::mem::take(key),
                time_ms: time.time_ms().unwrap_or_default(),
                label: std::mem::take(label),
                label_time_ms: label_time.time_ms(),
            });
            number += 1;
            Ok(ControlFlow::Continue(()))
        })?;

        self.label_request(&request_id, &request_rows, &mut changes);
        Ok(changes)
    }

    fn label_request(&mut self, id: &Value, rows: &[JoinedRow], changes: &mut Vec<LabelChange>) {
        let request_group = self.index.of_request(id);
        request_group.iter().for_each(|group| self.index.count_request(group));

        for (position, row) in (0..).zip(rows) {
            let (mut candidates, mut is_out_of_reach) = (Vec::new(), false);
            if let Some(group) = &request_group {
                // A rating is for the whole response.
                let position = if self.comments.is_some() { 0 } else { position };
                let entries = self.index.match_row(group, position, rows.len() as u32);
                candidates.extend(entries.into_iter().flatten());
            }
            let key_group = self.index.of_key(&row.key);
            if let Some(group) = &key_group {
                candidates.extend(self.index.match_key(group, row.time_ms).into_iter().flatten());
                is_out_of_reach = row
                    .label_time_ms
                    .is_some_and(|at| self.index.match_out_of_reach(group, row.time_ms, at));
            }

            let is_named = key_group.is_some() || !candidates.is_empty();
            let has_other_label = is_named && row.label != Value::Null;
            candidates.retain(|&entry| self.index.entries[entry].value != Value::Null);

            if !candidates.is_empty() {
                changes.extend(self.label_row(row, candidates));
            } else if is_out_of_reach || has_other_label && self.replaces {
                self.report.rows_corrected += 1;
                self.report.rows_cleared += 1;
                changes.push(LabelChange { row_number: row.number, entry: None });
            } else if has_other_label {
                self.report.rows_kept += 1;
            }
        }
    }

    /// Applies the entries that are for a row in their order of arrival, and counts the outcome.
    fn label_row(&mut self, row: &JoinedRow, mut candidates: Vec<usize>) -> Option<LabelChange> {
        let entries = &self.index.entries;
        candidates.sort_by_key(|&entry| (entries[entry].received_ms, entries[entry].number));

        let table_differs = candidates
            .iter()
            .map(|&entry| &entries[entry])
            .any(|entry| entry.received_ms.is_none() && entry.value != row.label);

        let is_dated =
            candidates.iter().any(|&it| matches!(entries[it].target, Target::KeyUntil(_)));
        let (mut label, mut label_time_ms, mut taken) = (&row.label, row.label_time_ms, None);
        if self.replaces && is_dated {
            // Otherwise the row would keep a label with an earlier time.
            label_time_ms = None;
        }
        for candidate in candidates {
            let entry = &entries[candidate];
            if label_time_ms.is_none_or(|time_ms| replaces(entry, label, time_ms, self.now_ms)) {
                (label, label_time_ms) = (&entry.value, Some(self.label_time_ms(entry)));
                taken = Some(candidate);
            }
        }

        if let (Some(spans), Some(entry)) = (&mut self.labelled_spans, taken)
            && matches!(entries[entry].target, Target::KeyUntil(_))
        {
            spans.add_row(entry, row.time_ms);
        }

        self.report.rows_kept += u64::from(is_dated && taken.is_none());
        *match &row.label {
            Value::Null => &mut self.report.rows_labelled,
            old if old != label => &mut self.report.rows_corrected,
            _ if table_differs => &mut self.report.rows_kept_earlier,
            _ => &mut self.report.rows_unchanged,
        } += 1;
        let has_changed = (label, label_time_ms) != (&row.label, row.label_time_ms);
        (has_changed && taken.is_some())
            .then_some(LabelChange { row_number: row.number, entry: taken })
    }

    fn label_time_ms(&self, entry: &Entry) -> u64 {
        match entry.target {
            Target::KeyUntil(time_ms) => time_ms,
            Target::Row { .. } | Target::KeyOnly | Target::Key => {
                entry.received_ms.unwrap_or(self.now_ms)
            }
        }
    }

    fn rewrite(
        &self,
        file: TableFile<'_>,
        mut schema: Schema,
        changes: &[LabelChange],
    ) -> Result<Vec<u8>> {
        let (label, label_time, comment) = self.widen(&mut schema);

        let mut writer = RowWriter::new(&schema)?;
        let (mut changes, mut number) = (changes.iter().peekable(), 0);
        scan(file, &schema, &schema.names(), &mut |row| {
            if let Some(change) = changes.next_if(|change| change.row_number == number) {
                let entry = change.entry.map(|entry| &self.index.entries[entry]);
                row[label] = entry.map_or(Value::Null, |it| it.value.clone());
                row[label_time] =
                    entry.map_or(Value::Null, |it| Value::Time(self.label_time_ms(it)));
                if let (Some(entry), Some(comment), Some(comments)) =
                    (entry, comment, &self.comments)
                {
                    row[comment] = comments[entry.number as usize].clone();
                }
            }
            number += 1;
            writer.push(row).map(ControlFlow::Continue)
        })?;
        writer.finish()
    }
}

/// Returns whether an entry replaces the label that a row has.
fn replaces(entry: &Entry, label: &Value, label_time_ms: u64, now_ms: u64) -> bool {
    match (entry.target, entry.received_ms) {
        // The earliest label counts, in whichever order the tables come.
        (Target::KeyUntil(time_ms), _) => time_ms <= label_time_ms,
        // Feedback from different gateways may be uploaded out of order. A time in the future is
        // not that of an arrival.
        (_, Some(received_ms)) => received_ms >= label_time_ms || label_time_ms > now_ms,
        (_, None) => entry.value != *label,
    }
}
