//! Reads CSV and TSV files with a header row.
//!
//! Two things depend on the whole file: whether a tab-separated one quotes its cells, and which
//! columns have decimal commas. A file in which either can matter is surveyed before it is read.

mod decimal_comma;
mod dialect;
mod header;
mod irregularities;
mod records;
mod rows;

use decimal_comma::ColumnShapes;
use records::Dialect;
use rows::Rows;

use crate::cell::Cell;
use crate::error::TableError;
use crate::input::{Input, PREVIEW_ROWS_MAX, Purpose};
use crate::output::Output;
use crate::report::Note;
use crate::sink::{Column, RowSink};
use crate::text::Text;

/// Maximum number of line ends above a header.
const TITLE_LINES_MAX: usize = 200;

pub(crate) fn read(
    input: &Input<'_>,
    is_tsv: bool,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    let mut text = rows::open_text(input)?;
    let lines = dialect::read_sample(&mut text)?.split_inclusive(['\r', '\n']);
    let title_lines = lines.clone().take(TITLE_LINES_MAX).position(|it| output.sink.is_header(it));
    let title_bytes: usize = lines.take(title_lines.unwrap_or(0)).map(str::len).sum();
    text.consume(title_bytes);

    let mut dialect = dialect::detect(&mut text, is_tsv)?;
    dialect.header_offset += title_bytes;
    let mut survey = Survey::empty(dialect);
    if needs_survey(input.purpose(), survey.dialect, text)? {
        survey = Survey::of(input, survey.dialect, output.sink)?;
    }

    let Some(rows) = Rows::open(input, survey.dialect, output.sink)? else {
        return Ok(());
    };
    for column in rows.header.columns() {
        output.add_column(column)?;
    }
    let (has_decimal_commas, comma_notes) = decimal_comma::decide(
        &rows.header,
        &survey.shapes,
        survey.dialect.delimiter,
        input.purpose(),
        output,
    )?;

    // Only a preview has rows that are wider than the header.
    let mut columns: Vec<usize> = (0..output.width()).collect();
    let mut buffer = String::new();
    let summary = rows.for_each(|line, record| {
        while columns.len() < record.len() {
            columns.push(output.add_column(Column::untyped(""))?);
        }

        output.start_row(Some(line))?;
        for (column, cell) in columns.iter().zip(record.cells()) {
            let text = match has_decimal_commas.get(*column) {
                Some(true) => decimal_comma::with_point(cell.text, &mut buffer),
                _ => cell.text,
            };
            output.cell(*column, Cell::new(cell.kind, text))?;
        }
        output.end_row()
    })?;

    output.decompressed_bytes = summary.decompressed_bytes;
    output.notes.extend(summary.notes.into_iter().chain(survey.note).chain(comma_notes));
    Ok(())
}

/// In data, a comma in a cell of a comma-separated file stays, as it does for every loader.
fn reads_decimal_commas(purpose: Purpose, dialect: Dialect) -> bool {
    purpose == Purpose::Results || (purpose == Purpose::Data && dialect.delimiter != b',')
}

/// Returns whether the file has a character that only a survey can interpret.
fn needs_survey(
    purpose: Purpose,
    dialect: Dialect,
    mut text: Text<'_>,
) -> Result<bool, TableError> {
    let (first, second) = match (dialect.delimiter, reads_decimal_commas(purpose, dialect)) {
        (b'\t', false) => return Ok(true),
        (_, false) => return Ok(false),
        (b'\t', true) => (b'"', b','),
        (b',', true) => (b'"', b'"'),
        (_, true) => (b',', b','),
    };

    while memchr::memchr2(first, second, text.rest().as_bytes()).is_none() {
        if text.is_complete() {
            return Ok(false);
        }
        text.consume(text.rest().len());
        text.extend()?;
    }
    Ok(true)
}

/// What a first pass over a file has found.
struct Survey {
    dialect: Dialect,
    /// Empty if no column can have decimal commas.
    shapes: Vec<ColumnShapes>,
    note: Option<Note>,
    joined_at: Option<u64>,
}

impl Survey {
    fn of(input: &Input<'_>, dialect: Dialect, sink: &dyn RowSink) -> Result<Self, TableError> {
        let quoted = Self::in_dialect(input, dialect, sink);
        let suspect_line = quoted.as_ref().map_or_else(TableError::line, |it| it.joined_at);

        // The file may be one of those that join their cells with tabs and quote nothing. Common
        // Voice's do, although some of their sentences look escaped.
        if let Some(line) = suspect_line
            && dialect.delimiter == b'\t'
            && let Ok(survey) = Self::in_dialect(input, Dialect { quoting: false, ..dialect }, sink)
        {
            let text = format!(
                "quotes are read as ordinary characters, because line {line} does not follow \
                 CSV's rules for them"
            );
            return Ok(Self { note: Some(Note { line: None, text }), ..survey });
        }

        match quoted {
            Err(_) if input.purpose() == Purpose::Preview => Ok(Self::empty(dialect)),
            quoted => quoted,
        }
    }

    fn empty(dialect: Dialect) -> Self {
        Self { dialect, shapes: Vec::new(), note: None, joined_at: None }
    }

    fn in_dialect(
        input: &Input<'_>,
        dialect: Dialect,
        sink: &dyn RowSink,
    ) -> Result<Self, TableError> {
        let mut survey = Self::empty(dialect);
        let Some(mut rows) = Rows::open(input, dialect, sink)? else {
            return Ok(survey);
        };
        if input.purpose() == Purpose::Preview {
            rows.is_strict = true;
            rows.rows_max = PREVIEW_ROWS_MAX as u64;
        } else {
            survey.shapes.resize_with(rows.header.width(), ColumnShapes::default);
        }

        let summary = rows.for_each(|_, record| {
            let cells = survey.shapes.iter_mut().zip(record.texts());
            cells.for_each(|(shapes, text)| shapes.add(text));
            Ok(())
        })?;
        Ok(Self { joined_at: summary.joined_at, ..survey })
    }
}
