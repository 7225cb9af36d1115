//! Reads the labels of a file, or of a directory's tables, and checks all of them before any is sent.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_checks::{list_data_files, read_tables};
use runyard_errors::{CliError, Result};
use runyard_proto::{LABEL_BYTES_MAX, LABELS_BYTES_MAX, LABELS_MAX, label_bytes, v1};
use runyard_tables::{
    Cell, CellKind, Column, ColumnRole, Contents, DateOrder, Position, RowSink, Stop, first_five,
    quote_cell, shorten,
};

use super::columns::{ColumnChooser, LabelColumns};
use super::values;

pub(super) const DAY_MS: u64 = 86_400_000;

/// How labels find their rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinKind {
    Request,
    Key,
    KeyAndTime,
}

impl JoinKind {
    fn of(columns: LabelColumns) -> Self {
        match (columns.is_by_key, columns.time) {
            (false, _) => Self::Request,
            (true, None) => Self::Key,
            (true, Some(_)) => Self::KeyAndTime,
        }
    }
}

/// The labels of a table, without repeats.
#[derive(Debug)]
pub(super) struct LabelTable {
    pub(super) join: JoinKind,
    pub(super) labels: Vec<v1::RowLabel>,
    pub(super) rows_without_label: u64,
    /// Rows that say the same as an earlier one.
    pub(super) repeated_rows: u64,
    /// What was skipped, or read in an unusual way.
    pub(super) notes: Vec<String>,
}

impl LabelTable {
    /// Returns a note if the labels have only dates, but the captured rows have times of day.
    pub(super) fn midnight_note(&self, capture: &v1::CaptureStatus) -> Option<&'static str> {
        let is_date = |time_ms: u64| time_ms.is_multiple_of(DAY_MS);
        let mut times_ms = self.labels.iter().filter_map(|label| label.time_ms).peekable();
        let has_dates = times_ms.peek().is_some() && times_ms.all(is_date);
        let rows_have_dates = is_date(capture.oldest_row_ms) && is_date(capture.newest_row_ms);
        (has_dates && !rows_have_dates).then_some(
            "a date means its first moment in UTC, so a label is not given to the requests of its \
             own day; write the end of the day to include them",
        )
    }
}

/// Reads the table or the directory of tables at `path`.
pub(super) fn read(path: &Path, chooser: &ColumnChooser) -> Result<LabelTable> {
    let invalid = |problem: String| {
        CliError::usage(format!("cannot read labels from {}: {problem}", path.display()))
    };
    let files = list_data_files(path).map_err(|error| invalid(error.to_string()))?;

    let mut collected = CollectedLabels::default();
    let notes = read_tables(&files, |file| {
        let mut sink = LabelSink::new(chooser, &file.name, &mut collected);
        let contents = file.read(&mut sink);
        sink.finish(contents.map_err(|error| error.to_string()))
    });
    notes.and_then(|notes| collected.into_table(notes, path.is_dir())).map_err(invalid)
}

/// A label, and where it was read.
#[derive(Debug)]
struct ReadLabel<'a> {
    label: v1::RowLabel,
    /// The label's time if the table's dates turn out to start with the day.
    day_first_ms: Option<u64>,
    file: &'a str,
    position: Position,
}

impl ReadLabel<'_> {
    /// Returns what the label is for.
    fn target(&self) -> (&str, Option<u32>, Option<u64>) {
        (&self.label.id, self.label.row, self.label.time_ms)
    }
}

#[derive(Debug, Default)]
struct CollectedLabels<'a> {
    /// Set by the first label.
    join: Option<JoinKind>,
    /// What the header of a file without rows says.
    header_join: Option<Result<JoinKind, String>>,
    date_order: DateOrder,
    labels: Vec<ReadLabel<'a>>,
    bytes: u64,
    rows_without_label: u64,
    /// The first word, such as `None`, that was read as no label.
    null_word: Option<String>,
    ignored_columns: BTreeSet<String>,
}

impl<'a> CollectedLabels<'a> {
    fn add(&mut self, join: JoinKind, read: ReadLabel<'a>) -> Result<(), String> {
        let position = read.position;
        if *self.join.get_or_insert(join) != join {
            return Err(format!(
                "{position} is not joined by the same columns as the rows before it; give every \
                 label the same ones"
            ));
        }

        let bytes = label_bytes(&read.label);
        if bytes > LABEL_BYTES_MAX {
            let limit_kib = LABEL_BYTES_MAX >> 10;
            return Err(format!("{position}: the label exceeds the limit of {limit_kib} KiB"));
        }
        self.bytes += bytes;
        if self.labels.len() as u64 == LABELS_MAX || self.bytes > LABELS_BYTES_MAX {
            return Err(format!(
                "one command takes at most {LABELS_MAX} labels and {} MiB, which {position} \
                 exceeds; split the table",
                LABELS_BYTES_MAX >> 20
            ));
        }

        self.labels.push(read);
        Ok(())
    }

