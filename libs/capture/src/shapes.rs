//! Takes the JSON of a request and of its answer apart into rows.

mod answer;
mod chat;
mod request;
mod row_buffer;

use runyard_tables::Json;

pub(crate) use self::row_buffer::RowBuffer;
use crate::columns;
use crate::record::RequestRecord;
use crate::value::Value;

/// Maximum number of rows of one request.
pub(crate) const BATCH_ROWS_MAX: usize = 10_000;
/// Maximum number of a dataset's columns for fields of requests, and also for those of answers.
pub(crate) const FIELDS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 200;
/// Limits of the fields beside a batch, which every row repeats.
const SHARED_FIELDS_MAX: usize = 16;
const SHARED_BYTES_MAX: usize = 1024;

/// Values with the names of their columns. Of two with one name, the later counts, as in Python.
pub(crate) type Fields = Vec<(String, Value)>;

/// What is known about the number of a request's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestShape {
    Single,
    Batch,
    /// Kept as one row of JSON text, although it may hold several.
    Unknown,
}

/// Returns at least one row. `key` and a chat's messages get their columns even if the request stays
/// JSON text.
pub(crate) fn rows_of(record: &RequestRecord, key: Option<&str>) -> Vec<Fields> {
    let request = parse(&record.request);
    let read = if record.files.is_empty() { request::rows } else { request::row_of_upload };
    let (mut rows, shape) = request.and_then(read).unwrap_or_else(|| {
        let entries = request.into_iter().flat_map(Json::entries);
        let kept = entries.filter(|(name, value)| {
            Some(&**name) == key && is_scalar(*value) || chat::is_messages(name, *value)
        });
        let mut row: Fields = kept
            .map(|(name, value)| (columns::of_request_field(&name), Value::of_json(value)))
            .collect();
        row.push(if record.has_request() {
            (columns::REQUEST.to_owned(), Value::Text(record.request.clone()))
        } else {
            (columns::REQUEST_OMITTED.to_owned(), Value::Bool(true))
        });
        (vec![row], RequestShape::Unknown)
    });

    if !record.files.is_empty() {
        let paths: Vec<String> = record.files.iter().map(|file| record.file_path(file)).collect();
        for row in &mut rows {
            row.push((columns::REQUEST_FILES.to_owned(), Value::Text(paths.join(" "))));
        }
    }

    let Some(answer) = &record.answer else { return rows };
    if let [row] = &mut rows[..] {
        row.extend(chat::answer_fields(answer).unwrap_or_default());
    }
    match parse(answer).and_then(|answer| answer::rows(answer, rows.len(), shape)) {
        Some(answers) => rows.iter_mut().zip(answers).for_each(|(row, answer)| row.extend(answer)),
        None => rows[0].push((columns::ANSWER.to_owned(), Value::Text(answer.clone()))),
    }
    rows
}

fn parse(text: &str) -> Option<Json<'_>> {
    Json::parse(text.trim_start())
}

fn is_scalar(json: Json<'_>) -> bool {
    !json.is_list() && !json.is_object()
}

fn scalar(json: Json<'_>) -> Option<Value> {
    is_scalar(json).then(|| Value::of_json(json))
}

/// Returns the values of a list of scalars.
fn scalars(json: Json<'_>) -> Option<Vec<Value>> {
    json.is_list().then(|| json.items().map(scalar).collect())?
}

pub(crate) fn is_usable_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control)
}

fn is_small_enough_to_repeat(fields: &Fields) -> bool {
    let text_bytes = |(_, value): &(String, Value)| value.to_string().len();
    fields.len() <= SHARED_FIELDS_MAX
        && fields.iter().map(text_bytes).sum::<usize>() <= SHARED_BYTES_MAX
}

#[cfg(test)]
mod tests;
