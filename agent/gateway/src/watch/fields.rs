//! Extracts the watched fields from a JSON response, or from a stream of JSON lines or events.

use std::sync::Arc;

use http::{HeaderMap, header};
use runyard_evaluation::watch::WatchValue;
use serde_json::Value;

/// The longest body, or line of a stream, that is read.
const DOCUMENT_MAX: usize = 256 * 1024;
const TOO_LARGE: &str = "larger than 256 KiB";
/// Parts of the content types that hold one JSON document per line.
const STREAM_TYPES: [&str; 3] = ["text/event-stream", "ndjson", "jsonl"];

#[derive(Debug)]
pub(super) struct FieldReader {
    paths: Arc<[String]>,
    /// One value per path.
    values: Vec<WatchValue>,
    buffer: Vec<u8>,
    /// Selects one element of each array, because a response's elements are not independent.
    random: u64,
    is_stream: bool,
    has_json: bool,
    unreadable: Option<&'static str>,
}

impl FieldReader {
    pub(super) fn new(paths: Arc<[String]>, random: u64) -> Self {
        let values = vec![WatchValue::Missing; paths.len()];
        let buffer = Vec::new();
        Self { paths, values, buffer, random, is_stream: false, has_json: false, unreadable: None }
    }

    pub(super) fn record_head(&mut self, headers: &HeaderMap) {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let content_type = text(header::CONTENT_TYPE).unwrap_or_default();
        self.is_stream = STREAM_TYPES.iter().any(|stream| content_type.contains(stream));
        if content_type.starts_with("application/grpc") {
            self.unreadable = Some("gRPC");
        } else if text(header::CONTENT_ENCODING).is_some_and(|coding| coding != "identity") {
            self.unreadable = Some("compressed");
        }
    }

    pub(super) fn record_data(&mut self, data: &[u8]) {
        if !self.is_stream {
            return self.append(data);
        }
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.append(part);
            if part.ends_with(b"\n") {
                self.parse_buffer();
            }
        }
    }

    /// Reads the buffered document. In a stream, each field keeps its last value.
    pub(super) fn parse_buffer(&mut self) {
        let text = self.buffer.strip_prefix(b"data:").unwrap_or(&self.buffer);
        if let Ok(document) = serde_json::from_slice::<Value>(text) {
            self.has_json = true;
            for (path, value) in self.paths.iter().zip(&mut self.values) {
                if let Some(field) = find_value(&document, path, self.random) {
                    *value = field;
                }
            }
        }
        self.buffer.clear();
    }

    /// Returns the values by path, or none if the body was unreadable. A body that is readable but
    /// not JSON lacks every field, so that a model that starts to answer with garbage is noticed.
    pub(super) fn values(&self) -> impl Iterator<Item = (&String, &WatchValue)> {
        let values = if self.unreadable.is_some() { &[][..] } else { &self.values };
        self.paths.iter().zip(values)
    }

    /// Returns why no JSON was read.
    pub(super) fn problem(&self) -> Option<&'static str> {
        self.unreadable.or((!self.has_json).then_some("not JSON"))
    }

    fn append(&mut self, data: &[u8]) {
        if self.unreadable.is_some() {
            return;
        }
        if self.buffer.len() + data.len() > DOCUMENT_MAX {
            (self.unreadable, self.buffer) = (Some(TOO_LARGE), Vec::new());
        } else {
            self.buffer.extend_from_slice(data);
        }
    }
}

/// Follows a path. Where it gives no index for an array, `random` selects the element.
fn find_value(mut value: &Value, path: &str, mut random: u64) -> Option<WatchValue> {
    let mut steps = path.split('.').peekable();
    loop {
        value = match (value, steps.peek()) {
            (Value::Array(items), step) => match step.and_then(|step| step.parse::<usize>().ok()) {
                Some(index) => steps.next().and(items.get(index))?,
                None => {
                    let index = random.checked_rem(items.len() as u64)?;
                    random /= items.len() as u64;
                    items.get(index as usize)?
                }
            },
            (Value::Object(members), _) => members.get(steps.next()?)?,
            (Value::Null, _) | (_, Some(_)) => return None,
            (Value::Bool(flag), None) => return Some(WatchValue::Label(flag.to_string())),
            (Value::Number(number), None) => return number.as_f64().map(WatchValue::Number),
            (Value::String(text), None) => return Some(WatchValue::label(text)),
        };
    }
}
