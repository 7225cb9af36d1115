//! Receives a file's cells from the reader, and passes them to the profiles of their columns.

use runyard_tables::{Cell, Column, Note, Position, RowSink, Stop, is_total_label};

use super::column::ColumnProfile;
use super::request::ProfileRequest;
use crate::drift::TableDistribution;

pub(super) struct ProfileSink<'r, 'a> {
    request: &'r ProfileRequest<'a>,
    pub(super) columns: Vec<ColumnProfile<'a>>,
    /// For each column, whether its values are examined.
    is_examined: Vec<bool>,
    distributions: usize,
    pub(super) has_omitted_distributions: bool,
    position: Position,
    /// The first row that is labelled as a total.
    first_total: Option<Position>,
}

impl<'r, 'a> ProfileSink<'r, 'a> {
    pub(super) fn new(request: &'r ProfileRequest<'a>) -> Self {
        Self {
            request,
            columns: Vec::new(),
            is_examined: Vec::new(),
            distributions: 0,
            has_omitted_distributions: false,
            position: Position::Row(0),
            first_total: None,
        }
    }

    /// Returns a note if the last row, and no other, is labelled as a total. The row still counts,
    /// because the stage's loader reads it too.
    pub(super) fn total_row_note(&self) -> Option<Note> {
        let Position::Line(line) = self.position else { return None };
        let text = "the last row looks like a total, but counts as data; remove it from the export";
        (self.first_total == Some(self.position))
            .then(|| Note { line: Some(line), text: text.to_owned() })
    }
}

impl RowSink for ProfileSink<'_, '_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let mut has_distribution = !column.is_index && self.request.wants_distribution(column.name);
        if has_distribution && self.distributions == TableDistribution::COLUMNS_MAX {
            self.has_omitted_distributions = true;
            has_distribution = false;
        }
        self.distributions += usize::from(has_distribution);

        let is_examined = has_distribution || self.request.wants_types(column.name);
        let may_label_total = self.columns.is_empty() && column.declared_type.is_none();
        let value_lists = self.request.value_lists(column.name);
        self.columns.push(ColumnProfile::new(column, value_lists, has_distribution));
        self.is_examined.push(is_examined);
        Ok(is_examined || may_label_total)
    }

    fn start_row(&mut self, position: Position) -> Result<(), Stop> {
        self.position = position;
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        if column == 0 && is_total_label(cell) {
            self.first_total.get_or_insert(self.position);
        }
        if self.is_examined.get(column) == Some(&true) {
            self.columns[column].add_cell(cell, self.position);
        }
        Ok(())
    }

    fn expects(&self, name: &str, _cell: Cell<'_>) -> bool {
        self.request.names(name)
    }
}
