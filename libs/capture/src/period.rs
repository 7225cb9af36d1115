//! Turns the requests of one period into a file of rows.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;

use crate::columns;
use crate::error::Result;
use crate::file_name::{TimeSpan, file_name};
use crate::nested::nested_fields;
use crate::record::{Outcome, RequestRecord};
use crate::schema::Schema;
use crate::shapes::{FIELDS_MAX, RowBuffer};
use crate::type_votes::TypeVotes;
use crate::value::Value;
use crate::writer::RowWriter;

/// A numeric field becomes text only if this many requests of a period have a word in it, and most
/// of its values are words. Anything less is taken for a mistake.
const TYPE_CHANGE_REQUESTS_MIN: u64 = 100;
/// Maximum number of new fields that compete for columns in one period.
const CANDIDATES_MAX: usize = 10 * FIELDS_MAX;
/// A nested field needs a value in one of this many requests. Rarer ones are the keys of a map.
const REQUESTS_PER_NESTED_VALUE_MAX: u64 = 20;

/// A new file of rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeriodFile {
    pub name: String,
    pub bytes: Vec<u8>,
    pub span: TimeSpan,
    pub rows: u64,
    /// The values that fit no column, and are in `extra`.
    pub extra_values: u64,
    /// The requests that have no known shape, and are JSON text in `request`.
    pub text_requests: u64,
}

/// Writes requests in order of time, and widens `schema` for them. Returns `None` for no requests.
/// `key` is the field by which labels may be joined.
pub fn write_period(
    requests: &[RequestRecord],
    key: Option<&str>,
    schema: &mut Schema,
) -> Result<Option<PeriodFile>> {
    let Some(span) = TimeSpan::of(requests.iter().map(|request| request.time.0)) else {
        return Ok(None);
    };
    let mut requests: Vec<_> = requests.iter().collect();
    requests.sort_by_key(|request| request.time);

    widen_schema(schema, &requests, key);
    let mut writer = RowWriter::new(schema)?;
    let (mut rows, mut extra_values, mut text_requests) = (0, 0, 0);
    let (mut buffer, mut row) = (RowBuffer::default(), Vec::new());
    for request in requests {
        for (position, fields) in buffer.read(request, key).iter_mut().enumerate() {
            row.clear();
            row.extend(bookkeeping_values(request, position));
            text_requests += u64::from(fields.iter().any(|(name, _)| name == columns::REQUEST));
            let mut nested = Vec::from_iter(nested_fields(fields));
            nested.retain(|(column, _)| schema.find(column).is_some());
            extra_values += place_fields(&mut row, fields.iter_mut().chain(&mut nested), schema);
            writer.push(&row)?;
            rows += 1;
        }
    }

    let bytes = writer.finish()?;
    Ok(Some(PeriodFile {
        name: file_name(span, &bytes),
        bytes,
        span,
        rows,
        extra_values,
        text_requests,
    }))
}

/// What a period's requests have in one column.
#[derive(Debug, Default)]
struct ColumnUse {
    /// The order in which the columns first appeared.
    order: usize,
    /// Whether any value is a top-level field. Nested values are also kept in their object's text.
    is_top_level: bool,
    votes: TypeVotes,
    requests_with_words: u64,
    last_request_with_word: Option<usize>,
}

impl ColumnUse {
    fn add(&mut self, request_number: usize, value: &Value, is_top_level: bool) {
        self.is_top_level |= is_top_level;
        let words_before = self.votes.words;
        self.votes.add(value);
        if self.votes.words > words_before {
            let previous = self.last_request_with_word.replace(request_number);
            self.requests_with_words += u64::from(previous != Some(request_number));
        }
    }
}

