//! Prints the difference between two dataset versions.

use runyard_checks::ColumnComparison;
use runyard_dataset_diff::{DatasetDiff, FileChange, column_cells};
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use serde_json::Value;

pub(super) struct DiffView<'d>(pub(super) &'d DatasetDiff<'d>);

/// Returns a table of how `columns` changed.
pub(crate) fn column_ranking<'a>(columns: impl Iterator<Item = &'a ColumnComparison>) -> Table {
    let mut table = Table::new(["COLUMN", "CHANGED", "DRIFT", "HOW"].map(Column::new), "");
    for column in columns {
        table.row(column_cells(column).map(Cell::new));
    }
    table
}

impl Printable for DiffView<'_> {
    fn json(&self) -> Result<Value> {
        Ok(self.0.to_json())
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let ranking = column_ranking(self.0.ranked_columns());
        (!ranking.is_empty()).then(|| {
            format!("{}\n{}", self.table(options).render(options), ranking.render(options))
        })
    }

    fn names(&self) -> Vec<String> {
        self.0.changes.iter().map(|change| change.path.to_owned()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let rows: Vec<_> = self.0.changes.iter().map(FileChange::cells).collect();
        let titles = [
            Column::new("CHANGE"),
            Column::new("PATH"),
            Column::new("SIZE"),
            Column::new("ROWS"),
            Column::new("COLUMNS"),
            Column::wide_only_if("NOTE", rows.iter().all(|[.., note]| note.is_empty())),
        ];

        let mut table = Table::new(titles, self.0.summary());
        for row in rows {
            table.row(row.map(Cell::new));
        }
        table
    }
}
