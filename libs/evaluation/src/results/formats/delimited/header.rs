//! Finds a delimited file's delimiter and column names, and recognizes headers among its rows.

use std::collections::BTreeSet;

use super::records::{Dialect, Record, Records};
use crate::results::error::ResultsError;
use crate::results::formats::source::Source;
use crate::results::raw::INDEX_COLUMN;

/// The number of rows that decide between delimiters that all occur in the header.
const SAMPLE_ROWS: usize = 100;

/// Returns a cursor at the header, with the file's delimiter.
pub(super) fn detect_dialect<'a>(
    source: &Source<'_>,
    text: &'a str,
    is_tsv: bool,
) -> Result<Records<'a>, ResultsError> {
    let cursor = |position, delimiter| Records {
        text,
        position,
        dialect: Dialect { delimiter, quoting: true },
    };
    let body = text.trim_start_matches(['\u{feff}', '\r', '\n']);
    let first_line = body.split(['\r', '\n']).next().unwrap_or_default();

    // Excel's way to name the delimiter.
    if let [b's', b'e', b'p', b'=', delimiter @ (b',' | b';' | b'\t' | b'|')] =
        first_line.trim_matches('"').as_bytes()
    {
        return Ok(cursor(text.len() - body.len() + first_line.len(), *delimiter));
    }

    let mut fits: Vec<_> = [b'\t', b';', b',']
        .into_iter()
        .filter_map(|delimiter| Some((delimiter_fit(cursor(0, delimiter))?, delimiter)))
        .collect();
    if is_tsv && fits.first().is_some_and(|(_, delimiter)| *delimiter == b'\t') {
        return Ok(cursor(0, b'\t'));
    }

    fits.sort_unstable();
    let delimiter = match fits[..] {
        [.., (second_fit, second_delimiter), (best_fit @ (rows_match_header, _), delimiter)]
            if second_fit == best_fit && rows_match_header =>
        {
            return Err(source.error(format!(
                "both {:?} and {:?} could separate the columns; quote the names in the header, or \
                 add a first line such as `sep=;`",
                char::from(delimiter),
                char::from(second_delimiter)
            )));
        }
        [.., (_, delimiter)] => delimiter,
        // The default of R's `write.table`.
        [] if first_line.contains("\" \"") => b' ',
        [] if first_line.contains('|') => b'|',
        [] => b',',
    };
    Ok(cursor(0, delimiter))
}

/// Returns whether the first rows are as wide as the header, and its width. Returns `None` if the
/// delimiter does not split the header.
fn delimiter_fit(mut records: Records<'_>) -> Option<(bool, usize)> {
    let mut record = Record::default();
    if !records.read_non_blank(&mut record).ok()? || record.len() < 2 {
        return None;
    }

    let width = record.len();
    // R's `write.table` starts each row with a name that has no column in the header.
    let rows_match_header = (0..SAMPLE_ROWS).all(|_| {
        !records.read_non_blank(&mut record).unwrap_or(false)
            || record.len() == width
            || (record.len() == width + 1 && records.dialect.delimiter != b',')
    });
    Some((rows_match_header, width))
}

/// The names in a file's first record.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) names: Vec<String>,
    name_set: BTreeSet<String>,
    id_index: Option<usize>,
}

impl Header {
    pub(super) fn new(source: &Source<'_>, record: &Record) -> Self {
        let names: Vec<String> = record.cells().map(|name| name.trim().to_owned()).collect();
        let name_set = names.iter().filter(|name| !name.is_empty()).cloned().collect();
        Self { id_index: names.iter().position(|name| source.is_id_column(name)), name_set, names }
    }

    pub(super) fn is_repeated_by(&self, record: &Record) -> bool {
        record.cells().map(str::trim).eq(&self.names)
    }

    /// Returns whether a record has no numbers or booleans, and repeats the ID's name or most of the names.
    pub(super) fn resembles(&self, record: &Record) -> bool {
        let cells = record.cells().map(str::trim);
        let is_value = |cell: &str| {
            cell.starts_with(|c: char| c.is_ascii_digit() || c == '-' || c == '.')
                || ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(cell))
        };
        if cells.clone().any(is_value) {
            return false;
        }

        let is_id = |index| {
            cells
                .clone()
                .nth(index)
                .is_some_and(|cell| cell.eq_ignore_ascii_case(&self.names[index]))
        };
        let repeated_names: BTreeSet<&str> =
            cells.clone().filter(|cell| self.name_set.contains(*cell)).collect();
        self.id_index.is_some_and(is_id)
            || (repeated_names.len() >= 2 && repeated_names.len() * 2 > record.len())
    }

    /// Returns each column's name, or `None` for an unnamed column that is not the index.
    pub(super) fn into_column_names(self, has_row_names: bool) -> Vec<Option<String>> {
        let mut names = self.names;
        if has_row_names {
            names.insert(0, String::new());
        }

        // pandas calls an index `Unnamed: 0` once it has read it back. If the file was then written
        // with another index, that one only counts rows.
        let index = names.iter().position(|name| name == "Unnamed: 0");
        let index = index.or_else(|| names.first().is_some_and(String::is_empty).then_some(0));
        let column = |(position, name): (usize, String)| {
            if Some(position) == index {
                Some(INDEX_COLUMN.to_owned())
            } else {
                (!name.is_empty() && !name.starts_with("Unnamed: ")).then_some(name)
            }
        };
        names.into_iter().enumerate().map(column).collect()
    }
}
