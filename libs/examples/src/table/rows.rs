//! Collects the cells of a table's file into rows.

use runyard_checks::DataFile;
use runyard_tables::{
    Cell, CellKind, Column, ColumnRole, Contents, DeclaredType, LeftOutReason, Position, RowSink,
    Stop,
};

use crate::error::ExamplesError;

/// A cell of a named column.
#[derive(Clone)]
pub(crate) struct RawCell {
    pub(crate) column: String,
    pub(crate) kind: CellKind,
    pub(crate) is_binary: bool,
    pub(crate) is_class_label: bool,
    pub(crate) text: String,
}

impl RawCell {
    /// Returns whether only the text shows the cell's type, as in CSV.
    pub(crate) fn is_untyped(&self) -> bool {
        matches!(self.kind, CellKind::Unquoted | CellKind::Quoted)
    }
}

type RowVisitor<'a> = dyn FnMut(Position, &[RawCell]) -> Result<(), ExamplesError> + 'a;

/// Calls `visit` for each row of `file` but empty ones and repeated headers, and returns the reader's
/// notes, and whether it left the file out. `shown` names the file in messages.
pub(crate) fn read_rows(
    (file, shown): (&DataFile, &str),
    id_column: Option<&str>,
    visit: &mut RowVisitor<'_>,
) -> Result<(Vec<String>, Option<LeftOutReason>), ExamplesError> {
    let (columns, cells, position) = (Vec::new(), Vec::new(), Position::Row(0));
    let mut sink = Collector { shown, id_column, visit, columns, cells, position, error: None };
    let contents = file.read(&mut sink);
    if let Some(error) = sink.error {
        return Err(error);
    }

    match contents {
        Ok(Contents::Table(report)) => {
            Ok((report.notes.iter().map(|note| format!("`{shown}`: {note}")).collect(), None))
        }
        Ok(Contents::LeftOut(LeftOutReason::Auxiliary)) => Ok((Vec::new(), None)),
        Ok(Contents::LeftOut(reason)) => {
            Ok((vec![format!("left out `{shown}`: {reason}")], Some(reason)))
        }
        Err(error) => {
            Err(ExamplesError::new(format!("cannot read `{shown}`: {error}"), "correct the file"))
        }
    }
}

struct Collector<'a, 'v> {
    shown: &'a str,
    id_column: Option<&'a str>,
    visit: &'a mut RowVisitor<'v>,
    /// Each column's name, whether it is binary, and whether it is a `ClassLabel`.
    columns: Vec<(String, bool, bool)>,
    cells: Vec<RawCell>,
    position: Position,
    /// Why the read was stopped.
    error: Option<ExamplesError>,
}

impl Collector<'_, '_> {
    fn stop(&mut self, error: ExamplesError) -> Stop {
        self.error = Some(error);
        Stop
    }
}

impl RowSink for Collector<'_, '_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let name = column.name.trim();
        if !name.is_empty() && self.columns.iter().any(|(known, ..)| known == name) {
            let problem = format!("several columns of `{}` are named `{name}`", self.shown);
            return Err(self.stop(ExamplesError::new(problem, "rename them")));
        }
        let is_binary = column.declared_type == Some(DeclaredType::Binary);
        self.columns.push((name.to_owned(), is_binary, column.is_class_label));
        // A column without a name is a row number, as pandas and R write it.
        Ok(!name.is_empty() && !column.is_index)
    }

    fn start_row(&mut self, position: Position) -> Result<(), Stop> {
        self.position = position;
        self.cells.clear();
        Ok(())
    }

    fn cell(&mut self, column: usize, Cell { kind, text }: Cell<'_>) -> Result<(), Stop> {
        if let Some((column, is_binary, is_class_label)) = self.columns.get(column).cloned() {
            self.cells.push(RawCell {
                column,
                kind,
                is_binary,
                is_class_label,
                text: text.to_owned(),
            });
        }
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        let all = |is_text: fn(&RawCell) -> bool| {
            self.cells.iter().all(|cell| cell.is_untyped() && is_text(cell))
        };
        let is_header =
            |cell: &RawCell| cell.text.trim_start_matches('\u{feff}').trim() == cell.column;
        if all(|cell| cell.text.trim().is_empty()) || all(is_header) {
            return Ok(());
        }
        (self.visit)(self.position, &self.cells).map_err(|error| self.stop(error))
    }

    fn keeps_key_order(&self) -> bool {
        true
    }

    fn role(&self, name: &str) -> ColumnRole {
        if Some(name.trim()) == self.id_column { ColumnRole::Key } else { ColumnRole::Other }
    }
}
