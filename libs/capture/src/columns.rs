//! The names of a captured dataset's columns.

pub const REQUEST_ID: &str = "request_id";
/// A row's position in its request, from 0. The rows of a request are adjacent, in one file.
pub const ROW: &str = "row";
pub const TIME: &str = "time";
pub const REVISION: &str = "revision";
pub const MODEL: &str = "model";
pub const PATH: &str = "path";
pub const OUTCOME: &str = "outcome";
pub const STATUS: &str = "status";
pub const LATENCY_MS: &str = "latency_ms";
pub const LABEL: &str = "label";
pub const LABEL_TIME: &str = "label_time";
/// A user's rating, in three columns that a file has once any of its rows is rated. Requests often have
/// a `rating` or a `comment` of their own.
pub const SCORE: &str = "feedback.score";
pub const COMMENT: &str = "feedback.comment";
pub const SCORE_TIME: &str = "feedback.received";
/// An answer that is one scalar for each row.
pub const PREDICTION: &str = "prediction";
/// The JSON text of a request that has no known shape.
pub const REQUEST: &str = "request";
/// True if the request's body was not kept, and otherwise null. No field gets this name: `omitted` is not
/// reserved.
pub const REQUEST_OMITTED: &str = "request.omitted";
/// The paths of the files that are kept of an upload, with a space between them. No field gets this name
/// either.
pub const REQUEST_FILES: &str = "request.files";
/// The JSON text of an answer that has no known shape, in its request's first row.
pub const ANSWER: &str = "answer";
/// A JSON object with the row's values that fit no column.
pub const EXTRA: &str = "extra";

/// The columns with which every file starts.
pub const BOOKKEEPING: [&str; 12] = [
    REQUEST_ID, ROW, TIME, REVISION, MODEL, PATH, OUTCOME, STATUS, LATENCY_MS, LABEL, LABEL_TIME,
    EXTRA,
];

const REQUEST_PREFIX: &str = "request.";
const ANSWER_PREFIX: &str = "answer.";

/// Returns the column of a request's field: its name, or `request.NAME` if that is reserved.
pub fn of_request_field(field: &str) -> String {
    if is_reserved(field) { format!("{REQUEST_PREFIX}{field}") } else { field.to_owned() }
}

/// Returns the request's field that a column holds.
pub fn request_field(column: &str) -> Option<&str> {
    let renamed = column
        .strip_prefix(REQUEST_PREFIX)
        .filter(|_| !matches!(column, REQUEST_OMITTED | REQUEST_FILES));
    renamed.or_else(|| (!is_reserved(column)).then_some(column))
}

pub(crate) fn of_answer_field(field: &str) -> String {
    format!("{ANSWER_PREFIX}{field}")
}

/// Returns the answer's field that a column holds.
pub fn answer_field(column: &str) -> Option<&str> {
    column.strip_prefix(ANSWER_PREFIX)
}

/// Returns whether a column holds the answer or a part of it.
pub fn is_answer(column: &str) -> bool {
    matches!(column, PREDICTION | ANSWER) || answer_field(column).is_some()
}

/// pyarrow has columns of its own that start with `__`, and takes a leading dot for a path.
fn is_reserved(name: &str) -> bool {
    BOOKKEEPING.contains(&name)
        || matches!(name, "" | REQUEST | SCORE | COMMENT | SCORE_TIME)
        || is_answer(name)
        || [REQUEST_PREFIX, "__", "."].iter().any(|prefix| name.starts_with(prefix))
}
