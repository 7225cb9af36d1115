//! Compares answers by value, and counts their differences by field.
//!
//! Each field has its own count and examples, so that one that always changes, such as a timestamp,
//! hides no other.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use runyard_proto::agent::ReplayAnswer;
use runyard_proto::v1::{ReplayChange, ReplayField};
use runyard_support::truncate_with_ellipsis;
use serde_json::{Number, Value};

/// The fields that are counted. Answers whose keys are data have any number of them.
const COUNTED_FIELDS_MAX: usize = 5_000;
const REPORTED_FIELDS_MAX: usize = 50;
const EXAMPLES_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 200;
const WHOLE_ANSWER: &str = "(answer)";
const STATUS: &str = "(status)";
const SIZE: &str = "(size)";

/// The differences of all answers so far.
#[derive(Debug, Default)]
pub(super) struct ChangedFields {
    fields: BTreeMap<String, FieldChanges>,
    has_uncounted_fields: bool,
}

#[derive(Debug, Default)]
struct FieldChanges {
    answers: u32,
    /// The largest changes with their sizes, largest first.
    examples: Vec<(f64, ReplayChange)>,
}

/// A value in the old and the new answer. `None` if it is absent, or not JSON.
#[derive(Debug, Clone, Copy, Default)]
struct Change<'a> {
    old: Option<&'a Value>,
    new: Option<&'a Value>,
}

impl ChangedFields {
    /// Compares two answers to a request, and returns whether they differ.
    pub(super) fn add(&mut self, request_id: &str, old: &ReplayAnswer, new: &ReplayAnswer) -> bool {
        let parse = |answer: &ReplayAnswer| serde_json::from_slice::<Value>(&answer.body).ok();
        // Events can split a dropped field, so a stream's values are not quoted.
        let (old_body, new_body, is_quoted) = match (parse(old), parse(new)) {
            (None, None) => (parse_events(&old.body), parse_events(&new.body), false),
            (old_body, new_body) => (old_body, new_body, true),
        };
        let (old_status, new_status) = (Value::from(old.status), Value::from(new.status));

        let [old_size, new_size] = [old, new].map(|answer| {
            Value::from(if answer.is_too_large { "over 1 MiB" } else { "up to 1 MiB" })
        });

        let mut changes = BTreeMap::new();
        if old_size != new_size {
            find_changes(SIZE, Change { old: Some(&old_size), new: Some(&new_size) }, &mut changes);
        } else if old.body != new.body {
            find_changes(
                "",
                Change { old: old_body.as_ref(), new: new_body.as_ref() },
                &mut changes,
            );
        }
        find_changes(
            STATUS,
            Change { old: Some(&old_status), new: Some(&new_status) },
            &mut changes,
        );

        for (name, change) in &changes {
            let is_shown = is_quoted || matches!(name.as_str(), STATUS | SIZE);
            self.count(name, request_id, if is_shown { *change } else { Change::default() });
        }
        !changes.is_empty()
    }

    fn count(&mut self, name: &str, request_id: &str, change: Change<'_>) {
        if self.fields.len() >= COUNTED_FIELDS_MAX && !self.fields.contains_key(name) {
            self.has_uncounted_fields = true;
            return;
        }

        let field = self.fields.entry(name.to_owned()).or_default();
        field.answers += 1;

        let size = change.size();
        let position = field.examples.partition_point(|(other_size, _)| *other_size >= size);
        if position < EXAMPLES_MAX {
            let text = |value: Option<&Value>| value.map(|value| excerpt(&value.to_string()));
            let example = ReplayChange {
                request_id: excerpt(request_id),
                old_value: text(change.old).unwrap_or_default(),
                new_value: text(change.new).unwrap_or_default(),
            };
            field.examples.insert(position, (size, example));
            field.examples.truncate(EXAMPLES_MAX);
        }
    }

    /// Returns the fields that changed most often, and whether there are more.
    pub(super) fn into_report(self) -> (Vec<ReplayField>, bool) {
        let has_more = self.has_uncounted_fields || self.fields.len() > REPORTED_FIELDS_MAX;
        let mut fields: Vec<_> = self.fields.into_iter().collect();
        fields.sort_by_key(|(_, field)| Reverse(field.answers));

        let fields = fields.into_iter().take(REPORTED_FIELDS_MAX).map(|(name, field)| {
            let largest_size = field.examples.first().map(|(size, _)| *size);
            ReplayField {
                name,
                changed: field.answers,
                largest_difference: largest_size.filter(|size| size.is_finite()),
                examples: field.examples.into_iter().map(|(_, example)| example).collect(),
            }
        });
        (fields.collect(), has_more)
    }
}

impl Change<'_> {
    /// Returns the distance between two numbers. Any other change is infinitely large.
    fn size(self) -> f64 {
        let numbers = self.old.and_then(Value::as_f64).zip(self.new.and_then(Value::as_f64));
        numbers.map_or(f64::INFINITY, |(old, new)| (new - old).abs())
    }
}

/// Returns a stream's lines as a list, or `None` unless one of them is a JSON object.
fn parse_events(body: &[u8]) -> Option<Value> {
    let lines = std::str::from_utf8(body).ok()?.lines().map(|line| {
        let event = line.strip_prefix("data:").unwrap_or(line);
        serde_json::from_str::<Value>(event).unwrap_or_else(|_| Value::from(line))
    });
    let lines = Vec::from_iter(lines);
    lines.iter().any(Value::is_object).then_some(Value::Array(lines))
}

/// Adds the largest change of each field at or below `name`. All items of a list are one field. The
/// JSON parser limits the depth.
fn find_changes<'a>(name: &str, values: Change<'a>, changes: &mut BTreeMap<String, Change<'a>>) {
    match (values.old, values.new) {
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            let separator = if name.is_empty() { "" } else { "." };
            for key in old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))) {
                let members = Change { old: old.get(key), new: new.get(key) };
                find_changes(&excerpt(&format!("{name}{separator}{key}")), members, changes);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) if old.len() == new.len() => {
            let name = excerpt(&format!("{name}[]"));
            for (old, new) in old.iter().zip(new) {
                find_changes(&name, Change { old: Some(old), new: Some(new) }, changes);
            }
        }
        (Some(Value::Number(old)), Some(Value::Number(new))) if are_equal(old, new) => {}
        (Some(old), Some(new)) if old == new => {}
        _ => {
            let name = if name.is_empty() { WHOLE_ANSWER } else { name };
            let largest = changes.entry(name.to_owned()).or_insert(values);
            if values.size() > largest.size() {
                *largest = values;
            }
        }
    }
}

/// `1` equals `1.0`. Two integers are compared exactly, because a float cannot hold every large ID.
fn are_equal(old: &Number, new: &Number) -> bool {
    if old.is_f64() || new.is_f64() { old.as_f64() == new.as_f64() } else { old == new }
}

/// Shortens a text for the report.
pub(super) fn excerpt(text: &str) -> String {
    truncate_with_ellipsis(text, TEXT_BYTES_MAX)
}
