//! Copies the labelled rows of the successful requests in a range of time.
//!
//! Requests are ordered by time, and then by their place in the dataset. An [`Extent`] cuts that
//! order between two requests, so `last: X` and `skip-last: X` have each labelled row exactly once.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use runyard_tables::TableFile;

use crate::columns::{LABEL, OUTCOME, ROW, TIME};
use crate::error::{CaptureError, Result};
use crate::file_name::{TimeSpan, file_name, file_span};
use crate::reader::scan;
use crate::record::Outcome;
use crate::schema::Schema;
use crate::value::Value;
use crate::writer::RowWriter;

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
pub struct RowRange {
    pub skip_last: Option<Extent>,
    pub last: Option<Extent>,
}

/// What was selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selection {
    pub rows: u64,
    /// The labelled rows of the whole version.
    pub labelled_rows: u64,
    /// The times of the selected rows.
    pub span: TimeSpan,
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
/// depends only on those files. Memory grows by 24 bytes for each labelled request.
///
/// # Errors
/// Fails if no row is selected, or if `open` or `write` fails.
pub fn select_rows(
    names: &[String],
    range: RowRange,
    open: &mut dyn FnMut(&str) -> io::Result<TableFile<'static>>,
    write: &mut dyn FnMut(&str, &[u8]) -> io::Result<()>,
) -> Result<Selection> {
    let mut names: Vec<_> = names.iter().filter(|name| file_span(name).is_some()).collect();
    names.sort();
    let mut open = |file: u32| {
        let name = names[file as usize];
        open(name).map_err(|error| CaptureError::Unreadable(format!("{name}: {error}")))
    };

    let mut requests = Vec::new();
    for file in 0..names.len() as u32 {
        add_labelled_requests(open(file)?, file, &mut requests)?;
    }
    requests.sort_unstable();
    let (selected, selection) = choose(&mut requests, range)?;

    selected.sort_unstable_by_key(|request| (request.file, request.first_row));
    let by_file = selected.chunk_by(|a, b| a.file == b.file);
    let mut schema = Schema::default();
    for requests in by_file.clone() {
        for (name, column_type) in Schema::read(open(requests[0].file)?)?.columns() {
            schema.widen(name, column_type);
        }
    }

    let mut copies = BTreeMap::new();
    for requests in by_file {
        let bytes = copy_labelled_rows(open(requests[0].file)?, &schema, requests)?;
        let mut name = file_name(span_of(requests).unwrap_or(selection.span), &bytes);
        // Two files can select equal rows, if a client repeats a request within a millisecond.
        let earlier_copies = *copies.entry(name.clone()).and_modify(|n| *n += 1).or_insert(0);
        if earlier_copies > 0 {
            name = name.replace(".parquet", &format!("-{earlier_copies}.parquet"));
        }
        write(&name, &bytes)
            .map_err(|error| CaptureError::Unwritable(format!("{name}: {error}")))?;
    }
    Ok(selection)
}

fn add_labelled_requests(
    contents: TableFile<'_>,
    file: u32,
    requests: &mut Vec<LabelledRequest>,
) -> Result<()> {
    let (mut number, mut first_row) = (0, 0);
    // A label by key also reaches the requests that failed, whose fields may be invalid.
    let success = Value::Text(Outcome::Success.as_str().to_owned());
    scan(contents, &Schema::default(), &[ROW, TIME, LABEL, OUTCOME], &mut |values| {
        if values[0] == Value::Int(0) {
            first_row = number;
        }
        number += 1;

        match requests.last_mut() {
            _ if values[2] == Value::Null || values[3] != success => {}
            Some(last) if (last.file, last.first_row) == (file, first_row) => {
                last.labelled_rows += 1;
            }
            _ => {
                let time_ms = values[1].time_ms().unwrap_or_default();
                requests.push(LabelledRequest { time_ms, file, first_row, labelled_rows: 1 });
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(())
}

/// Returns the part of the sorted requests that is in the range.
fn choose(
    requests: &mut [LabelledRequest],
    range: RowRange,
) -> Result<(&mut [LabelledRequest], Selection)> {
    let whole_span = span_of(requests).ok_or(CaptureError::NoLabelledRows)?;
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

    let selected = &mut requests[start.min(end)..end];
    let span = span_of(selected).ok_or_else(|| CaptureError::EmptySelection {
        labelled_rows,
        span: whole_span.to_string(),
    })?;
    let rows = count_labelled(selected);
    Ok((selected, Selection { rows, labelled_rows, span }))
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

/// `requests` are those of this file, in its order.
fn copy_labelled_rows(
    contents: TableFile<'_>,
    schema: &Schema,
    requests: &[LabelledRequest],
) -> Result<Vec<u8>> {
    let position = |name| schema.find(name).expect("every schema has the column").0;
    let (row, label) = (position(ROW), position(LABEL));

    let mut writer = RowWriter::new(schema)?;
    let (mut requests, mut number, mut is_selected) = (requests.iter().peekable(), 0, false);
    scan(contents, schema, &schema.names(), &mut |values| {
        if values[row] == Value::Int(0) {
            is_selected = requests.next_if(|request| request.first_row == number).is_some();
        }
        number += 1;

        if is_selected && values[label] != Value::Null {
            writer.push(values)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    writer.finish()
}

fn count_labelled(requests: &[LabelledRequest]) -> u64 {
    requests.iter().map(|request| u64::from(request.labelled_rows)).sum()
}

fn span_of(requests: &[LabelledRequest]) -> Option<TimeSpan> {
    TimeSpan::of(requests.iter().map(|request| request.time_ms))
}
