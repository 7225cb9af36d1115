//! Reads the tables that are written as one JSON object: those of pandas, MLflow and `json.dump`.

use std::borrow::Cow;

use super::rows::Rows;
use super::value::Json;
use crate::results::error::{ResultsError, format_first_five_ids, shorten};
use crate::results::formats::source::Source;
use crate::results::raw::{INDEX_COLUMN, RawColumn, RawTable};

const REMEDY: &str = "write a list with one object for each row (orient=\"records\")";

type Entry<'a> = (Cow<'a, str>, Json<'a>);

/// Returns `None` if the object is not a table. `text` is the whole file.
pub(super) fn read(
    source: &mut Source<'_>,
    text: &str,
    object: Json<'_>,
) -> Result<Option<RawTable>, ResultsError> {
    // A table has few keys, unless each key is a row; then the first keys suffice to recognize it.
    let entries: Vec<Entry<'_>> = object.entries().take(10_000).collect();
    let get = |key: &str| entries.iter().find(|(name, _)| name == key).map(|(_, value)| *value);
    let list = |key: &str| get(key).filter(|value| value.is_list());
    if entries.iter().filter(|(name, value)| name == "data" && value.is_list()).count() > 1 {
        return Err(source.error("the key `data` appears twice; write each key once"));
    }

    let mut table = match (list("columns"), get("schema"), list("data"), &entries[..]) {
        (.., []) => return Ok(None),
        (Some(names), _, Some(data), _) => read_split(source, names, list("index"), data)?,
        (_, Some(schema), Some(data), _) if schema.is_object() => {
            let mut table = read_records(source, text, data)?;
            let mut keys = schema.entries().filter(|(key, _)| key == "primaryKey");
            if keys.any(|(_, names)| names.items().map(Json::string).eq(["index"]))
                && let Some(index) = table.columns.remove("index")
            {
                table.columns.insert(INDEX_COLUMN.to_owned(), index);
            }
            table
        }
        (.., [(_, sole_value)])
            if sole_value.is_list() && sole_value.items().all(Json::is_object) =>
        {
            read_records(source, text, *sole_value)?
        }
        _ if entries.iter().all(|(_, value)| value.is_list()) => read_lists(source, &entries)?,
        _ if entries.iter().all(|(_, value)| value.is_object()) => {
            return read_objects(source, text, object, &entries);
        }
        _ => return Ok(None),
    };

    let is_metric = |(_, value): &&Entry<'_>| value.text().parse::<f64>().is_ok();
    let skipped_names =
        format_first_five_ids(entries.iter().filter(is_metric).map(|(name, _)| name));
    if !skipped_names.is_empty() {
        table.warnings.push(format!(
            "{}: left out the numbers beside the table: {skipped_names}",
            source.file
        ));
    }
    Ok(Some(table))
}

fn read_records(
    source: &mut Source<'_>,
    text: &str,
    list: Json<'_>,
) -> Result<RawTable, ResultsError> {
    let mut rows = Rows::default();
    list.items().try_for_each(|row| rows.push_object(source, text, row))?;
    rows.into_table(source)
}

/// Reads `{"columns": […], "index": […], "data": [[…], …]}`.
fn read_split(
    source: &mut Source<'_>,
    names: Json<'_>,
    index: Option<Json<'_>>,
    data: Json<'_>,
) -> Result<RawTable, ResultsError> {
    source.check_table_size(0, names.items().count())?;
    let mut columns: Vec<_> =
        names.items().map(|name| (name.string().into_owned(), RawColumn::default())).collect();

    let mut rows = 0;
    let mut buffer = String::new();
    for row in data.items() {
        rows += 1;
        source.check_table_size(rows, columns.len())?;
        if !row.is_list() || row.items().count() != columns.len() {
            return Err(
                source.error(format!("row {rows} of `data` does not have {} cells", columns.len()))
            );
        }
        for ((_, column), value) in columns.iter_mut().zip(row.items()) {
            source.push_cell(column, value.cell(&mut buffer))?;
        }
    }

    if let Some(index) = index {
        if index.items().count() != rows {
            return Err(source.error(format!("`index` and `data` differ in length; {REMEDY}")));
        }
        columns.push((INDEX_COLUMN.to_owned(), read_column(source, index.items())?));
    }
    source.build_table(rows, columns)
}

