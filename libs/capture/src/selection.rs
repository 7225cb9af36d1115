//! Copies the labelled rows of the successful requests in a range of time, if those requests were kept,
//! and their uploaded files.
//!
//! Requests are ordered by time. An [`Extent`] cuts that order between two requests, so `last: X`
//! and `skip-last: X` have each labelled row exactly once.
//! A row is *labelled* if [`KnownLabels`] has a label for it. With `min_score`, a rating of at least
//! that score takes the place of the label.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{ControlFlow, Range};

use runyard_tables::{TableFile, first_five, quote_cell};
use runyard_types::LabelSettings;

use crate::columns::{
    self, COMMENT, LABEL, OUTCOME, REQUEST_FILES, REQUEST_OMITTED, ROW, SCORE, SCORE_TIME, TIME,
};
use crate::error::{CaptureError, Result};
use crate::file_name::{TimeSpan, file_name, file_span, upload_time_ms};
use crate::known_labels::KnownLabels;
use crate::label_coverage::LabelCoverage;
use crate::labels::canonical_key;
use crate::reader::scan;
use crate::record::Outcome;
use crate::schema::Schema;
use crate::value::{ColumnType, Value};
use crate::writer::RowWriter;

/// Fewer rows than this can all have the same label by chance.
const ONE_LABEL_ROWS_MIN: u64 = 30;
/// This many requests of one millisecond are the rows of a table of predictions.
const TABLE_ROWS_MIN: usize = 50;

/// A part of the labelled rows, counted back from the newest.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Extent {
    /// The rows that are less than this much older than the newest.
    Millis(u64),
    /// From 0 to 1.
    Share(f64),
    Rows(u64),
}

/// The rows within `last` that are not within `skip_last`. The default is all labelled rows.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RowRange<'a> {
    pub skip_last: Option<Extent>,
    pub last: Option<Extent>,
    pub min_score: Option<f64>,
    pub labels: Option<&'a LabelSettings>,
    /// The time at which the rows' age is taken.
    pub version_time_ms: u64,
    pub exclusion: Option<KeyExclusion<'a>>,
}

/// Leaves out the rows whose key also occurs in the labelled rows on one side of the range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct KeyExclusion<'a> {
    /// The request's field.
    pub key: &'a str,
    pub of_newer_rows: bool,
}

/// What was selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub rows: u64,
    /// The times of the selected rows.
    pub span: TimeSpan,
    /// Callers must show these.
    pub warnings: Vec<String>,
    /// The uploaded files that the rows name, which the caller must copy.
    pub uploads: BTreeSet<String>,
}

/// A request that has labelled rows. The fields are in the order by which requests sort.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LabelledRequest {
    time_ms: u64,
    file: u32,
    /// The number of the request's first row in its file.
    first_row: u32,
    labelled_rows: u32,
}

/// Writes a file for each of a version's files that has selected rows. All have one schema, which
/// depends only on those files. Memory grows by 24 bytes for each labelled request, and by the
/// excluded keys. `names` has the paths of the uploaded files too.
///
/// # Errors
/// Fails if no row is selected, if labels are still arriving but there is no `delay`, or if
/// `open` or `write` fails.
pub fn select_rows(
    names: &[String],
    range: RowRange<'_>,
    open: &mut dyn FnMut(&str) -> io::Result<TableFile<'static>>,
    write: &mut dyn FnMut(&str, &[u8]) -> io::Result<()>,
) -> Result<Selection> {
    let uploads = names.iter().filter(|name| upload_time_ms(name).is_some()).cloned().collect();
    let mut names: Vec<_> = names.iter().filter(|name| file_span(name).is_some()).collect();
    names.sort();
    let mut open = |file: u32| {
        let name = names[file as usize];
        open(name).map_err(|error| CaptureError::Unreadable(format!("{name}: {error}")))
    };

    let labels = range.labels.filter(|_| range.min_score.is_none());
    let known_in = |schema: &Schema| KnownLabels::new(labels, range.version_time_ms, schema);
    let (mut requests, mut coverage) = (Vec::new(), LabelCoverage::default());
    let mut label_schema = Schema::default();
    let mut filter = RowFilter {
        known: known_in(&label_schema)?,
        min_score: range.min_score,
        key_column: String::new(),
        excluded_keys: BTreeSet::new(),
        uploads,
    };
    let mut has_omitted_requests = false;
    for file in 0..names.len() as u32 {
        let schema =
            add_labelled_requests(open(file)?, file, &filter, &mut requests, &mut coverage)?;
        has_omitted_requests |=
            schema.find(REQUEST_OMITTED).or(schema.find(REQUEST_FILES)).is_some();
        label_schema.widen(LABEL, schema.column_type(LABEL));
    }
    // Only now can the default take the type of the labels.
    filter.known = known_in(&label_schema)?;

    if requests.is_empty() && has_omitted_requests {
        return Err(CaptureError::AllRowsLeftOut(
            "no row has both a label and its request; only requests in JSON of up to 256 KiB are kept, \
             and uploads with `capture.files`",
        ));
    }

    sort_requests(&mut requests);
    let newest_ms = requests.last().map_or(0, |request| request.time_ms);
    let chosen = choose(&requests, range)?;
    if let Some(KeyExclusion { key, of_newer_rows }) = range.exclusion {
        let others = if of_newer_rows { chosen.end..requests.len() } else { 0..chosen.start };
        filter.exclude_keys(key, &mut requests[others], &mut open)?;
    }

    let mut selection = copy_rows(&mut requests[chosen], &filter, &mut open, write)?;
    if range.min_score.is_none() {
        let gap = coverage.gaps(range.labels).into_iter().rfind(|gap| gap.overlaps(selection.span));
        match (gap, range.labels) {
            (Some(gap), None) if gap.contains(newest_ms) => {
                return Err(CaptureError::InvalidLabels(gap.to_string()));
            }
            // No `delay` would fill an older gap. With a default label, the outcome's rate may have fallen.
            (gap, _) => selection.warnings.extend(gap.map(|gap| gap.to_string())),
        }
    }
    Ok(selection)
}

