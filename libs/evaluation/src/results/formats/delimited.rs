//! Reads CSV and TSV files with a header row.

mod decimal_comma;
mod header;
mod records;

use header::Header;
use records::{BadQuote, Record, Records};

use super::source::{Source, line_at};
use crate::results::cell::{Cell, CellKind};
use crate::results::error::ResultsError;
use crate::results::raw::{RawColumn, RawTable};

const QUOTE_REMEDY: &str =
    "write the file with a CSV library, which escapes quotes, or as JSON lines";

pub(super) fn read(
    source: &mut Source<'_>,
    text: &str,
    is_tsv: bool,
) -> Result<RawTable, ResultsError> {
    let mut records = header::detect_dialect(source, text, is_tsv)?;
    let text_bytes_before = source.used.text_bytes;
    let mut table = match read_table(source, records.clone()) {
        // The file may be one of those that join their cells with tabs and quote nothing.
        Err(error @ ResultsError::Syntax { line, .. }) if records.dialect.delimiter == b'\t' => {
            records.dialect.quoting = false;
            source.used.text_bytes = text_bytes_before;
            let mut table = read_table(source, records.clone()).map_err(|_| error)?;
            table.warnings.push(format!(
                "{}: quotes are read as ordinary characters, because line {line} does not follow \
                 CSV's rules for them",
                source.file
            ));
            table
        }
        other => other?,
    };

    decimal_comma::convert(source, &mut table, records.dialect.delimiter)?;
    Ok(table)
}

/// What was unusual about a file's lines. Positions are byte offsets.
#[derive(Debug, Default)]
struct Irregularities {
    repeated_headers: usize,
    empty_rows: usize,
    is_from_csv_library: bool,
    /// The first record that stray quotes may have joined from several rows: each of its lines has
    /// as many cells as a row.
    possibly_joined_at: Option<usize>,
    /// The first such record that is also tab-separated or has a numeric column.
    probably_joined_at: Option<usize>,
}

fn read_table(source: &mut Source<'_>, mut records: Records<'_>) -> Result<RawTable, ResultsError> {
    let text = records.text;
    let delimiter = records.dialect.delimiter;
    let bad_quote = |source: &Source<'_>, quote: BadQuote| {
        let problem = format!("a quote opens here and {}; {QUOTE_REMEDY}", quote.problem);
        source.error_at(text.as_bytes(), quote.offset, problem)
    };

    let mut record = Record::default();
    if !records.read_non_blank(&mut record).map_err(|quote| bad_quote(source, quote))? {
        return Ok(RawTable::new(source.file));
    }
    source.check_table_size(0, record.len())?;
    let header = Header::new(source, &record);
    let has_row_names = has_row_names(&record, records.clone());

    let mut columns = vec![RawColumn::default(); record.len() + usize::from(has_row_names)];
    let mut irregularities = Irregularities {
        is_from_csv_library: record.starts_with_quote,
        ..Irregularities::default()
    };
    let mut rows = 0;
    while records.read(&mut record).map_err(|quote| bad_quote(source, quote))? {
        let row_error =
            |problem: String| source.error_at(text.as_bytes(), record.span.start, problem);

        if record.is_blank() {
            irregularities.empty_rows +=
                usize::from(record.len() == columns.len() && record.len() > 1);
            continue;
        }
        if header.is_repeated_by(&record) {
            irregularities.repeated_headers += 1;
            continue;
        }
        if header.resembles(&record) {
            return Err(row_error(
                "a second header differs from the first; list the files separately instead of \
                 concatenating them"
                    .to_owned(),
            ));
        }
        if record.len() != columns.len() {
            return Err(row_error(describe_uneven_row(&record, header.names.len(), has_row_names)));
        }

        irregularities.inspect_quotes(&record, text, delimiter);
        rows += 1;
        source.check_table_size(rows, columns.len())?;
        for (column, cell) in columns.iter_mut().zip(record.cells()) {
            source.push_cell(column, Cell::new(CellKind::Untyped, cell))?;
        }
    }

    let is_empty = |column: &RawColumn| column.iter().all(|cell| cell.text.trim().is_empty());
    if has_row_names && columns.last().is_some_and(is_empty) {
        return Err(source.error(
            "every row has one more cell than the header, and ends with a delimiter; remove that \
             delimiter, or name every column",
        ));
    }

    let mut warnings = irregularities.into_warnings(source, text)?;
    let mut named_columns = Vec::new();
    for (number, (name, column)) in
        (1..).zip(header.into_column_names(has_row_names).into_iter().zip(columns))
    {
        match name {
            Some(name) => named_columns.push((name, column)),
            None if is_empty(&column) => {}
            None => warnings
                .push(format!("{}: column {number} has no name and is left out", source.file)),
        }
    }
    Ok(RawTable { warnings, ..source.build_table(rows, named_columns)? })
}

