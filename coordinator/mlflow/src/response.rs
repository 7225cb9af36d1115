//! Builds responses in protobuf's JSON form, which omits absent fields and empty lists.

use axum::Json;
use serde_json::{Value, json};

use crate::error::MlflowResult;

/// Returns `value` as the response, without its `null` fields and empty lists.
pub(crate) fn reply(mut value: Value) -> MlflowResult {
    remove_absent_fields(&mut value);
    Ok(Json(value))
}

/// Returns the response `{}`.
pub(crate) fn empty_reply() -> MlflowResult {
    Ok(Json(json!({})))
}

fn remove_absent_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|_, field| {
            remove_absent_fields(field);
            !field.is_null() && field.as_array().is_none_or(|items| !items.is_empty())
        }),
        Value::Array(items) => items.iter_mut().for_each(remove_absent_fields),
        _ => {}
    }
}

/// Returns a list of `{key, value}` objects.
pub(crate) fn key_values<K: AsRef<str>, V: AsRef<str>>(
    pairs: impl IntoIterator<Item = (K, V)>,
) -> Value {
    let object = |(key, value): (K, V)| json!({ "key": key.as_ref(), "value": value.as_ref() });
    pairs.into_iter().map(object).collect()
}

/// Returns the `size` items from `offset` on, and the token of the next page if there is one.
pub(crate) fn page<T>(
    items: impl IntoIterator<Item = T>,
    offset: usize,
    size: usize,
) -> (Vec<T>, Option<String>) {
    let mut items = items.into_iter().skip(offset);
    let page: Vec<T> = items.by_ref().take(size).collect();
    (page, items.next().map(|_| (offset + size).to_string()))
}
