//! The shapes of answers.

use runyard_tables::Json;

use super::{
    Fields, RequestShape, is_scalar, is_small_enough_to_repeat, is_usable_name, scalar, scalars,
};
use crate::columns;
use crate::value::Value;

/// The fields in which model servers return one answer for each row.
const PREDICTION_FIELDS: [&str; 2] = ["predictions", "outputs"];
/// A longer list for one row is an embedding rather than the probabilities of classes.
const LIST_ITEMS_MAX: usize = 100;

/// Returns the answer for each of `count` rows. Returns `None` if it has no known shape, or
/// another number of entries.
pub(super) fn rows(answer: Json<'_>, count: usize, shape: RequestShape) -> Option<Vec<Fields>> {
    if answer.is_object() {
        return object_of_columns(answer, count);
    }

    let is_for_one_row = if is_scalar(answer) { count == 1 } else { shape == RequestShape::Single };
    one_for_each_row(None, answer, count)
        .or_else(|| is_for_one_row.then(|| Some(vec![row_fields(None, answer)?]))?)
}

fn object_of_columns(object: Json<'_>, count: usize) -> Option<Vec<Fields>> {
    let mut answers = vec![Fields::new(); count];
    let (mut shared, mut has_nested_field) = (Fields::new(), false);
    for (name, value) in object.entries() {
        let column = if PREDICTION_FIELDS.contains(&&*name) {
            // As for a batch, a list here has one entry for each row.
            rows(value, count, RequestShape::Batch)?
        } else if let Some(column) = one_for_each_row(Some(&name), value, count) {
            column
        } else if is_scalar(value) || count == 1 {
            let fields = row_fields(Some(&name), value);
            has_nested_field |= fields.is_none();
            shared.extend(fields.into_iter().flatten());
            continue;
        } else if value.is_object() || value.items().count() == count {
            has_nested_field = true;
            continue;
        } else {
            return None;
        };
        answers.iter_mut().zip(column).for_each(|(answer, fields)| answer.extend(fields));
    }

    // Scalars alone are one answer, which cannot be that of several rows.
    if count > 1 && (answers[0].is_empty() || !is_small_enough_to_repeat(&shared)) {
        return None;
    }
    if has_nested_field {
        answers[0].push(whole_text(object));
    }
    Some(answers.into_iter().map(|answer| shared.iter().cloned().chain(answer).collect()).collect())
}

fn one_for_each_row(name: Option<&str>, list: Json<'_>, count: usize) -> Option<Vec<Fields>> {
    let fits = list.is_list() && list.items().count() == count;
    fits.then(|| list.items().map(|item| row_fields(name, item)).collect())?
}

/// Returns the columns for one row's answer, or for its field `name`.
fn row_fields(name: Option<&str>, json: Json<'_>) -> Option<Fields> {
    if !name.is_none_or(is_usable_name) {
        return None;
    }
    if json.is_object() && name.is_none() {
        let fields = json.entries().map(|(name, value)| row_fields(Some(&name), value));
        let fields: Vec<_> = fields.collect();
        let text = fields.contains(&None).then(|| whole_text(json));
        return Some(fields.into_iter().flatten().flatten().chain(text).collect());
    }

    let values = scalar(json).map(|value| vec![value]).or_else(|| scalars(json))?;
    let count = values.len();
    let column = |position: usize| match (name, count) {
        (None, 1) => columns::PREDICTION.to_owned(),
        (Some(name), 1) => columns::of_answer_field(name),
        (None, _) => columns::of_answer_field(&position.to_string()),
        (Some(name), _) => columns::of_answer_field(&format!("{name}.{position}")),
    };
    (1..=LIST_ITEMS_MAX).contains(&count).then(|| (0..count).map(column).zip(values).collect())
}

/// Keeps an object of which a field has no columns. In a column of its own, the text of a nested
/// `prediction` would be taken for a class.
fn whole_text(object: Json<'_>) -> (String, Value) {
    (columns::ANSWER.to_owned(), Value::of_json(object))
}
