//! Reads the tables that are written as one JSON object: those of pandas, MLflow and `json.dump`.

use std::borrow::Cow;

use super::rows::{RowWriter, not_an_object};
use crate::cell::Cell;
use crate::error::{TableError, first_five, shorten};
use crate::input::{COLUMNS_MAX, Purpose};
use crate::json_value::scan::end_of_value_with_entries;
use crate::json_value::{CellBuffer, Json};
use crate::output::Output;
use crate::sink::Column;
use crate::text::Text;

const REMEDY: &str = "write a list with one object for each row (orient=\"records\")";

type Entry<'a> = (Cow<'a, str>, Json<'a>);

/// Returns false if the object, which is part of the rest of `text`, is not a table.
pub(super) fn read(
    text: &Text<'_>,
    object: Json<'_>,
    purpose: Purpose,
    output: &mut Output<'_>,
) -> Result<bool, TableError> {
    // A table has few keys, unless each key is a row; then the first keys suffice to recognize it.
    let entries: Vec<Entry<'_>> = object.entries().take(COLUMNS_MAX + 1).collect();
    let get = |key: &str| entries.iter().find(|(name, _)| name == key).map(|(_, value)| *value);
    let list = |key: &str| get(key).filter(|value| value.is_list());
    if entries.iter().filter(|(name, value)| name == "data" && value.is_list()).count() > 1 {
        return Err(TableError::in_file("the key `data` appears twice; write each key once"));
    }

    let is_columns_of_lists = entries.iter().all(|(_, value)| value.is_list())
        && (purpose != Purpose::Data || are_lists_of_data(&entries, output));
    let is_objects = entries.iter().all(|(_, value)| value.is_object())
        && (purpose != Purpose::Data || has_numbered_rows(&entries));
    let without_index = |row| (None, row);
    match (list("columns"), get("schema"), list("data"), &entries[..]) {
        (.., []) => return Ok(false),
        (Some(names), _, Some(data), _) => read_split(names, list("index"), data, output)?,
        (_, Some(schema), Some(data), _) if schema.is_object() => {
            let mut keys = schema.entries().filter(|(key, _)| key == "primaryKey");
            let has_index = keys.any(|(_, names)| names.items().map(Json::string).eq(["index"]));
            let index_key = has_index.then_some("index");
            read_records(text, data.items().map(without_index), index_key, output)?;
        }
        (.., [(_, rows)]) if rows.is_list() && rows.items().all(Json::is_object) => {
            read_records(text, rows.items().map(without_index), None, output)?;
        }
        _ if is_columns_of_lists => read_lists(&entries, output)?,
        _ if is_objects => {
            return read_objects(text, object, &entries, output);
        }
        _ => return Ok(false),
    }

    let numbers = entries.iter().filter(|(_, value)| value.0.parse::<f64>().is_ok());
    let skipped_names = first_five(numbers.map(|(name, _)| name), shorten);
    if !skipped_names.is_empty() {
        output.note(format!("left out the numbers beside the table: {skipped_names}"));
    }
    Ok(true)
}

/// Tells columns from the lists that describe a dataset, such as the names of its labels.
fn are_lists_of_data(entries: &[Entry<'_>], output: &Output<'_>) -> bool {
    let mut lengths = entries.iter().map(|(_, list)| list.items().count());
    entries.len() > 1
        && entries.iter().any(|(name, _)| output.sink.expects(name, Cell::NULL))
        && lengths.next().is_some_and(|first| lengths.all(|length| length == first))
}

/// Tells pandas' objects, whose outer or inner keys number the rows, from statistics by column.
fn has_numbered_rows(entries: &[Entry<'_>]) -> bool {
    let is_numbered = |(key, _): &Entry<'_>| key.parse::<i64>().is_ok();
    entries.iter().all(is_numbered)
        || entries.iter().all(|(_, cells)| cells.entries().all(|entry| is_numbered(&entry)))
}

/// Reads objects as rows. A row that comes with a value has it in the first column.
fn read_records<'a>(
    text: &Text<'_>,
    rows: impl Iterator<Item = (Option<Json<'a>>, Json<'a>)>,
    index_key: Option<&'static str>,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    let mut writer = RowWriter::new(output);
    writer.index_key = index_key;
    let mut entries = Vec::new();
    let mut buffer = CellBuffer::new(output.sink.keeps_key_order());
    for (index, row) in rows {
        entries.clear();
        let scanned = end_of_value_with_entries(row.0.as_bytes(), /* depth */ 0, &mut entries);
        if scanned.is_err() || !row.is_object() {
            return Err(not_an_object(text, row.offset_in(text.rest())));
        }

        output.start_row(None)?;
        if let Some(index) = index {
            output.cell(0, index.cell(&mut buffer))?;
        }
        writer.finish_row(row.0, &entries, output)?;
    }
    Ok(())
}

/// Delivers a row that has a value for each column in turn.
fn write_row<'a>(
    values: impl Iterator<Item = Json<'a>>,
    buffer: &mut CellBuffer,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    output.start_row(None)?;
    for (column, value) in values.enumerate() {
        if output.wants(column) {
            output.cell(column, value.cell(buffer))?;
        }
    }
    output.end_row()
}

