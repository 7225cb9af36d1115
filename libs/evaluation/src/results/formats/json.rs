//! Reads JSON files: lines, lists of rows, tables in one object, and flat metrics.

mod fields;
mod metrics;
mod rows;
mod scan;
mod tables;
mod value;

pub(super) use fields::add_fields_of_objects;
use rows::Rows;
use value::Json;
pub(super) use value::write_cell;

use super::ParsedFile;
use super::source::Source;
use crate::results::error::ResultsError;

/// Reads a sequence of values. `is_lines` says that the file is named `.jsonl` or `.ndjson`.
pub(super) fn read(
    source: &mut Source<'_>,
    text: &str,
    is_lines: bool,
) -> Result<ParsedFile, ResultsError> {
    let skip_whitespace = |position: usize| {
        text.len()
            - text[position..]
                .trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
                .len()
    };

    let mut rows = Rows::default();
    let first_position = skip_whitespace(0);
    let mut position = first_position;
    while position < text.len() {
        let value = Json::parse(text, position).map_err(|invalid| {
            // A line that was cut short is noticed only on a later one.
            let is_line =
                (is_lines || position > first_position) && text[position..].starts_with("{\"");
            let offset = if is_line { position } else { invalid.offset };
            let problem =
                format!("invalid JSON: {}; write it with a JSON library", invalid.problem);
            source.error_at(text.as_bytes(), offset, problem)
        })?;
        let end = skip_whitespace(position + value.text().len());

        if position == first_position && end == text.len() && value.is_object() {
            // In a file of lines, this is a single row if it has a plain value such as an ID.
            if (!is_lines || value.entries().all(|(_, value)| value.is_list() || value.is_object()))
                && let Some(table) = tables::read(source, text, value)?
            {
                return Ok(ParsedFile::Rows(table));
            }
            if !is_lines {
                return metrics::read(source, value).map(ParsedFile::Flat);
            }
        }

        if value.is_list() {
            value.items().try_for_each(|row| rows.push_object(source, text, row))?;
        } else {
            rows.push_object(source, text, value)?;
        }
        position = end;
    }

    rows.into_table(source).map(ParsedFile::Rows)
}
