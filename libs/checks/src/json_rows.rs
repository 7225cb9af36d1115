//! Reads the tables that users send to a deployment: their files, and their cells as JSON values.

use std::collections::BTreeSet;
use std::ops::Range;

use runyard_tables::{
    Cell, CellKind, Column, Contents, DateOrder, Json, LeftOutReason, Position, RowSink, Stop,
    TableFormat, TableReport, find_column, fold_name, has_leading_zero, is_plain_decimal,
    time_readings, write_json_string,
};

use crate::files::DataFile;
use crate::value::{Value, ValueKind};

/// The size from which a part is full, which is also the limit for one row.
const PART_BYTES: usize = 256 << 10;
const TOTAL_BYTES_MAX: usize = 256 << 20;
const TIME: &str = "time";

/// Consecutive rows of one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JsonRows {
    pub columns: Vec<String>,
    /// A JSON list on each line. A list may lack the last columns, which are then null.
    pub lines: String,
}

/// A table in parts that each fit one message, with what only the whole of it shows.
#[derive(Debug, Default)]
pub struct JsonTable {
    pub parts: Vec<JsonRows>,
    /// The columns in which a number has a leading zero.
    pub code_columns: BTreeSet<String>,
    /// The order of the dates in the column `time`.
    pub date_order: DateOrder,
}

/// Calls `read` for each file. Returns notes on what was read in an unusual way.
///
/// # Errors
/// Returns the cause if a file is unreadable, or if none has even a header.
pub fn read_tables<'a>(
    files: &'a [DataFile],
    mut read: impl FnMut(&'a DataFile) -> Result<Contents, String>,
) -> Result<Vec<String>, String> {
    let (mut notes, mut has_table) = (Vec::new(), false);
    for file in files {
        let name = &file.name;
        let problem = match read(file) {
            Ok(Contents::Table(report)) => {
                notes.extend(report.notes.iter().map(|note| format!("{name}: {note}")));
                has_table = true;
                continue;
            }
            Ok(Contents::LeftOut(LeftOutReason::Empty | LeftOutReason::Auxiliary)) => continue,
            // Such as a captured dataset's `_recent-requests`, which no loader reads.
            Ok(Contents::LeftOut(_)) if files.len() > 1 && name.starts_with('_') => continue,
            Ok(Contents::LeftOut(reason)) => reason.to_string(),
            Err(problem) => problem,
        };
        return Err(if files.len() > 1 { format!("{name}: {problem}") } else { problem });
    }

    if files.is_empty() {
        return Err("it has no CSV, TSV, JSON, Parquet or Arrow table".to_owned());
    }
    if !has_table {
        return Err(
            "it is empty; if there are no rows, write a CSV file with only a header".to_owned()
        );
    }
    Ok(notes)
}

/// Returns all rows of `files`, and the notes of [`read_tables`].
///
/// # Errors
/// Returns the cause if a file is unreadable, or if there is no table or too much data.
pub fn read_json_rows(files: &[DataFile]) -> Result<(JsonTable, Vec<String>), String> {
    let mut sink = JsonSink::default();
    let notes = read_tables(files, |file| {
        let contents = file.read(&mut sink);
        sink.finish_part();
        sink.columns.clear();
        sink.time_column = None;
        match (contents, TableFormat::of_name(&file.name)) {
            // These formats have no header, so this is how they write no rows.
            (
                Ok(Contents::LeftOut(LeftOutReason::Empty)),
                Some(format @ (TableFormat::Json | TableFormat::JsonLines)),
            ) => Ok(Contents::Table(TableReport {
                format,
                rows: 0,
                notes: Vec::new(),
                decompressed_bytes: 0,
            })),
            (Ok(contents), _) => Ok(contents),
            (Err(error), _) => Err(sink.problem.take().unwrap_or_else(|| error.to_string())),
        }
    })?;
    Ok((sink.table, notes))
}

#[derive(Default)]
struct JsonSink {
    table: JsonTable,
    time_column: Option<usize>,
    columns: Vec<String>,
    lines: String,
    /// The JSON of the current row's cells, and the place of each column in it. It is empty without a cell.
    cells: String,
    row: Vec<Range<usize>>,
    total_bytes: usize,
    /// Why the read was stopped.
    problem: Option<String>,
}

impl JsonSink {
    fn finish_part(&mut self) {
        if !self.lines.is_empty() {
            let part = JsonRows { columns: self.columns.clone(), lines: self.lines.clone() };
            self.table.parts.push(part);
            self.lines.clear();
        }
    }
}

