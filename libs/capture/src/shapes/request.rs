//! The shapes of requests.

use runyard_tables::Json;

use super::{
    BATCH_ROWS_MAX, FIELDS_MAX, Fields, RequestShape, is_scalar, is_small_enough_to_repeat,
    is_usable_name, scalar, scalars,
};
use crate::columns;
use crate::value::Value;

/// The fields in which MLflow, TensorFlow Serving and KServe take a batch.
const BATCH_FIELDS: [&str; 4] = ["dataframe_records", "dataframe_split", "instances", "inputs"];

/// The fields that make an object a tensor.
pub(super) const TENSOR_FIELDS: [&str; 3] = ["datatype", "shape", "data"];

/// Returns a request's rows, or `None` if it has no known shape.
pub(super) fn rows(request: Json<'_>) -> Option<(Vec<Fields>, RequestShape)> {
    let has_batch =
        request.entries().any(|(name, value)| BATCH_FIELDS.contains(&&*name) && !is_scalar(value));
    if !has_batch && let Some(row) = single_object(request) {
        return Some((vec![row], RequestShape::Single));
    }

    let rows = if request.is_list() { list_of_rows(request)? } else { wrapped_batch(request)? };
    (!rows.is_empty()).then_some((rows, RequestShape::Batch))
}

/// An upload is one row, whatever its fields are named.
pub(super) fn row_of_upload(form: Json<'_>) -> Option<(Vec<Fields>, RequestShape)> {
    Some((vec![object_fields(form)?], RequestShape::Single))
}

/// Reads an object that has a batch in one field. Its other fields are repeated in each row.
fn wrapped_batch(request: Json<'_>) -> Option<Vec<Fields>> {
    let (batches, others): (Vec<_>, Vec<_>) =
        request.entries().partition(|(name, _)| BATCH_FIELDS.contains(&&**name));
    let [(name, batch)] = &batches[..] else { return None };
    let shared = others.iter().map(|(name, value)| Some((column(name)?, Value::of_json(*value))));
    let shared = shared.collect::<Option<Fields>>().filter(is_small_enough_to_repeat)?;

    let rows = if name == "dataframe_split" {
        split_frame(*batch)?
    } else if batch.is_list() {
        list_of_rows(*batch).or_else(|| list_of_texts(name, *batch))?
    } else {
        single_object(*batch).map(|row| vec![row]).or_else(|| object_of_columns(*batch))?
    };
    Some(rows.into_iter().map(|row| shared.iter().cloned().chain(row).collect()).collect())
}

/// Reads an object outside a list. One that has only lists and objects may hold several rows.
fn single_object(json: Json<'_>) -> Option<Fields> {
    let is_one_row =
        json.entries().next().is_none() || json.entries().any(|(_, value)| is_scalar(value));
    is_one_row.then(|| object_fields(json))?
}

/// Returns a column for each field. A list or an object in it becomes JSON text.
fn object_fields(json: Json<'_>) -> Option<Fields> {
    let fields = json.entries().map(|(name, value)| Some((column(&name)?, Value::of_json(value))));
    let fields = fields.collect::<Option<Fields>>()?;
    (json.is_object() && fields.len() <= FIELDS_MAX).then_some(fields)
}

fn list_of_rows(list: Json<'_>) -> Option<Vec<Fields>> {
    let items = batch_items(list)?;
    if items.iter().copied().any(is_tensor) {
        return None;
    }

    let objects: Option<_> = items.iter().copied().map(object_fields).collect();
    objects.or_else(|| matrix(&items, None))
}

/// In the Open Inference Protocol, an item of `inputs` is a tensor for all rows.
fn is_tensor(item: Json<'_>) -> bool {
    let has = |wanted: &str| item.entries().any(|(name, _)| name == wanted);
    TENSOR_FIELDS.into_iter().all(has)
}

/// A list of numbers is no batch, because it may as well be the features of one row.
fn list_of_texts(name: &str, list: Json<'_>) -> Option<Vec<Fields>> {
    let row = |item| match scalar(item)? {
        text @ Value::Text(_) => Some(vec![(column(name)?, text)]),
        _ => None,
    };
    batch_items(list)?.into_iter().map(row).collect()
}

/// Reads `{"columns": […], "data": [[…], …]}`. Its `index` is left out.
fn split_frame(frame: Json<'_>) -> Option<Vec<Fields>> {
    let part = |wanted: &str| frame.entries().filter(|(name, _)| name == wanted).last();
    let names = match part("columns") {
        Some((_, names)) => {
            let names = scalars(names)?.into_iter().map(|name| column(&name.to_string()));
            Some(names.collect::<Option<_>>()?)
        }
        None => None,
    };
    matrix(&batch_items(part("data")?.1)?, names)
}

/// Reads rows that are lists of equal length. Without names, the columns are numbered from 0.
fn matrix(rows: &[Json<'_>], names: Option<Vec<String>>) -> Option<Vec<Fields>> {
    let width = rows.first()?.items().count();
    if width > FIELDS_MAX {
        return None;
    }

    // Without names, deeper lists are a tensor, such as an image.
    let has_names = names.is_some();
    let cell = |json: Json<'_>| (has_names || is_scalar(json)).then(|| Value::of_json(json));
    let names = names.unwrap_or_else(|| (0..width).map(|number| number.to_string()).collect());
    let named = |row: &Json<'_>| {
        let values: Option<Vec<_>> = row.items().map(cell).collect();
        let values = values.filter(|values| row.is_list() && values.len() == names.len())?;
        Some(names.iter().cloned().zip(values).collect())
    };
    rows.iter().map(named).collect()
}

/// Reads `{"age": [41, 29], "plan": ["basic", "pro"]}`.
fn object_of_columns(object: Json<'_>) -> Option<Vec<Fields>> {
    let count = batch_items(object.entries().next()?.1)?.len();
    if object.entries().count() > FIELDS_MAX {
        return None;
    }

    let mut rows = vec![Fields::new(); count];
    for (name, values) in object.entries() {
        let name = column(&name)?;
        let values = scalars(values).filter(|values| values.len() == count)?;
        rows.iter_mut().zip(values).for_each(|(row, value)| row.push((name.clone(), value)));
    }
    Some(rows)
}

fn batch_items(list: Json<'_>) -> Option<Vec<Json<'_>>> {
    let items: Vec<_> = list.items().collect();
    (list.is_list() && items.len() <= BATCH_ROWS_MAX).then_some(items)
}

fn column(field: &str) -> Option<String> {
    is_usable_name(field).then(|| columns::of_request_field(field))
}
