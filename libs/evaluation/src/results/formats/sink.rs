//! Collects the cells of a results file into columns, within the limits on results.

use runyard_tables as tables;
use runyard_tables::{
    ColumnRole, Json, Position, RowSink, Stop, TableError, TableFormat, TableReport,
};

use super::source::Source;
use super::{inspect, metrics};
use crate::results::cell::{Cell, CellKind};
use crate::results::error::ResultsError;
use crate::results::flat::FlatMetrics;
use crate::results::promptfoo;
use crate::results::raw::{INDEX_COLUMN, RawColumn, RawTable, check_column_name};

pub(super) struct TableSink<'s, 'a> {
    source: &'s mut Source<'a>,
    rows: usize,
    columns: Vec<CollectedColumn>,
    /// The contents of a JSON file that is no table.
    pub(super) flat_metrics: Option<FlatMetrics>,
    /// The rows of a JSON file that is a log of Inspect.
    pub(super) inspect_log: Option<RawTable>,
    /// The JSON list of rows, if the flat metrics are a report of promptfoo.
    pub(super) report_rows: Option<String>,
    /// Why this sink stopped the read.
    error: Option<ResultsError>,
}

struct CollectedColumn {
    name: String,
    is_unnamed: bool,
    cells: RawColumn,
}

impl<'s, 'a> TableSink<'s, 'a> {
    pub(super) fn new(source: &'s mut Source<'a>) -> Self {
        Self {
            source,
            rows: 0,
            columns: Vec::new(),
            flat_metrics: None,
            inspect_log: None,
            report_rows: None,
            error: None,
        }
    }

    /// Returns the reason why the read failed.
    pub(super) fn explain(&mut self, error: TableError) -> ResultsError {
        self.error.take().unwrap_or_else(|| self.source.decoding_error(error))
    }

    pub(super) fn into_table(self, report: TableReport) -> Result<RawTable, ResultsError> {
        let file = self.source.file;
        self.source.used.decompressed_bytes += report.decompressed_bytes;
        let separator = |line: Option<u64>| if line.is_some() { "," } else { ":" };
        let mut warnings: Vec<String> = report
            .notes
            .iter()
            .map(|note| format!("{file}{} {note}", separator(note.line)))
            .collect();

        let has_header = matches!(report.format, TableFormat::Csv | TableFormat::Tsv);
        let mut named_columns = Vec::new();
        for (number, column) in (1..).zip(self.columns) {
            if !(has_header && column.is_unnamed) {
                named_columns.push((column.name, column.cells));
            } else if !column.cells.entries().all(|cell| cell.is_blank()) {
                warnings.push(format!("{file}: column {number} has no name and is left out"));
            }
        }
        Ok(RawTable { warnings, ..self.source.build_table(self.rows, named_columns)? })
    }

    #[inline]
    fn stop_on_error<T>(&mut self, result: Result<T, ResultsError>) -> Result<T, Stop> {
        result.map_err(|error| {
            self.error = Some(error);
            Stop
        })
    }
}

impl RowSink for TableSink<'_, '_> {
    fn add_column(&mut self, column: tables::Column<'_>) -> Result<bool, Stop> {
        self.stop_on_error(check_column_name(self.source.file, column.name))?;
        self.stop_on_error(self.source.check_table_size(self.rows, self.columns.len() + 1))?;

        let mut cells = RawColumn::default();
        cells.has_doubles = column.has_doubles;
        self.columns.push(CollectedColumn {
            name: if column.is_index { INDEX_COLUMN } else { column.name }.to_owned(),
            is_unnamed: column.is_unnamed() && !column.is_index,
            cells,
        });
        Ok(true)
    }

    fn start_row(&mut self, _: Position) -> Result<(), Stop> {
        self.rows += 1;
        self.stop_on_error(self.source.check_table_size(self.rows, self.columns.len()))
    }

    fn cell(&mut self, column: usize, cell: tables::Cell<'_>) -> Result<(), Stop> {
        let cells = &mut self.columns[column].cells;
        if cells.len() + 1 < self.rows {
            cells.pad_to(self.rows - 1, CellKind::Null);
        }
        let pushed = self.source.push_cell(cells, results_cell(cell));
        self.stop_on_error(pushed)
    }

    fn expects(&self, name: &str, cell: tables::Cell<'_>) -> bool {
        const WELL_KNOWN: [&str; 3] = ["y_true", "y_pred", "y_score"];

        if name.eq_ignore_ascii_case("correct") {
            return cell.kind != tables::CellKind::Text
                && matches!(cell.text, "0" | "1" | "0.0" | "1.0" | "true" | "false" | "");
        }
        // A column has a role if the results options map it to one of these names.
        self.source.is_id_column(name)
            || self.source.has_name_or_role(name, &WELL_KNOWN, &WELL_KNOWN)
    }

    fn role(&self, name: &str) -> ColumnRole {
        // These roles' keys in `columns:` are also their conventional column names.
        const KEYS: [&str; 2] = ["cluster_id", "target_hash"];
        const LABEL_NAMES: [&str; 5] = ["y_true", "target", "label", "y_pred", "prediction"];

        if self.source.is_id_column(name) {
            ColumnRole::Id
        } else if self.source.has_name_or_role(name, &KEYS, &KEYS) {
            ColumnRole::Key
        } else if self.source.has_name_or_role(name, &LABEL_NAMES, &["y_true", "y_pred"]) {
            ColumnRole::Label
        } else {
            ColumnRole::Other
        }
    }

    fn announce_size(&mut self, rows: u64, values: u64) -> Result<(), Stop> {
        let [rows, values] = [rows, values].map(|count| count.try_into().unwrap_or(usize::MAX));
        self.stop_on_error(self.source.check_table_size(rows, self.columns.len()))?;
        self.stop_on_error(self.source.check_cell_limit(values))
    }

    fn json_without_table(&mut self, object: Json<'_>) -> Result<(), Stop> {
        if self.source.converts_tools && inspect::is_json_log(object) {
            let table = inspect::read_json(self.source, object);
            self.inspect_log = Some(self.stop_on_error(table)?);
            return Ok(());
        }
        if self.source.converts_tools {
            self.report_rows = promptfoo::rows_of_report(object).map(|rows| rows.text().to_owned());
        }
        self.flat_metrics = Some(self.stop_on_error(metrics::read(self.source, object))?);
        Ok(())
    }
}

/// Converts a cell. In results, quotes do not make a CSV cell text, so `"NA"` is missing too.
pub(super) fn results_cell(cell: tables::Cell<'_>) -> Cell<'_> {
    let kind = match cell.kind {
        tables::CellKind::Null => CellKind::Null,
        tables::CellKind::Bool => CellKind::Bool,
        tables::CellKind::Number => CellKind::Number,
        tables::CellKind::Text => CellKind::Text,
        tables::CellKind::Unquoted | tables::CellKind::Quoted => CellKind::Untyped,
        tables::CellKind::Nested => CellKind::Nested,
    };
    Cell::new(kind, cell.text)
}