impl RowSink for JsonSink {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        self.columns.push(column.name.to_owned());
        if fold_name(column.name) == TIME {
            self.time_column = find_column(&self.columns, TIME).unwrap_or_default();
        }
        Ok(!column.is_index)
    }

    fn start_row(&mut self, _position: Position) -> Result<(), Stop> {
        self.cells.clear();
        self.row.clear();
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let start = self.cells.len();
        write_cell_json(&mut self.cells, cell);
        self.row.resize(self.row.len().max(column + 1), 0..0);
        self.row[column] = start..self.cells.len();

        if has_leading_zero(cell.text.trim()) {
            self.table.code_columns.extend(self.columns.get(column).cloned());
        }
        if self.time_column == Some(column)
            && let Ok(readings) = time_readings(cell.text)
        {
            self.table.date_order.add(readings);
        }
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        let start = self.lines.len();
        self.lines.push('[');
        for (column, place) in self.row.iter().enumerate() {
            if column > 0 {
                self.lines.push(',');
            }
            let json = &self.cells[place.clone()];
            self.lines.push_str(if json.is_empty() { "null" } else { json });
        }
        self.lines.push_str("]\n");

        let line_bytes = self.lines.len() - start;
        self.total_bytes += line_bytes;
        if line_bytes > PART_BYTES || self.total_bytes > TOTAL_BYTES_MAX {
            self.problem = Some(format!(
                "as text, a row may have {} KiB and all rows {} MiB; leave out large columns, or \
                 split or sample the table",
                PART_BYTES >> 10,
                TOTAL_BYTES_MAX >> 20
            ));
            return Err(Stop);
        }

        if self.lines.len() >= PART_BYTES {
            self.finish_part();
        }
        Ok(())
    }
}

/// Returns a cell as JSON. Numbers keep their digits, and `007` is a code, which stays text.
pub fn cell_json(cell: Cell<'_>) -> String {
    let mut json = String::new();
    write_cell_json(&mut json, cell);
    json
}

fn write_cell_json(out: &mut String, cell: Cell<'_>) {
    // Most cells are numbers that need no parsing, because they are too short to be infinite.
    if matches!(cell.kind, CellKind::Unquoted | CellKind::Quoted | CellKind::Number)
        && cell.text.len() < f64::MAX_10_EXP as usize
        && is_plain_decimal(cell.text)
    {
        return out.push_str(cell.text);
    }

    let Some(Value { kind, text, number }) = Value::of(cell, None) else {
        return out.push_str("null");
    };
    match number {
        Some(_) if text.parse::<serde_json::Number>().is_ok() => out.push_str(text),
        // Such as `.5`.
        Some(number) if number.is_finite() && text.contains('.') && !has_leading_zero(text) => {
            out.push_str(&number.to_string());
        }
        None if kind == ValueKind::Bool => out.push_str(text),
        None if cell.kind == CellKind::Nested && Json::parse(text).is_some() => out.push_str(text),
        _ => write_json_string(out, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_get_their_types_and_codes_stay_text() {
        let cells = ["7", "007", ".5", "True", "NA", "a\n\"b"];
        let json = cells.map(|text| cell_json(Cell::new(CellKind::Unquoted, text)));
        assert_eq!(json, ["7", r#""007""#, "0.5", "true", "null", r#""a\n\"b""#]);
    }

    fn read(name: &str, text: &str) -> Result<JsonTable, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("a file");
        Ok(read_json_rows(&[DataFile { name: name.to_owned(), path }])?.0)
    }

    #[test]
    fn last_row_can_show_codes_and_the_order_of_dates() {
        let table =
            read("a.csv", "Time,code,age\n03/12/2026,10,0\n15/12/2026,01.10,0.5\n").expect("valid");
        assert!(table.parts[0].lines.contains(r#""01.10""#));
        assert_eq!(table.date_order.is_day_first(), Some(true));
        assert_eq!(Vec::from_iter(table.code_columns), ["code"]);
    }

    #[test]
    fn header_is_a_table_and_an_empty_csv_file_is_not() {
        assert!(read("a.csv", "id,prediction\n").expect("valid").parts.is_empty());
        assert!(read("a.jsonl", "").is_ok() && read("a.json", "[]").is_ok());
        assert!(read("a.csv", "").expect_err("refused").contains("it is empty"));
    }
}