fn copy_rows(
    requests: &mut [LabelledRequest],
    filter: &RowFilter,
    open: &mut dyn FnMut(u32) -> Result<TableFile<'static>>,
    write: &mut dyn FnMut(&str, &[u8]) -> io::Result<()>,
) -> Result<Selection> {
    let by_file = group_by_file(requests);
    let mut schema = Schema::default();
    let label = schema.widen(LABEL, filter.known.default.column_type());
    for requests in &by_file {
        for (name, column_type) in Schema::read(open(requests[0].file)?)?.columns() {
            // In a selection by label, ratings would leak the outcome, and each new one would cause
            // a cache miss.
            let is_rating = matches!(name, SCORE | COMMENT | SCORE_TIME);
            if name != REQUEST_OMITTED && (filter.min_score.is_some() || !is_rating) {
                schema.widen(name, column_type);
            }
        }
    }

    let (mut copies, mut bounds_ms) = (BTreeMap::new(), Vec::new());
    let (mut rows, mut defaults) = (0_u64, 0_u64);
    let (mut uploads, uploads_column) = (BTreeSet::new(), schema.find(REQUEST_FILES));
    let (mut first_label, mut labels_differ) = (None::<Value>, false);
    for requests in by_file {
        let (mut writer, mut times_ms) = (RowWriter::new(&schema)?, Vec::new());
        filter.visit(open(requests[0].file)?, &schema, requests, |time_ms, values| {
            if values[label] == Value::Null {
                values[label] = filter.known.default.clone();
                defaults += 1;
            }
            let first = first_label.get_or_insert_with(|| values[label].clone());
            labels_differ |= *first != values[label];
            times_ms.push(time_ms);
            if let Some((position, _)) = uploads_column {
                uploads.extend(upload_paths(&values[position]).map(str::to_owned));
            }
            writer.push(values)
        })?;
        let Some(span) = TimeSpan::of(times_ms.iter().copied()) else { continue };
        rows += times_ms.len() as u64;
        bounds_ms.extend([span.first_ms, span.last_ms]);

        let bytes = writer.finish()?;
        let mut name = file_name(span, &bytes);
        // Two files can select equal rows, if a client repeats a request within a millisecond.
        let earlier_copies = *copies.entry(name.clone()).and_modify(|n| *n += 1).or_insert(0);
        if earlier_copies > 0 {
            name = name.replace(".parquet", &format!("-{earlier_copies}.parquet"));
        }
        write(&name, &bytes)
            .map_err(|error| CaptureError::Unwritable(format!("{name}: {error}")))?;
    }

    let span = TimeSpan::of(bounds_ms.into_iter()).ok_or(CaptureError::AllRowsLeftOut(
        "`exclude-keys` leaves out every row; select a longer period, or remove it",
    ))?;
    let mut warnings = Vec::from_iter(renamed_fields_warning(&schema));
    let is_by_label = filter.min_score.is_none();
    if is_by_label && defaults == rows {
        warnings.push(format!(
            "all {rows} selected rows have the default label; check that labels are still being sent"
        ));
    } else if is_by_label && !labels_differ && rows >= ONE_LABEL_ROWS_MIN {
        warnings.push(format!(
            "all {rows} selected rows have the same label; if the other outcome is never reported, set \
             `capture.labels.default`"
        ));
    }
    Ok(Selection { rows, span, warnings, uploads })
}

