//! Finds how a delimited file separates its cells.

use super::records::{Dialect, Record, Records};
use crate::error::TableError;
use crate::text::Text;

/// The number of rows that decide between delimiters that all occur in the header.
const SAMPLE_ROWS: usize = 100;
const SAMPLE_BYTES: usize = 1 << 20;

/// Reads enough of a file to detect its dialect, and returns the whole lines of that.
pub(super) fn read_sample<'t>(text: &'t mut Text<'_>) -> Result<&'t str, TableError> {
    let end_of_lines = |text: &Text<'_>| text.rest().rfind(['\r', '\n']);
    while !text.is_complete() && (text.rest().len() < SAMPLE_BYTES || end_of_lines(text).is_none())
    {
        text.extend()?;
    }

    let end = end_of_lines(text).filter(|_| !text.is_complete());
    Ok(&text.rest()[..end.unwrap_or(text.rest().len())])
}

pub(super) fn detect(text: &mut Text<'_>, is_tsv: bool) -> Result<Dialect, TableError> {
    let sample = read_sample(text)?;
    let body = sample.trim_start_matches(['\r', '\n']);
    let first_line = body.split(['\r', '\n']).next().unwrap_or_default();

    // Excel's way to name the delimiter.
    if let [b's', b'e', b'p', b'=', delimiter @ (b',' | b';' | b'\t' | b'|')] =
        first_line.trim_matches('"').as_bytes()
    {
        let header_offset = sample.len() - body.len() + first_line.len();
        return Ok(Dialect { header_offset, ..Dialect::new(*delimiter) });
    }

    let dialect = |delimiter: u8| {
        let mut later_names = first_line.split(char::from(delimiter)).skip(1).peekable();
        let has_spaces = delimiter != b'\t'
            && later_names.peek().is_some()
            && later_names.all(|name| name.starts_with(' '));
        Dialect { has_spaces, ..Dialect::new(delimiter) }
    };
    let mut fits: Vec<_> = [b'\t', b';', b',']
        .into_iter()
        .filter_map(|delimiter| {
            Some((delimiter_fit(Records::new(sample, dialect(delimiter)))?, delimiter))
        })
        .collect();
    if is_tsv && first_line.contains('\t') && fits.first().is_none_or(|(_, first)| *first == b'\t')
    {
        return Ok(dialect(b'\t'));
    }

    fits.sort_unstable();
    Ok(dialect(match fits[..] {
        [.., (second_fit, second_delimiter), (best_fit @ (rows_match_header, _), delimiter)]
            if second_fit == best_fit && rows_match_header =>
        {
            return Err(TableError::in_file(format!(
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
        [] if is_tsv => b'\t',
        [] => b',',
    }))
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
