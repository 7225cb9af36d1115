//! Passes a decoder's columns and cells to the sink, and adds those of partitions.

use std::collections::BTreeMap;

use crate::cell::{Cell, CellKind};
use crate::error::TableError;
use crate::input::COLUMNS_MAX;
use crate::partitions::Partition;
use crate::report::Note;
use crate::sink::{Column, Position, RowSink, Stop, StoredNumber};

pub(crate) struct Output<'a> {
    pub(crate) sink: &'a mut dyn RowSink,
    /// The number of rows that were started.
    pub(crate) rows: u64,
    pub(crate) notes: Vec<Note>,
    pub(crate) decompressed_bytes: u64,
    columns: Vec<ColumnState>,
    by_name: BTreeMap<String, usize>,
    /// The partitions, until the file's own columns are known.
    pending_partitions: Vec<Partition>,
    partition_values: Vec<(usize, Option<String>)>,
}

struct ColumnState {
    /// `None` for an index without a name.
    name: Option<String>,
    is_wanted: bool,
    /// The last row in which the column had a cell.
    last_row: u64,
}

impl<'a> Output<'a> {
    pub(crate) fn new(sink: &'a mut dyn RowSink, partitions: Vec<Partition>) -> Self {
        Self {
            sink,
            rows: 0,
            notes: Vec::new(),
            decompressed_bytes: 0,
            columns: Vec::new(),
            by_name: BTreeMap::new(),
            pending_partitions: partitions,
            partition_values: Vec::new(),
        }
    }

    /// Announces a column, and returns its number.
    pub(crate) fn add_column(&mut self, column: Column<'_>) -> Result<usize, TableError> {
        let number = self.width();
        if number == COLUMNS_MAX {
            return Err(TableError::in_file(format!(
                "more than the limit of {COLUMNS_MAX} columns; write fewer"
            )));
        }

        let is_wanted = self.sink.add_column(column)?;
        let name = (!column.is_index || !column.name.is_empty()).then(|| column.name.to_owned());
        if let Some(name) = &name {
            self.by_name.entry(name.clone()).or_insert(number);
        }
        self.columns.push(ColumnState { name, is_wanted, last_row: 0 });
        Ok(number)
    }

    pub(crate) fn width(&self) -> usize {
        self.columns.len()
    }

    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn name(&self, column: usize) -> Option<&str> {
        self.columns.get(column)?.name.as_deref()
    }

    pub(crate) fn wants(&self, column: usize) -> bool {
        self.columns[column].is_wanted
    }

    /// Returns whether a wanted column has a cell in the current row.
    pub(crate) fn has_cell(&self, column: usize) -> bool {
        self.columns[column].last_row == self.rows
    }

    /// Starts a row that begins on this line, or in a format without lines.
    pub(crate) fn start_row(&mut self, line: Option<u64>) -> Result<(), Stop> {
        self.rows += 1;
        self.sink.start_row(line.map_or(Position::Row(self.rows), Position::Line))
    }

    /// Delivers a cell, if its column is wanted.
    pub(crate) fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let state = &mut self.columns[column];
        if !state.is_wanted {
            return Ok(());
        }
        state.last_row = self.rows;
        self.sink.cell(column, cell)
    }

    /// Returns whether the sink has taken this value of a wanted column.
    pub(crate) fn offer_number(&mut self, column: usize, number: StoredNumber) -> bool {
        self.columns[column].last_row = self.rows;
        self.sink.take_number(column, number)
    }

    pub(crate) fn end_row(&mut self) -> Result<(), TableError> {
        if !self.pending_partitions.is_empty() {
            self.add_partition_columns()?;
        }
        for (column, value) in &self.partition_values {
            if !self.has_cell(*column) {
                let cell = value.as_ref().map(|text| Cell::new(CellKind::Quoted, text));
                self.sink.cell(*column, cell.unwrap_or(Cell::NULL))?;
            }
        }
        Ok(self.sink.end_row()?)
    }

    /// Announces the partitions that are not also columns of the file.
    pub(crate) fn add_partition_columns(&mut self) -> Result<(), TableError> {
        for Partition { name, value } in std::mem::take(&mut self.pending_partitions) {
            if self.find(&name).is_none() {
                let column = self.add_column(Column::untyped(&name))?;
                self.partition_values.extend(self.wants(column).then_some((column, value)));
            }
        }
        Ok(())
    }

    pub(crate) fn note(&mut self, text: impl Into<String>) {
        self.notes.push(Note { line: None, text: text.into() });
    }
}
