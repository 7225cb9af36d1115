//! Extracts the watched fields from the JSON documents of a response.

use std::sync::Arc;

use runyard_evaluation::watch::WatchValue;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct FieldReader {
    paths: Arc<[String]>,
    /// One value per path.
    values: Vec<WatchValue>,
    /// Selects one element of each array, because a response's elements are not independent.
    random: u64,
    has_json: bool,
    /// Why a part of the body could not be read.
    pub(super) unreadable: Option<&'static str>,
}

impl FieldReader {
    pub(super) fn new(paths: Arc<[String]>, random: u64) -> Self {
        let values = vec![WatchValue::Missing; paths.len()];
        Self { paths, values, random, has_json: false, unreadable: None }
    }

    /// Reads a document. In a stream, each field keeps its last value.
    pub(super) fn read(&mut self, document: &Value) {
        self.has_json = true;
        for (path, value) in self.paths.iter().zip(&mut self.values) {
            if let Some(field) = find_value(document, path, self.random) {
                *value = field;
            }
        }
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
