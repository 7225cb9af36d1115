//! Gives the fields of object cells their own columns, named `parent.child`.

use std::collections::BTreeMap;

use runyard_tables::{CellBuffer, Json};

use super::sink::results_cell;
use super::source::Source;
use crate::results::cell::{Cell, CellKind};
use crate::results::error::{ResultsError, shorten};
use crate::results::raw::{RawColumn, RawTable, check_column_name};

/// Maximum number of columns made from one column. More suggest keys that are data, such as tokens.
const FIELDS_MAX: usize = 64;
/// Objects below this many levels stay in one cell.
const LEVELS_MAX: usize = 4;

/// Adds the columns. An object column whose fields do not fit gets a warning instead, because the
/// rest of the file is still usable.
pub(super) fn add_fields_of_objects(source: &mut Source<'_>, table: &mut RawTable) {
    let parents = table.columns.iter().filter(|(_, column)| column.entries().any(is_object));
    let parents: Vec<String> = parents.map(|(name, _)| name.clone()).collect();

    for parent in parents {
        let text_bytes_before = source.used.text_bytes;
        let fields = fields(source, &parent, &table.columns[&parent]).and_then(|fields| {
            source.check_table_size(table.rows, table.columns.len() + fields.columns.len())?;
            match fields.columns.keys().find(|name| table.columns.contains_key(*name)) {
                Some(name) => Err(source.error(format!("`{}` is already a column", shorten(name)))),
                None => Ok(fields),
            }
        });

        match fields {
            Ok(mut fields) => table.columns.append(&mut fields.columns),
            Err(error) => {
                source.used.text_bytes = text_bytes_before;
                let parent = shorten(&parent);
                table
                    .warnings
                    .push(format!("the fields of `{parent}` are not read as columns ({error})"));
            }
        }
    }
}

fn is_object(cell: Cell<'_>) -> bool {
    cell.kind == CellKind::Nested && cell.text.starts_with('{')
}

fn fields(
    source: &mut Source<'_>,
    parent: &str,
    column: &RawColumn,
) -> Result<RawTable, ResultsError> {
    let mut fields = FieldCollector { path: parent.to_owned(), ..FieldCollector::default() };
    for cell in column.iter() {
        if is_object(cell)
            && let Some(object) = Json::parse(cell.text)
        {
            fields.add_object(source, object, 1)?;
        }
        fields.row += 1;
        source.check_table_size(fields.row, fields.columns.len())?;
    }
    source.build_table(fields.row, fields.columns)?.finish()
}

#[derive(Debug, Default)]
struct FieldCollector {
    columns: BTreeMap<String, RawColumn>,
    row: usize,
    /// The name of the current field.
    path: String,
    buffer: CellBuffer,
}

impl FieldCollector {
    fn add_object(
        &mut self,
        source: &mut Source<'_>,
        object: Json<'_>,
        level: usize,
    ) -> Result<(), ResultsError> {
        let parent_len = self.path.len();
        for (key, value) in object.entries() {
            self.path.extend([".", &key]);
            if value.is_object() && level < LEVELS_MAX {
                self.add_object(source, value, level + 1)?;
            } else {
                self.add_value(source, value)?;
            }
            self.path.truncate(parent_len);
            if self.columns.len() > FIELDS_MAX {
                return Err(source.error(format!("more than {FIELDS_MAX} different fields")));
            }
        }
        Ok(())
    }

    /// Sets the current field's cell. Fails if it already has a different one.
    fn add_value(&mut self, source: &mut Source<'_>, value: Json<'_>) -> Result<(), ResultsError> {
        let column = match self.columns.get_mut(&self.path) {
            Some(column) => column,
            None => {
                check_column_name(source.file, &self.path)?;
                self.columns.entry(self.path.clone()).or_default()
            }
        };

        let cell = results_cell(value.cell(&mut self.buffer));
        if column.len() <= self.row {
            column.pad_to(self.row, CellKind::Null);
            return source.push_cell(column, cell);
        }
        if column.get(self.row) == cell {
            return Ok(());
        }
        Err(source.error(format!(
            "row {} has the key `{}` twice, with different values; write each key once",
            self.row + 1,
            shorten(&self.path)
        )))
    }
}