/// Warns of renamed request fields. Training code that uses the original name would silently read
/// Runyard's column.
fn renamed_fields_warning(schema: &Schema) -> Option<String> {
    let renamed = schema.columns().filter_map(|(column, _)| {
        columns::request_field(column).filter(|it| *it != column && schema.find(it).is_some())
    });
    // Every chat names a model, which is not a feature.
    let is_chat =
        schema.find("messages").is_some() || schema.find("answer.finish_reason").is_some();
    let names = first_five(renamed.filter(|it| !(is_chat && *it == columns::MODEL)), quote_cell);
    (!names.is_empty()).then(|| {
        format!(
            "Runyard's own columns have the names of fields of the requests ({names}); read each such \
             field from the column `request.NAME`"
        )
    })
}

/// Returns the file's schema.
fn add_labelled_requests(
    contents: TableFile<'_>,
    file: u32,
    filter: &RowFilter,
    requests: &mut Vec<LabelledRequest>,
    coverage: &mut LabelCoverage,
) -> Result<Schema> {
    let (mut number, mut first_row) = (0, 0);
    // A label by key also reaches the requests that failed, whose fields may be invalid.
    let success = Value::Text(Outcome::Success.as_str().to_owned());
    let names = [ROW, TIME, filter.column(), OUTCOME, REQUEST_OMITTED, REQUEST_FILES];
    scan(contents, &Schema::default(), &names, &mut |values| {
        if values[0] == Value::Int(0) {
            first_row = number;
        }
        number += 1;

        let lacks_file = upload_paths(&values[5]).any(|path| !filter.uploads.contains(path));
        if values[3] != success || values[4] != Value::Null || lacks_file {
            return Ok(ControlFlow::Continue(()));
        }

        let time_ms = values[1].time_ms().unwrap_or_default();
        if filter.known.is_due(time_ms) {
            coverage.add(time_ms, values[2] != Value::Null);
        }
        match requests.last_mut() {
            _ if !filter.takes(time_ms, &values[2]) => {}
            Some(last) if (last.file, last.first_row) == (file, first_row) => {
                last.labelled_rows += 1;
            }
            _ => requests.push(LabelledRequest { time_ms, file, first_row, labelled_rows: 1 }),
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Sorts by time, and then by the place in the dataset. A table may be sorted by its scores, so its
/// rows are interleaved, and a cut through it leaves an even sample on each side.
fn sort_requests(requests: &mut [LabelledRequest]) {
    requests.sort_unstable();
    let by_time = requests.chunk_by_mut(|a, b| a.time_ms == b.time_ms);
    for table in by_time.filter(|requests| requests.len() >= TABLE_ROWS_MIN) {
        // Multiples of the golden ratio are spread evenly.
        table.sort_unstable_by_key(|it| (it.first_row.wrapping_mul(0x9e37_79b9), it.file));
    }
}

/// Returns the part of the sorted requests that is in the range.
fn choose(requests: &[LabelledRequest], range: RowRange<'_>) -> Result<Range<usize>> {
    let whole_span = span_of(requests).ok_or(match range.labels {
        _ if range.min_score.is_some() => CaptureError::AllRowsLeftOut(
            "no successful request has a score of at least `min-score`; send scores to the feedback \
             route, or lower it",
        ),
        None => CaptureError::NoLabelledRows,
        Some(_) => CaptureError::AllRowsLeftOut(
            "no row with a label was as old as `capture.labels.delay` when this version was created; \
             wait for a later one, and keep sending labels",
        ),
    })?;
    let labelled_rows = count_labelled(requests);

    let start_of = |extent| match extent {
        Extent::Millis(duration_ms) => {
            requests.partition_point(|request| whole_span.last_ms - request.time_ms >= duration_ms)
        }
        Extent::Share(share) => {
            start_of_last_rows(requests, (share * labelled_rows as f64).round() as u64)
        }
        Extent::Rows(rows) => start_of_last_rows(requests, rows),
    };
    let start = range.last.map_or(0, start_of);
    let end = range.skip_last.map_or(requests.len(), start_of);

    if start >= end && range.min_score.is_some() {
        return Err(CaptureError::AllRowsLeftOut(
            "none of the rows that reach `min-score` is in the range; make `skip-last` smaller or \
             `last` larger, or wait for more ratings",
        ));
    }
    if start >= end {
        return Err(CaptureError::EmptySelection { labelled_rows, span: whole_span.to_string() });
    }
    Ok(start..end)
}

/// Returns where the fewest last requests start that have at least so many labelled rows.
fn start_of_last_rows(requests: &[LabelledRequest], mut rows: u64) -> usize {
    let mut start = requests.len();
    while rows > 0 && start > 0 {
        start -= 1;
        rows = rows.saturating_sub(requests[start].labelled_rows.into());
    }
    start
}

/// Chooses among the rows of labelled requests.
struct RowFilter {
    known: KnownLabels,
    min_score: Option<f64>,
    /// Empty if no keys are excluded. No file has such a column.
    key_column: String,
    excluded_keys: BTreeSet<String>,
    /// The uploaded files that the version still has.
    uploads: BTreeSet<String>,
}

impl RowFilter {
    /// Returns the column that decides whether a row is taken.
    fn column(&self) -> &'static str {
        if self.min_score.is_some() { SCORE } else { LABEL }
    }

    fn takes(&self, time_ms: u64, cell: &Value) -> bool {
        match self.min_score {
            Some(min) => cell.as_f64().is_some_and(|score| score >= min),
            None => self.known.label(time_ms, cell).is_some(),
        }
    }

    /// Excludes the values that the field `key` has in the labelled rows of `requests`.
    fn exclude_keys(
        &mut self,
        key: &str,
        requests: &mut [LabelledRequest],
        open: &mut dyn FnMut(u32) -> Result<TableFile<'static>>,
    ) -> Result<()> {
        let (column, mut schema) = (columns::of_request_field(key), Schema::default());
        let position = schema.widen(&column, ColumnType::Null);
        schema.widen(self.column(), ColumnType::Null);
        let mut keys = BTreeSet::new();
        for requests in group_by_file(requests) {
            self.visit(open(requests[0].file)?, &schema, requests, |_, values| {
                keys.extend(key_text(&values[position]));
                Ok(())
            })?;
        }

        if keys.is_empty() && !requests.is_empty() {
            return Err(CaptureError::InvalidLabels(format!(
                "`exclude-keys` finds no value of the key {}; set `capture.key` to a field that the \
                 requests have",
                quote_cell(key)
            )));
        }
        (self.key_column, self.excluded_keys) = (column, keys);
        Ok(())
    }

    /// Visits the time and the values of each chosen row. `requests` are those of this file, in its
    /// order.
    fn visit(
        &self,
        contents: TableFile<'_>,
        schema: &Schema,
        requests: &[LabelledRequest],
        mut visit: impl FnMut(u64, &mut [Value]) -> Result<()>,
    ) -> Result<()> {
        let position = |name| schema.find(name).expect("files of chosen rows have the column").0;
        let (row, label, key) =
            (position(ROW), position(self.column()), schema.find(&self.key_column));

        let (mut requests, mut number) = (requests.iter().peekable(), 0);
        let mut selected: Option<&LabelledRequest> = None;
        scan(contents, schema, &schema.names(), &mut |values| {
            if values[row] == Value::Int(0) {
                selected = requests.next_if(|request| request.first_row == number);
            }
            number += 1;

            let key = key.and_then(|(position, _)| key_text(&values[position]));
            if let Some(request) = selected
                && self.takes(request.time_ms, &values[label])
                && key.is_none_or(|key| !self.excluded_keys.contains(&key))
            {
                visit(request.time_ms, values)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(())
    }
}

/// Returns the paths in a cell of [`REQUEST_FILES`].
fn upload_paths(cell: &Value) -> impl Iterator<Item = &str> {
    let paths = if let Value::Text(paths) = cell { paths.as_str() } else { "" };
    paths.split_whitespace()
}

fn key_text(value: &Value) -> Option<String> {
    Some(canonical_key(&value.to_string()).to_owned()).filter(|text| !text.is_empty())
}

fn group_by_file(requests: &mut [LabelledRequest]) -> Vec<&[LabelledRequest]> {
    requests.sort_unstable_by_key(|request| (request.file, request.first_row));
    requests.chunk_by(|a, b| a.file == b.file).collect()
}

fn count_labelled(requests: &[LabelledRequest]) -> u64 {
    requests.iter().map(|request| u64::from(request.labelled_rows)).sum()
}

fn span_of(requests: &[LabelledRequest]) -> Option<TimeSpan> {
    TimeSpan::of(requests.iter().map(|request| request.time_ms))
}
