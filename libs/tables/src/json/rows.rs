//! Delivers JSON objects as rows, which may have different keys.

use crate::error::{TableError, shorten};
use crate::json_value::scan::EntrySpan;
use crate::json_value::{CellBuffer, Json};
use crate::output::Output;
use crate::sink::Column;
use crate::text::Text;

#[derive(Debug)]
pub(super) struct RowWriter {
    /// The key under which pandas has written its unnamed index.
    pub(super) index_key: Option<&'static str>,
    key: String,
    buffer: CellBuffer,
}

impl RowWriter {
    pub(super) fn new(output: &Output<'_>) -> Self {
        Self {
            index_key: None,
            key: String::new(),
            buffer: CellBuffer::new(output.sink.keeps_key_order()),
        }
    }

    /// Adds an object's entries to the current row, and ends it. `entries` are positions in `text`.
    pub(super) fn finish_row(
        &mut self,
        text: &str,
        entries: &[EntrySpan],
        output: &mut Output<'_>,
    ) -> Result<(), TableError> {
        // Most rows have their keys in the same order.
        let mut next_column = 0;
        for (key, value) in entries {
            let name = Json(&text[key.clone()]).string_in(&mut self.key);
            let column = if output.name(next_column) == Some(name) {
                next_column
            } else if let Some(column) = output.find(name) {
                column
            } else {
                let is_index = self.index_key == Some(name);
                output.add_column(Column { is_index, ..Column::untyped(name) })?
            };
            next_column = column + 1;
            if !output.wants(column) {
                continue;
            }

            let cell = Json(&text[value.clone()]).cell(&mut self.buffer);
            if !output.has_cell(column) {
                output.cell(column, cell)?;
            } else if first_value(text, entries, name).is_none_or(|first| {
                first.cell(&mut CellBuffer::new(output.sink.keeps_key_order())) != cell
            }) {
                return Err(TableError::in_file(format!(
                    "row {} has the key `{}` twice, with different values; write each key once",
                    output.rows,
                    shorten(name)
                )));
            }
        }
        output.end_row()
    }
}

fn first_value<'a>(text: &'a str, entries: &[EntrySpan], name: &str) -> Option<Json<'a>> {
    let entry = entries.iter().find(|(key, _)| Json(&text[key.clone()]).string() == name);
    entry.map(|(_, value)| Json(&text[value.clone()]))
}

pub(super) fn not_an_object(text: &Text<'_>, offset: usize) -> TableError {
    text.error_at(offset, "expected a JSON object; write one {\"id\": …} for each row")
}
