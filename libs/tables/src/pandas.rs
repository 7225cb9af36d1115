//! The index that pandas stores in Parquet and Arrow files.

use crate::cell::Cell;
use crate::error::TableError;
use crate::input::Purpose;
use crate::output::Output;
use crate::scalar::write_integer;
use crate::sink::{Column, DeclaredType, Stop};

/// The key of pandas' entry in a file's metadata.
pub(crate) const METADATA_KEY: &str = "pandas";

/// Describes a stored column.
pub(crate) fn typed_column(name: &str, declared_type: DeclaredType) -> Column<'_> {
    let is_index = name == "__index_level_0__";
    Column { declared_type: Some(declared_type), is_index, ..Column::untyped(name) }
}

/// A `RangeIndex`, which is stored only as metadata.
pub(crate) struct RangeIndex {
    column: usize,
    start: i64,
    step: i64,
}

impl RangeIndex {
    /// Adds the column for the index that `metadata` describes, if any. Returns it if it is wanted.
    pub(crate) fn add(
        metadata: &str,
        count_rows: impl FnOnce() -> Result<u64, TableError>,
        purpose: Purpose,
        output: &mut Output<'_>,
    ) -> Result<Option<Self>, TableError> {
        let metadata: serde_json::Value = serde_json::from_str(metadata).unwrap_or_default();
        let index = &metadata["index_columns"][0];
        let [Some(start), Some(stop), Some(step)] =
            ["start", "stop", "step"].map(|key| index[key].as_i64())
        else {
            return Ok(None);
        };

        let column = match index["name"].as_str() {
            _ if index["kind"] != "range" => return Ok(None),
            Some(name) if output.find(name).is_none() => Column::untyped(name),
            None if purpose == Purpose::Results => Column::UNNAMED_INDEX,
            _ => return Ok(None),
        };

        // A tool that filters the rows may keep the metadata, which then no longer describes them.
        let span = i128::from(stop) - i128::from(start) + i128::from(step - step.signum());
        if span.checked_div(step.into()) != Some(count_rows()?.into()) {
            return Ok(None);
        }

        let column =
            output.add_column(Column { declared_type: Some(DeclaredType::Int), ..column })?;
        Ok(output.wants(column).then_some(Self { column, start, step }))
    }

    /// Delivers the cell of the current row.
    pub(crate) fn write(&self, buffer: &mut String, output: &mut Output<'_>) -> Result<(), Stop> {
        let value = i128::from(self.start) + i128::from(output.rows - 1) * i128::from(self.step);
        buffer.clear();
        let kind = write_integer(buffer, value);
        output.cell(self.column, Cell::new(kind, buffer))
    }
}
