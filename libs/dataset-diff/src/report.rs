//! The difference between two dataset versions, in words, cells and JSON.

use runyard_checks::{ColumnComparison, ColumnRole, TableComparison};
use runyard_pipeline::DriftCheck;
use runyard_types::ByteSize;
use serde_json::{Value, json};

use crate::changes::{ChangeKind, ColumnChange, FileChange, ListedFile, column_changes};

/// How two dataset versions differ.
#[derive(Debug)]
pub struct DatasetDiff<'l> {
    /// The versions' names, such as `a@1`.
    pub(crate) names: [String; 2],
    pub changes: Vec<FileChange<'l>>,
    /// How the columns of all tables together differ. `None` if no table changed, or a side has no rows.
    pub(crate) comparison: Option<TableComparison>,
    /// What the comparison leaves out.
    pub(crate) comparison_notes: Vec<String>,
    /// The limit on the size of the tables that are read.
    pub(crate) bytes_max: u64,
    pub(crate) tables_over_limit: u64,
}

impl DatasetDiff<'_> {
    fn count(&self, kind: ChangeKind) -> usize {
        self.changes.iter().filter(|change| change.kind == kind).count()
    }

    /// Returns a line such as `a@1 → a@2: 1 added, 2 modified`.
    pub fn summary(&self) -> String {
        if self.changes.is_empty() {
            return format!("No file differs between {} and {}.", self.names[0], self.names[1]);
        }
        let kinds = ChangeKind::ALL.into_iter().filter(|kind| self.count(*kind) > 0);
        let counts: Vec<_> =
            kinds.map(|kind| format!("{} {}", self.count(kind), kind.name())).collect();
        let unknown = match self.count(ChangeKind::Unknown) {
            0 => "",
            _ => " (equal sizes, but the versions record different kinds of checksum)",
        };
        format!("{} → {}: {}{unknown}", self.names[0], self.names[1], counts.join(", "))
    }

    /// Returns the lines that say what the ranking of the columns found, and what it left out.
    pub fn column_summary(&self) -> Vec<String> {
        let findings = self.comparison.iter().map(|comparison| {
            let [old_rows, new_rows] = comparison.rows;
            let columns = count(comparison.compared_columns as u64, "column");
            let (drifted, tolerance) = (comparison.drifted_columns, comparison.tolerance * 100.0);
            let min_ratio = DriftCheck::default().row_ratio.min.map_or(0.0, |limit| limit.0);
            let is_short = (new_rows as f64) < old_rows as f64 * min_ratio;
            let loss = if is_short { ", a loss that fails a drift check" } else { "" };
            format!("{old_rows} → {new_rows} rows{loss}; {drifted} of {columns} drifted by more than {tolerance:.0}%")
        });
        findings.chain(self.comparison_notes.iter().cloned()).collect()
    }

    /// Says how many changed tables were over the limit, if any were.
    pub fn limit_note(&self) -> Option<String> {
        let (tables, limit) = (count(self.tables_over_limit, "table"), ByteSize(self.bytes_max));
        (self.tables_over_limit > 0).then(|| {
            format!("did not read {tables} beyond {limit}; raise --max-download, or use --include")
        })
    }

    /// Returns the columns that changed by more than chance explains, the largest change first.
    pub fn ranked_columns(&self) -> impl Iterator<Item = &ColumnComparison> {
        let columns = self.comparison.iter().flat_map(|comparison| &comparison.columns);
        columns.filter(|column| !column.changes.is_empty())
    }

    /// Returns the JSON of `runyard datasets diff`.
    pub fn to_json(&self) -> Value {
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

        let mut document = json!({ "old": self.names[0], "new": self.names[1] });
        for kind in ChangeKind::ALL {
            document[kind.name()] = json!(self.count(kind));
        }
        document["items"] = items.collect();
        document["comparison"] = json!(self.comparison);
        document["comparison_notes"] = json!(self.comparison_notes);
        document
    }
}

impl FileChange<'_> {
    /// Returns the kind of change, the path, the sizes, the rows, the changed columns and the note.
    pub fn cells(&self) -> [String; 6] {
        let columns =
            changed_columns(self).into_iter().map(|ColumnChange { name, types }| match types {
                [Some(old), Some(new)] => format!("{name} ({old} → {new})"),
                [None, Some(new)] => format!("+{name} ({new})"),
                [_, None] => format!("-{name}"),
            });
        [
            self.kind.name().to_owned(),
            self.path.to_owned(),
            old_to_new(self, sizes(self), |size| ByteSize(size).to_string()),
            old_to_new(self, row_counts(self), |rows| rows.to_string()),
            columns.collect::<Vec<_>>().join(", "),
            note(self),
        ]
    }
}

/// Returns a column's name, the share that changed, whether that is drift, and how it changed.
pub fn column_cells(column: &ColumnComparison) -> [String; 4] {
    let share = match column.role {
        ColumnRole::Added | ColumnRole::Removed => String::new(),
        _ => format!("≥ {:.1}%", column.score * 100.0),
    };
    let drift = if column.is_drifted { "yes" } else { "no" };
    [column.name.clone(), share, drift.to_owned(), column.changes.join("; ")]
}

pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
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
