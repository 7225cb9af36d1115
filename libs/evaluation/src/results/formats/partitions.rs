//! Gives partitioned Parquet or Arrow results the columns that their directories name.

use runyard_tables::{Partition, TableFormat, partitions};

use crate::results::cell::{Cell, CellKind};
use crate::results::options::ResultsOptions;
use crate::results::raw::RawTable;

/// Adds each partition that the file has no column for. A target or a prediction becomes an
/// ordinary column. Any other partition is like a matrix axis: it makes slices, and does not keep
/// files from being joined by ID.
pub(in crate::results) fn add_partitions(table: &mut RawTable, options: &ResultsOptions) {
    // Other tools than a table's writer name directories like this too, but they write text.
    if !matches!(TableFormat::of_path(&table.file), Some(TableFormat::Parquet | TableFormat::Arrow))
    {
        return;
    }

    for Partition { name, value } in partitions(&table.file) {
        let is_name = |other: &str| other.eq_ignore_ascii_case(&name);
        let axes = table.matrix_axes.iter().map(|(axis, _)| axis);
        if table.columns.keys().chain(axes).any(|existing| is_name(existing)) {
            continue;
        }

        let value = value.unwrap_or_default();
        let mapped = options.columns.values().chain(&options.id).map(String::as_str);
        if mapped.chain(["y_true", "y_pred", "label"]).any(is_name) {
            let cells = std::iter::repeat_n(Cell::new(CellKind::Untyped, &value), table.rows);
            table.columns.insert(name, cells.collect());
        } else {
            table.matrix_axes.push((name, value));
        }
    }
}