    /// Reads all dates in the one order of day and month that fits them.
    fn settle_date_order(&mut self) -> Result<(), String> {
        let differing = self.labels.iter().find(|read| read.label.time_ms != read.day_first_ms);
        let Some(position) = differing.map(|read| read.position) else { return Ok(()) };

        let Some(is_day_first) = self.date_order.is_day_first() else {
            return Err(format!(
                "its dates, as in {position}, do not show whether the day or the month comes \
                 first; write them like 2026-05-31"
            ));
        };
        if is_day_first {
            self.labels.iter_mut().for_each(|read| read.label.time_ms = read.day_first_ms);
        }
        Ok(())
    }

    fn into_table(
        mut self,
        mut notes: Vec<String>,
        names_files: bool,
    ) -> Result<LabelTable, String> {
        let join = match (self.join, self.header_join.take()) {
            (Some(join), _) => join,
            (None, Some(join)) if self.rows_without_label == 0 => join?,
            (None, _) => return Err("none of its rows has a label".to_owned()),
        };

        self.settle_date_order()?;

        // The sort is stable, so a conflict names its rows in the order of the file.
        self.labels.sort_by(|first, second| first.target().cmp(&second.target()));
        let is_conflict = |pair: &&[ReadLabel<'_>]| {
            pair[0].target() == pair[1].target() && pair[0].label != pair[1].label
        };
        if let Some(pair) = self.labels.windows(2).find(is_conflict) {
            return Err(describe_conflict(&pair[0], &pair[1], join, names_files));
        }

        let rows_with_label = self.labels.len();
        let mut labels: Vec<_> = self.labels.into_iter().map(|read| read.label).collect();
        labels.dedup();
        notes.extend(self.null_word.map(|word| {
            format!("{} is read as no label; in JSON and Parquet it is text", quote_cell(&word))
        }));
        notes.extend(describe_ignored(&self.ignored_columns, join));
        Ok(LabelTable {
            join,
            repeated_rows: (rows_with_label - labels.len()) as u64,
            labels,
            rows_without_label: self.rows_without_label,
            notes,
        })
    }
}

fn describe_ignored(columns: &BTreeSet<String>, join: JoinKind) -> Option<String> {
    // The list is truncated, so time columns come first: ignoring one does the most harm.
    let mut names = Vec::from_iter(columns);
    names.sort_by_key(|name| {
        !["time", "date", "_at"].iter().any(|it| name.to_lowercase().contains(*it))
    });
    let names = first_five(names, |name| format!("`{}`", shorten(name)));
    let remedy = match join {
        JoinKind::Key => "; if one has the labels' times, name it with `--time-column`",
        JoinKind::Request | JoinKind::KeyAndTime => "",
    };
    (!columns.is_empty()).then(|| format!("ignored columns: {names}{remedy}"))
}

fn describe_conflict(
    first: &ReadLabel<'_>,
    second: &ReadLabel<'_>,
    join: JoinKind,
    names_files: bool,
) -> String {
    let describe = |read: &ReadLabel<'_>| {
        let file = if names_files { format!(" of {}", read.file) } else { String::new() };
        format!("{} in {}{file}", quote_cell(&read.label.label_json), read.position)
    };
    let remedy = match join {
        JoinKind::Request if first.label.row.is_none() => {
            ", or name the column with their positions in the batch with `--row-column`"
        }
        JoinKind::Key => ", or name the column with their times with `--time-column`",
        JoinKind::Request | JoinKind::KeyAndTime => "",
    };
    let (id, first, second) = (quote_cell(&first.label.id), describe(first), describe(second));
    format!("{id} has two labels, {first} and {second}; keep one{remedy}")
}

/// Turns the rows of one file into labels.
struct LabelSink<'a, 'b> {
    chooser: &'a ColumnChooser,
    file: &'a str,
    collected: &'b mut CollectedLabels<'a>,
    names: Vec<String>,
    /// `None` until a row needs them, and again when JSON adds a column.
    columns: Option<LabelColumns>,
    /// The current row's cells, in the columns that may be chosen.
    cells: Vec<(usize, CellKind, String)>,
    position: Position,
    /// Why the read was stopped.
    problem: Option<String>,
}