fn widen_schema(schema: &mut Schema, requests: &[&RequestRecord], key: Option<&str>) {
    let key_column = key.map(columns::of_request_field);
    let is_essential = |column: &str| {
        Some(column) == key_column.as_deref()
            || matches!(
                column,
                columns::REQUEST
                    | columns::REQUEST_OMITTED
                    | columns::REQUEST_FILES
                    | columns::ANSWER
                    | columns::PREDICTION
            )
    };
    let mut uses = count_uses(schema, requests, key, &is_essential);

    // If there are too many new fields, the most frequent ones get the columns.
    uses.sort_by_key(|(_, usage)| {
        (std::cmp::Reverse((usage.is_top_level, usage.votes.total())), usage.order)
    });
    let room = |field_of: fn(&str) -> Option<&str>| {
        FIELDS_MAX.saturating_sub(schema.columns().filter_map(|(name, _)| field_of(name)).count())
    };
    let (mut request_room, mut answer_room) =
        (room(columns::request_field), room(columns::answer_field));
    uses.retain(|(column, usage)| {
        let room = if columns::is_answer(column) { &mut answer_room } else { &mut request_room };
        let is_known = schema.find(column).is_some() || is_essential(column);
        let is_common =
            usage.votes.total() * REQUESTS_PER_NESTED_VALUE_MAX >= requests.len() as u64;
        let is_wanted = usage.is_top_level || (is_common && *room > FIELDS_MAX / 2);
        is_known || (is_wanted && room.checked_sub(1).map(|left| *room = left).is_some())
    });

    uses.sort_by_key(|(_, usage)| usage.order);
    for (column, ColumnUse { votes, requests_with_words, .. }) in uses {
        let current = schema.column_type(&column);
        if Some(&column) == key_column.as_ref() || turns_to_text(&votes, requests_with_words) {
            schema.widen(&column, votes.exact_type(current));
        } else {
            schema.widen(&column, votes.usual_type(current));
        }
    }
}

/// Returns whether a numeric column becomes text for these values.
pub(crate) fn turns_to_text(votes: &TypeVotes, requests_with_words: u64) -> bool {
    requests_with_words >= TYPE_CHANGE_REQUESTS_MIN && votes.words > votes.total() / 2
}

/// Counts the values of each column. A request that failed may have any fields, so only its
/// essential ones count. The columns are in no order.
fn count_uses(
    schema: &Schema,
    requests: &[&RequestRecord],
    key: Option<&str>,
    is_essential: &dyn Fn(&str) -> bool,
) -> Vec<(String, ColumnUse)> {
    let mut uses: HashMap<String, ColumnUse, RandomState> = HashMap::default();
    let mut buffer = RowBuffer::default();
    for (number, request) in requests.iter().enumerate() {
        let mut count = |column: &str, value: &Value, is_top_level: bool| {
            let counts = request.outcome == Outcome::Success || is_essential(column);
            if matches!(value, Value::Null) || !counts {
                return;
            }
            if let Some(usage) = uses.get_mut(column) {
                return usage.add(number, value, is_top_level);
            }

            let candidates_max = if is_top_level { CANDIDATES_MAX } else { CANDIDATES_MAX / 2 };
            let order = uses.len();
            if order < candidates_max || is_essential(column) || schema.find(column).is_some() {
                let mut usage = ColumnUse { order, ..ColumnUse::default() };
                usage.add(number, value, is_top_level);
                uses.insert(column.to_owned(), usage);
            }
        };
        for row in buffer.read(request, key) {
            row.iter().for_each(|(column, value)| count(column, value, true));
            nested_fields(row).iter().for_each(|(column, value)| count(column, value, false));
        }
    }
    uses.into_iter().collect()
}

/// Returns the values of [`columns::BOOKKEEPING`] that come before `label`.
fn bookkeeping_values(request: &RequestRecord, position: usize) -> [Value; 9] {
    [
        Value::Text(request.request_id.clone()),
        Value::Int(position as i64),
        Value::Time(request.time.0),
        Value::Int(request.revision.into()),
        Value::Text(request.model.clone()),
        Value::Text(request.path.clone()),
        Value::Text(request.outcome.as_str().to_owned()),
        Value::Int(request.status.into()),
        Value::Float(request.latency_ms),
    ]
}

/// Moves the values of its fields into a row. Returns the number of those that went to `extra`.
fn place_fields<'a>(
    row: &mut Vec<Value>,
    fields: impl Iterator<Item = &'a mut (String, Value)>,
    schema: &Schema,
) -> u64 {
    row.resize_with(schema.width(), Value::default);
    let mut extra = BTreeMap::new();
    for (column, value) in fields {
        let value = std::mem::take(value);
        let unfit = match schema.find(column) {
            Some((position, column_type)) => {
                let (stored, unfit) = match value.cast(column_type) {
                    Ok(value) => (value, Value::Null),
                    Err(value) => (Value::Null, value),
                };
                row[position] = stored;
                unfit
            }
            None => value,
        };
        if unfit != Value::Null {
            extra.insert(column.clone(), unfit.into_json());
        }
    }

    let count = extra.len() as u64;
    if let Some((position, _)) = schema.find(columns::EXTRA).filter(|_| count > 0) {
        row[position] = Value::Text(serde_json::Value::from_iter(extra).to_string());
    }
    count
}
