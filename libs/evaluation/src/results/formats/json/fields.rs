//! Gives the fields of object cells their own columns, named `parent.child`.

use super::rows::Rows;
use super::value::Json;
use crate::results::cell::{Cell, CellKind};
use crate::results::error::{ResultsError, shorten};
use crate::results::formats::source::Source;
use crate::results::raw::{RawColumn, RawTable};

/// Maximum number of columns made from one column. More suggest keys that are data, such as tokens.
const FIELDS_MAX: usize = 64;
/// Objects below this many levels stay in one cell.
const LEVELS_MAX: usize = 4;

/// Adds the columns. An object column whose fields do not fit gets a warning instead, because the
/// rest of the file is still usable.
pub(in crate::results::formats) fn add_fields_of_objects(
    source: &mut Source<'_>,
    table: &mut RawTable,
) {
    let parents = table.columns.iter().filter(|(_, column)| column.iter().any(is_object));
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
    let mut rows = Rows::default();
    let mut path = parent.to_owned();
    for cell in column.iter() {
        if is_object(cell)
            && let Ok(object) = Json::parse(cell.text, 0)
        {
            set_fields(source, &mut rows, &mut path, object, 1)?;
        }
        rows.end_row(source)?;
    }
    rows.into_table(source)?.finish()
}

fn set_fields(
    source: &mut Source<'_>,
    rows: &mut Rows,
    path: &mut String,
    object: Json<'_>,
    level: usize,
) -> Result<(), ResultsError> {
    let parent_len = path.len();
    for (key, value) in object.entries() {
        path.extend([".", &key]);
        if value.is_object() && level < LEVELS_MAX {
            set_fields(source, rows, path, value, level + 1)?;
        } else {
            rows.set_cell(source, path, value)?;
        }
        path.truncate(parent_len);
        if rows.width() > FIELDS_MAX {
            return Err(source.error(format!("more than {FIELDS_MAX} different fields")));
        }
    }
    Ok(())
}