impl<'a, 'b> LabelSink<'a, 'b> {
    fn new(
        chooser: &'a ColumnChooser,
        file: &'a str,
        collected: &'b mut CollectedLabels<'a>,
    ) -> Self {
        Self {
            chooser,
            file,
            collected,
            names: Vec::new(),
            columns: None,
            cells: Vec::new(),
            position: Position::Row(0),
            problem: None,
        }
    }

    fn finish(self, contents: Result<Contents, String>) -> Result<Contents, String> {
        if let Some(problem) = self.problem {
            return Err(problem);
        }
        if matches!(&contents, Ok(Contents::Table(report)) if report.rows > 0) {
            let LabelColumns { id, label, row, time, .. } = self.chooser.choose(&self.names)?;
            for (column, name) in self.names.into_iter().enumerate() {
                if ![Some(id), Some(label), row, time].contains(&Some(column)) && !name.is_empty() {
                    self.collected.ignored_columns.insert(name);
                }
            }
        } else if matches!(&contents, Ok(Contents::Table(_))) {
            self.collected.header_join = Some(self.chooser.choose(&self.names).map(JoinKind::of));
        }
        contents
    }

    fn cell_in(&self, column: usize) -> Cell<'_> {
        let cell = self.cells.iter().find(|(number, ..)| *number == column);
        cell.map_or(Cell::NULL, |(_, kind, text)| Cell::new(*kind, text))
    }

    /// Parses the current row's cell in `column`, if there is such a column.
    fn parse<T>(
        &self,
        column: Option<usize>,
        parse: fn(Cell<'_>) -> Result<Option<T>, &'static str>,
    ) -> Result<Option<T>, String> {
        let Some(column) = column else { return Ok(None) };
        let (cell, name) = (self.cell_in(column), &self.names[column]);
        parse(cell).map_err(|problem| {
            format!("{}: {} in `{name}` {problem}", self.position, quote_cell(cell.text))
        })
    }

    fn collect_row(&mut self) -> Result<(), String> {
        let label_column = match self.columns {
            Some(columns) => Some(columns.label),
            None => self.chooser.find_label(&self.names)?,
        };
        let label_json = self.parse(label_column, values::label_json)?;
        if label_json.is_none() {
            let word = label_column.map_or("", |column| self.cell_in(column).text.trim());
            if self.collected.null_word.is_none() && matches!(word, "None" | "N/A" | "n/a") {
                self.collected.null_word = Some(word.to_owned());
            }
            if !self.chooser.flags.replace {
                self.collected.rows_without_label += 1;
                return Ok(());
            }
        }

        let columns = self.columns.map_or_else(|| self.chooser.choose(&self.names), Ok)?;
        self.columns = Some(columns);
        let has = if label_json.is_some() { "has a label, but no" } else { "has no" };
        let lacks = |column: usize| format!("{} {has} `{}`", self.position, self.names[column]);

        let id = self.cell_in(columns.id).text.trim().to_owned();
        if id.is_empty() {
            return Err(lacks(columns.id));
        }
        let row = self.parse(columns.row, values::batch_row)?;
        // A withdrawal only names its key.
        let time_column = columns.time.filter(|_| label_json.is_some());
        let times = self.parse(time_column, values::times)?;
        match (times, time_column) {
            (Some(readings), _) => self.collected.date_order.add(readings),
            (None, Some(column)) => return Err(lacks(column)),
            (None, None) => {}
        }

        let [time_ms, day_first_ms] = times.unwrap_or_default();
        let label_json = label_json.unwrap_or_else(|| "null".to_owned());
        let label = v1::RowLabel { id, label_json, row, time_ms };
        let read = ReadLabel { label, day_first_ms, file: self.file, position: self.position };
        self.collected.add(JoinKind::of(columns), read)
    }
}

impl RowSink for LabelSink<'_, '_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        self.names.push(column.name.to_owned());
        self.columns = None;
        Ok(self.chooser.may_be_chosen(column.name))
    }

    fn start_row(&mut self, position: Position) -> Result<(), Stop> {
        self.position = position;
        self.cells.clear();
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        self.cells.push((column, cell.kind, cell.text.to_owned()));
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        self.collect_row().map_err(|problem| {
            self.problem = Some(problem);
            Stop
        })
    }

    fn expects(&self, name: &str, _cell: Cell<'_>) -> bool {
        self.chooser.may_be_label(name)
    }

    fn role(&self, name: &str) -> ColumnRole {
        if self.chooser.may_be_id(name) {
            ColumnRole::Key
        } else if self.chooser.may_be_label(name) {
            ColumnRole::Label
        } else {
            ColumnRole::Other
        }
    }
}

#[cfg(test)]
mod tests;
