//! What a gateway records, and the form in which it is spooled, uploaded and stored.
//!
//! A *record* is a request with its answer, or a label. A *segment* is a sequence of records.

mod drop_fields;
mod json_tree;
mod rating;
mod segment;
mod upload;

use runyard_types::TimestampMs;
use serde::{Deserialize, Serialize};

pub use self::drop_fields::{CleanJson, DropFields};
pub use self::rating::Rating;
pub use self::segment::{
    SEGMENT_BYTES_MAX, SegmentError, SegmentReader, append_record, filter_segment, intact_len,
    read_segment,
};
pub use self::upload::{UPLOAD_BYTES_MAX, UploadedFile};

/// Maximum size of a captured request body, and of a captured answer.
pub const BODY_BYTES_MAX: usize = 256 * 1024;
/// The `method` of a record from a table. No server has received it, so it is never replayed.
pub(crate) const TABLE_METHOD: &str = "(table)";
/// The `method` of a record that only removes a table's row.
pub(crate) const WITHDRAWAL_METHOD: &str = "(withdrawal)";

/// One entry of a segment. Fields are stored by position, so a new one goes last, with a serde
/// default.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Record {
    Request(RequestRecord),
    Label(LabelRecord),
}

/// A client's request and its answer, however often the gateway has tried it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestRecord {
    /// The `x-request-id`. A client may choose it, so two requests can have the same.
    pub request_id: String,
    /// When the request arrived. Records are in the order in which their requests ended.
    pub time: TimestampMs,
    /// The revision of the last try, or 0 if there was none.
    pub revision: u32,
    /// That revision's model, as `NAME@VERSION`. May be empty.
    pub model: String,
    pub method: String,
    /// The path that the replica got, without the query.
    pub path: String,
    pub outcome: Outcome,
    /// The HTTP status, or 0 if the client left before there was one.
    pub status: u16,
    /// The time until the end of the answer.
    pub latency_ms: f64,
    /// JSON, in which a number may also be `NaN`, `Infinity` or `-Infinity`. Empty if the body was not
    /// JSON, or too large.
    pub request: String,
    /// The same kind of JSON. `None` unless the request succeeded with a body of at most
    /// [`BODY_BYTES_MAX`].
    pub answer: Option<String>,
    /// `drop` has removed something from `request`.
    pub has_dropped_fields: bool,
    /// Only a row of a table of predictions has one, and only if it has a time or a request ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<RowFingerprint>,
    /// The files that `request` names, if it stands for an upload. A frame has them after the record.
    #[serde(skip)]
    pub files: Vec<UploadedFile>,
}

/// Identifies a prediction in every table that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowFingerprint {
    pub hash: u64,
    /// Whether the table gave the row's time, so that every copy has the same.
    pub has_time: bool,
    /// Like `hash`, without the features and the answer.
    pub identity: u64,
}

/// How a request ended for its client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    #[default]
    Success,
    ClientError,
    ServerError,
    /// The client left before the end of the answer.
    Abandoned,
}

/// A label from the feedback route, or a [`Rating`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LabelRecord {
    pub target: LabelTarget,
    /// A string, number or Boolean. For a whole request, also a list with one of these per row.
    pub label: serde_json::Value,
    /// When the label became known, if the client said so.
    pub time: Option<TimestampMs>,
    /// When the gateway got the label.
    pub received: TimestampMs,
}

/// The rows that a label is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LabelTarget {
    Request {
        id: String,
        /// The position in a batch, from 0.
        row: Option<u32>,
    },
    Key {
        /// The deployment's `capture.key` when the label arrived.
        field: String,
        /// A string as it is, or a number as its JSON text.
        value: String,
    },
}

/// Why a gateway has not recorded something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SkipReason {
    SpoolFull,
    DiskError,
    QueueFull,
    Oversized,
    NotJson,
    /// The request's body was not read to its end.
    Incomplete,
    NoBody,
    /// The record became older than `keep` in the spool.
    Expired,
    /// A segment had a torn or unreadable part. Counts such parts, not records.
    Damaged,
    /// The leader did not take the record, or `capture.key` changed before a label was uploaded.
    Refused,
    /// Feedback had an invalid label. Its client was told why.
    InvalidLabel,
    /// The request is recorded without its answer.
    AnswerOversized,
    /// The request is recorded without its answer.
    AnswerNotJson,
    /// The answer is recorded without its request.
    RequestOversized,
    /// The answer is recorded without its request.
    RequestNotJson,
    /// The upload was in the sample of `files`, but is too large, or came while there was no space.
    FileNotKept,
}

impl Record {
    /// Returns when the gateway got the request or the label.
    pub fn time(&self) -> TimestampMs {
        match self {
            Self::Request(request) => request.time,
            Self::Label(label) => label.received,
        }
    }
}

impl RequestRecord {
    pub fn has_request(&self) -> bool {
        !self.request.is_empty()
    }

    /// Returns whether `request` is what the client sent. An upload's is not.
    pub fn has_original_request(&self) -> bool {
        self.has_request() && self.files.is_empty()
    }

    /// Returns whether the record only removes the rows with its time and request ID.
    pub fn is_withdrawal(&self) -> bool {
        self.method == WITHDRAWAL_METHOD
    }
}

impl Outcome {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::ClientError => "client_error",
            Self::ServerError => "server_error",
            Self::Abandoned => "abandoned",
        }
    }
}

impl SkipReason {
    pub const ALL: [Self; 16] = [
        Self::SpoolFull,
        Self::DiskError,
        Self::QueueFull,
        Self::Oversized,
        Self::NotJson,
        Self::Incomplete,
        Self::NoBody,
        Self::Expired,
        Self::Damaged,
        Self::Refused,
        Self::InvalidLabel,
        Self::AnswerOversized,
        Self::AnswerNotJson,
        Self::RequestOversized,
        Self::RequestNotJson,
        Self::FileNotKept,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::SpoolFull => "spool_full",
            Self::DiskError => "disk_error",
            Self::QueueFull => "queue_full",
            Self::Oversized => "oversized",
            Self::NotJson => "not_json",
            Self::Incomplete => "incomplete",
            Self::NoBody => "no_body",
            Self::Expired => "expired",
            Self::Damaged => "damaged",
            Self::Refused => "refused",
            Self::InvalidLabel => "invalid_label",
            Self::AnswerOversized => "answer_oversized",
            Self::AnswerNotJson => "answer_not_json",
            Self::RequestOversized => "request_oversized",
            Self::RequestNotJson => "request_not_json",
            Self::FileNotKept => "file_not_kept",
        }
    }
}