/// Returns whether rows start with a name that the header has no cell for, as R's `write.table`
/// writes them. With commas, the extra cell could be half of `1,5`, so R's quotes are required.
fn has_row_names(header: &Record, mut records: Records<'_>) -> bool {
    let mut row = Record::default();
    records.read_non_blank(&mut row).unwrap_or(false)
        && row.len() == header.len() + 1
        && (records.dialect.delimiter != b','
            || (header.starts_with_quote && row.starts_with_quote))
}

fn describe_uneven_row(record: &Record, header_width: usize, has_row_names: bool) -> String {
    let first_row_note = if has_row_names {
        format!(" and the first row {} cells", header_width + 1)
    } else {
        String::new()
    };
    let remedy = match (record.spans_lines, record.len() > header_width || has_row_names) {
        (true, _) => "a quote on this line joins it with the next ones",
        (false, true) => "name every column, and quote cells that contain the delimiter",
        (false, false) => "write every cell, and quote those that contain line breaks",
    };

    format!(
        "the row has {} cells, but the header has {header_width} columns{first_row_note}; {remedy}",
        record.len()
    )
}

impl Irregularities {
    /// Two stray quotes on different lines are valid CSV, but turn the rows between them into text.
    fn inspect_quotes(&mut self, record: &Record, text: &str, delimiter: u8) {
        self.is_from_csv_library |= record.has_escapes;
        if !record.spans_lines || self.probably_joined_at.is_some() {
            return;
        }

        let lines =
            text[record.span.clone()].split(['\r', '\n']).filter(|line| !line.trim().is_empty());
        let mut is_numeric = vec![true; record.len()];
        for line in lines {
            let cells = line.split(char::from(delimiter));
            if cells.clone().count() != record.len() {
                return;
            }
            for (is_numeric, cell) in is_numeric.iter_mut().zip(cells) {
                *is_numeric &= cell.trim().parse::<f64>().is_ok();
            }
        }

        self.possibly_joined_at.get_or_insert(record.span.start);
        if delimiter == b'\t' || is_numeric.contains(&true) {
            self.probably_joined_at = Some(record.span.start);
        }
    }

    fn into_warnings(self, source: &Source<'_>, text: &str) -> Result<Vec<String>, ResultsError> {
        let file = source.file;
        let text = text.as_bytes();
        let suspect_offset = match (self.is_from_csv_library, self.probably_joined_at) {
            (false, Some(offset)) => {
                let problem = format!(
                    "a quote opens here and encloses lines that look like rows; {QUOTE_REMEDY}"
                );
                return Err(source.error_at(text, offset, problem));
            }
            (false, None) => self.possibly_joined_at,
            (true, probable) => probable,
        };

        let mut warnings = Vec::new();
        if let Some(line) = suspect_offset.map(|offset| line_at(text, offset)) {
            warnings.push(format!(
                "{file}, line {line}: a quoted cell contains lines that look like rows; they are \
                 read as its text"
            ));
        }
        for (count, noun) in
            [(self.repeated_headers, "repeated header"), (self.empty_rows, "empty row")]
        {
            if count > 0 {
                let plural = if count == 1 { "" } else { "s" };
                warnings.push(format!("{file}: skipped {count} {noun}{plural}"));
            }
        }
        Ok(warnings)
    }
}