fn read_column<'a>(
    source: &mut Source<'_>,
    values: impl Iterator<Item = Json<'a>>,
) -> Result<RawColumn, ResultsError> {
    let mut column = RawColumn::default();
    let mut buffer = String::new();
    for value in values {
        source.push_cell(&mut column, value.cell(&mut buffer))?;
    }
    Ok(column)
}

/// Reads `{"id": […], "correct": […]}`.
fn read_lists(source: &mut Source<'_>, entries: &[Entry<'_>]) -> Result<RawTable, ResultsError> {
    let (first_name, first_list) = &entries[0];
    let rows = first_list.items().count();
    source.check_table_size(rows, entries.len())?;

    let mut columns = Vec::new();
    for (name, list) in entries {
        let length = list.items().count();
        if length != rows {
            return Err(source.error(format!(
                "`{}` has {rows} values, but `{}` has {length}; every list needs one value for each row",
                shorten(first_name),
                shorten(name)
            )));
        }
        columns.push((name.to_string(), read_column(source, list.items())?));
    }
    source.build_table(rows, columns)
}

/// Reads an object of objects, whose outer keys are either columns or rows. Nested metrics have the
/// same shape, so only the name of a well-known column makes it a table.
fn read_objects(
    source: &mut Source<'_>,
    text: &str,
    object: Json<'_>,
    entries: &[Entry<'_>],
) -> Result<Option<RawTable>, ResultsError> {
    const WELL_KNOWN: [&str; 3] = ["y_true", "y_pred", "y_score"];

    let is_well_known_cell = |name: &str, value: Json<'_>| {
        if name.eq_ignore_ascii_case("correct") {
            matches!(value.text(), "0" | "1" | "0.0" | "1.0" | "true" | "false" | "null")
        } else {
            // A column has a role if the results options map it to one of these names.
            source.is_id_column(name) || source.has_name_or_role(name, &WELL_KNOWN, &WELL_KNOWN)
        }
    };
    let keys_are_columns = entries.iter().any(|(name, cells)| {
        cells.entries().all(|(_, value)| is_well_known_cell(name, value))
            && cells.items().next().is_some()
    });
    let keys_are_rows = entries
        .iter()
        .all(|(_, row)| row.entries().any(|(name, value)| is_well_known_cell(&name, value)));

    match (keys_are_columns, keys_are_rows) {
        (false, false) => Ok(None),
        (true, true) => {
            Err(source.error(format!("the outer keys could be columns or rows; {REMEDY}")))
        }
        (true, false) => read_columns_by_index(source, entries).map(Some),
        (false, true) => {
            let mut rows = Rows::default();
            // An object's items are its keys and values in turn.
            let mut items = object.items();
            while let Some((key, row)) = items.next().zip(items.next()) {
                rows.set_cell(source, INDEX_COLUMN, key)?;
                rows.push_object(source, text, row)?;
            }
            rows.into_table(source).map(Some)
        }
    }
}

/// Reads `{"y_true": {"0": …, "1": …}, …}`.
fn read_columns_by_index(
    source: &mut Source<'_>,
    entries: &[Entry<'_>],
) -> Result<RawTable, ResultsError> {
    let (first_name, cells) = &entries[0];
    // An object's items are its keys and values in turn.
    let rows = cells.items().count() / 2;
    source.check_table_size(rows, entries.len())?;

    let index = read_column(source, cells.items().step_by(2))?;
    let mut columns = Vec::new();
    for (name, cells) in entries {
        if !cells.entries().map(|(key, _)| key).eq(index.iter().map(|cell| cell.text)) {
            let (first_name, name) = (shorten(first_name), shorten(name));
            return Err(source.error(format!(
                "`{first_name}` and `{name}` do not list the same rows in the same order; {REMEDY}"
            )));
        }
        columns.push((name.to_string(), read_column(source, cells.items().skip(1).step_by(2))?));
    }

    columns.push((INDEX_COLUMN.to_owned(), index));
    source.build_table(rows, columns)
}
