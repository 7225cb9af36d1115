//! Prints the difference between two dataset versions.

use runyard_checks::{ColumnComparison, ColumnRole, TableComparison};
use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, escape_controls, percent,
};
use runyard_pipeline::DriftCheck;
use serde_json::{Value, json};

use super::changes::{ChangeKind, ColumnChange, FileChange, ListedFile, column_changes};

pub(super) struct DiffView<'l> {
    /// The older version's name, such as `a@1`.
    pub(super) old: String,
    pub(super) new: String,
    pub(super) changes: Vec<FileChange<'l>>,
    /// How the columns of all tables together differ. `None` if no table changed, or a side has no rows.
    pub(super) comparison: Option<TableComparison>,
    /// What the comparison leaves out.
    pub(super) comparison_notes: Vec<String>,
}

impl DiffView<'_> {
    fn count(&self, kind: ChangeKind) -> usize {
        self.changes.iter().filter(|change| change.kind == kind).count()
    }

    /// Returns a line such as `a@1 → a@2: 1 added, 2 modified`.
    pub(super) fn summary(&self) -> String {
        let kinds = ChangeKind::ALL.into_iter().filter(|kind| self.count(*kind) > 0);
        let counts: Vec<_> =
            kinds.map(|kind| format!("{} {}", self.count(kind), kind.name())).collect();
        let unknown = match self.count(ChangeKind::Unknown) {
            0 => "",
            _ => " (equal sizes, but the versions record different kinds of checksum)",
        };
        format!("{} → {}: {}{unknown}", self.old, self.new, counts.join(", "))
    }

    /// Returns the lines that say what the ranking of the columns found, and what it left out.
    pub(super) fn column_summary(&self) -> Vec<String> {
        let findings = self.comparison.iter().map(|comparison| {
            let [old_rows, new_rows] = comparison.rows;
            let columns = count(comparison.compared_columns as u64, "column");
            let (drifted, tolerance) = (comparison.drifted_columns, percent(comparison.tolerance));
            let min_ratio = DriftCheck::default().row_ratio.min.map_or(0.0, |limit| limit.0);
            let is_short = (new_rows as f64) < old_rows as f64 * min_ratio;
            let loss = if is_short { ", a loss that fails a drift check" } else { "" };
            format!("{old_rows} → {new_rows} rows{loss}; {drifted} of {columns} drifted by more than {tolerance}")
        });
        findings.chain(self.comparison_notes.iter().map(|note| escape_controls(note))).collect()
    }

    /// Returns the table of the columns that changed by more than chance explains.
    fn ranking(&self) -> Table {
        let columns = self.comparison.iter().flat_map(|comparison| &comparison.columns);
        column_ranking(columns.filter(|column| !column.changes.is_empty()))
    }
}

/// Returns a table of how `columns` changed.
pub(crate) fn column_ranking<'a>(columns: impl Iterator<Item = &'a ColumnComparison>) -> Table {
    let mut table = Table::new(["COLUMN", "CHANGED", "DRIFT", "HOW"].map(Column::new), "");
    for column in columns {
        table.row([
            Cell::new(&column.name),
            Cell::new(changed_share(column)),
            Cell::new(if column.is_drifted { "yes" } else { "no" }),
            Cell::new(column.changes.join("; ")),
        ]);
    }
    table
}

fn changed_share(column: &ColumnComparison) -> String {
    match column.role {
        ColumnRole::Added | ColumnRole::Removed => String::new(),
        _ => format!("≥ {:.1}%", column.score * 100.0),
    }
}

/// Returns everything that was not read of a file, and why.
fn note(change: &FileChange<'_>) -> String {
    let notes = std::iter::once(&change.skip_reason).chain(&change.remarks).map(String::as_str);
    notes.filter(|note| !note.is_empty()).collect::<Vec<_>>().join("; ")
}

fn sizes(change: &FileChange<'_>) -> [Option<u64>; 2] {
    change.files.map(|file| file.map(ListedFile::size))
}

fn row_counts(change: &FileChange<'_>) -> [Option<u64>; 2] {
    change.table_summaries.each_ref().map(|table| Some(table.as_ref()?.rows))
}

fn changed_columns<'c>(change: &'c FileChange<'_>) -> Vec<ColumnChange<'c>> {
    match &change.table_summaries {
        [Some(old), Some(new)] => column_changes(old, new),
        _ => Vec::new(),
    }
}

/// Formats `[old, new]` values for each version that has the file, with `?` where one is unknown.
fn old_to_new(
    change: &FileChange<'_>,
    values: [Option<u64>; 2],
    format: fn(u64) -> String,
) -> String {
    if values == [None, None] {
        return String::new();
    }
    let sides = change.files.iter().zip(values).filter(|(file, _)| file.is_some());
    let sides = sides.map(|(_, value)| value.map_or_else(|| "?".to_owned(), format));
    sides.collect::<Vec<_>>().join(" → ")
}

impl Printable for DiffView<'_> {
    fn json(&self) -> Result<Value> {
        let items = self.changes.iter().map(|change| {
            let ([old_bytes, new_bytes], [old_rows, new_rows]) = (sizes(change), row_counts(change));
            let column_json = |column: ColumnChange<'_>| json!({ "name": column.name, "old_type": column.types[0], "new_type": column.types[1] });
            json!({
                "path": change.path,
                "change": change.kind.name(),
                "old_bytes": old_bytes,
                "new_bytes": new_bytes,
                "old_rows": old_rows,
                "new_rows": new_rows,
                "columns": changed_columns(change).into_iter().map(column_json).collect::<Vec<_>>(),
                "note": change.skip_reason,
                "remarks": change.remarks,
            })
        });

        let mut document = json!({ "old": self.old, "new": self.new });
        for kind in ChangeKind::ALL {
            document[kind.name()] = json!(self.count(kind));
        }
        document["items"] = items.collect();
        document["comparison"] = json!(self.comparison);
        document["comparison_notes"] = json!(self.comparison_notes);
        Ok(document)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let ranking = self.ranking();
        (!ranking.is_empty()).then(|| {
            format!("{}\n{}", self.table(options).render(options), ranking.render(options))
        })
    }

    fn names(&self) -> Vec<String> {
        self.changes.iter().map(|change| change.path.to_owned()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let titles = [
            Column::new("CHANGE"),
            Column::new("PATH"),
            Column::new("SIZE"),
            Column::new("ROWS"),
            Column::new("COLUMNS"),
            Column::wide_only_if("NOTE", self.changes.iter().all(|change| note(change).is_empty())),
        ];

        let mut table =
            Table::new(titles, format!("No file differs between {} and {}.", self.old, self.new));
        for change in &self.changes {
            let columns = changed_columns(change).into_iter().map(
                |ColumnChange { name, types }| match types {
                    [Some(old), Some(new)] => format!("{name} ({old} → {new})"),
                    [None, Some(new)] => format!("+{name} ({new})"),
                    [_, None] => format!("-{name}"),
                },
            );
            table.row([
                Cell::new(change.kind.name()),
                Cell::new(change.path),
                Cell::new(old_to_new(change, sizes(change), bytes)),
                Cell::new(old_to_new(change, row_counts(change), |rows| rows.to_string())),
                Cell::new(columns.collect::<Vec<_>>().join(", ")),
                Cell::new(note(change)),
            ]);
        }
        table
    }
}