/// Delivers the rows of columns that each have `rows` values.
fn write_columns<'a>(
    mut columns: Vec<impl Iterator<Item = Json<'a>>>,
    rows: usize,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    let mut buffer = CellBuffer::new(output.sink.keeps_key_order());
    (0..rows).try_for_each(|_| {
        write_row(columns.iter_mut().filter_map(Iterator::next), &mut buffer, output)
    })
}

/// Reads `{"columns": […], "index": […], "data": [[…], …]}`.
fn read_split(
    names: Json<'_>,
    index: Option<Json<'_>>,
    data: Json<'_>,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    for name in names.items() {
        output.add_column(Column::untyped(&name.string()))?;
    }
    let width = output.width();
    if let Some(index) = index {
        if index.items().count() != data.items().count() {
            return Err(TableError::in_file(format!(
                "`index` and `data` differ in length; {REMEDY}"
            )));
        }
        output.add_column(Column::UNNAMED_INDEX)?;
    }

    let mut index = index.into_iter().flat_map(Json::items);
    let mut buffer = CellBuffer::new(output.sink.keeps_key_order());
    for row in data.items() {
        if !row.is_list() || row.items().count() != width {
            let number = output.rows + 1;
            return Err(TableError::in_file(format!(
                "row {number} of `data` does not have {width} cells"
            )));
        }
        write_row(row.items().chain(index.next()), &mut buffer, output)?;
    }
    Ok(())
}

/// Reads `{"id": […], "correct": […]}`.
fn read_lists(entries: &[Entry<'_>], output: &mut Output<'_>) -> Result<(), TableError> {
    let (first_name, first_list) = &entries[0];
    let rows = first_list.items().count();
    for (name, list) in entries {
        let length = list.items().count();
        if length != rows {
            return Err(TableError::in_file(format!(
                "`{}` has {rows} values, but `{}` has {length}; every list needs one value for \
                 each row",
                shorten(first_name),
                shorten(name)
            )));
        }
        output.add_column(Column::untyped(name))?;
    }

    write_columns(entries.iter().map(|(_, list)| list.items()).collect(), rows, output)
}

/// Reads an object of objects, whose outer keys are either columns or rows. Nested metrics and
/// settings have the same shape, so only a column that the sink expects makes it a table.
fn read_objects(
    text: &Text<'_>,
    object: Json<'_>,
    entries: &[Entry<'_>],
    output: &mut Output<'_>,
) -> Result<bool, TableError> {
    let mut buffer = CellBuffer::new(output.sink.keeps_key_order());
    let mut is_expected =
        |name: &str, value: Json<'_>| output.sink.expects(name, value.cell(&mut buffer));
    let keys_are_columns = entries.iter().any(|(name, cells)| {
        cells.entries().all(|(_, value)| is_expected(name, value)) && cells.items().next().is_some()
    });
    let keys_are_rows =
        entries.iter().all(|(_, row)| row.entries().any(|(name, value)| is_expected(&name, value)));

    match (keys_are_columns, keys_are_rows) {
        (false, false) => return Ok(false),
        (true, true) => {
            return Err(TableError::in_file(format!(
                "the outer keys could be columns or rows; {REMEDY}"
            )));
        }
        (true, false) => read_columns_by_index(entries, output)?,
        (false, true) => {
            output.add_column(Column::UNNAMED_INDEX)?;
            // An object's items are its keys and values in turn.
            let mut items = object.items();
            let rows = std::iter::from_fn(|| Some((items.next(), items.next()?)));
            read_records(text, rows, None, output)?;
        }
    }
    Ok(true)
}

/// Reads `{"y_true": {"0": …, "1": …}, …}`.
fn read_columns_by_index(entries: &[Entry<'_>], output: &mut Output<'_>) -> Result<(), TableError> {
    let (first_name, first_cells) = &entries[0];
    // An object's items are its keys and values in turn.
    let (keys, values) = (0, 1);
    let index = first_cells.items().skip(keys).step_by(2);

    let mut columns = Vec::new();
    for (name, cells) in entries {
        if !cells.entries().map(|(key, _)| key).eq(index.clone().map(Json::string)) {
            let (first_name, name) = (shorten(first_name), shorten(name));
            return Err(TableError::in_file(format!(
                "`{first_name}` and `{name}` do not list the same rows in the same order; {REMEDY}"
            )));
        }
        output.add_column(Column::untyped(name))?;
        columns.push(cells.items().skip(values).step_by(2));
    }

    output.add_column(Column::UNNAMED_INDEX)?;
    columns.push(index.clone());
    write_columns(columns, index.count(), output)
}
