//! Removes the fields that `capture.drop` names from JSON bodies.
//!
//! Where it is unclear which values belong to such a field, the whole body counts as unreadable.

use std::collections::BTreeSet;

use runyard_tables::{Json, NotJson};

use super::json_tree::{JsonNode, unquote};
use super::{LabelRecord, LabelTarget, Record};

/// The fields that name the columns of a table whose rows are lists: MLflow's and Seldon's.
const HEADER_FIELDS: [&str; 2] = ["columns", "names"];
/// How many strings that hold JSON may lie within each other.
const ENCODINGS_MAX: usize = 4;

/// The names of the fields that are never stored. They match at any depth, ignoring case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DropFields {
    names: Vec<DropName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct DropName {
    as_given: String,
    lowercase: String,
}

/// JSON without the dropped fields. A number may also be `NaN`, `Infinity` or `-Infinity`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CleanJson {
    pub text: String,
    pub has_dropped_fields: bool,
}

impl DropFields {
    pub fn new<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> Self {
        let names = names.into_iter().map(|name| DropName {
            as_given: name.as_ref().to_owned(),
            lowercase: name.as_ref().to_lowercase(),
        });
        Self { names: names.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns whether this drops every field that `other` drops.
    pub fn covers(&self, other: &Self) -> bool {
        other.names.iter().all(|name| self.matches(&name.as_given))
    }

    pub fn matches(&self, field: &str) -> bool {
        self.names.iter().any(|name| name.matches(field))
    }

    /// Returns the body without the dropped fields, or `None` if it is unreadable. Adds the names
    /// that occur to `matched`.
    pub fn clean(&self, body: String, matched: &mut BTreeSet<String>) -> Option<CleanJson> {
        let document = Json::parse_document(&body).ok()?;
        if self.is_empty() {
            return Some(CleanJson { text: body, has_dropped_fields: false });
        }

        let mut removal = Removal { drop: self, matched, removed: 0, encodings: 0 };
        let rewritten = removal.rewrite(document)?;
        Some(CleanJson { has_dropped_fields: rewritten.is_some(), text: rewritten.unwrap_or(body) })
    }

    /// Cleans each line of a stream that holds JSON, and leaves the others as they are.
    pub fn clean_events(&self, stream: &str) -> String {
        let lines = stream.split('\n').map(|line| {
            let event = line.strip_prefix("data:").unwrap_or(line).trim();
            let kept = self.clean(event.to_owned(), &mut BTreeSet::new());
            kept.map_or_else(|| line.to_owned(), |json| line.replacen(event, &json.text, 1))
        });
        Vec::from_iter(lines).join("\n")
    }

    /// Cleans a record's bodies. Leaves out an unreadable answer, and returns `None` for an
    /// unreadable request, a label whose key is a dropped field, or a rating whose score is.
    pub fn apply(&self, record: Record, matched: &mut BTreeSet<String>) -> Option<Record> {
        match record {
            Record::Request(mut record) if !self.is_empty() => {
                if record.files.iter().all(|file| file.is_dropped_by(self)) {
                    record.omit_upload();
                }
                record.files.retain(|file| !file.is_dropped_by(self));
                if record.has_request() {
                    let request = self.clean(std::mem::take(&mut record.request), matched)?;
                    record.request = request.text;
                    record.has_dropped_fields |= request.has_dropped_fields;
                }
                let answer = record.answer.take().and_then(|answer| self.clean(answer, matched));
                record.answer = answer.map(|answer| answer.text);
                Some(Record::Request(record))
            }
            Record::Label(mut record) if record.rating().is_some() => {
                let rating = self.clean(record.label.to_string(), matched)?;
                if rating.has_dropped_fields {
                    record.label = serde_json::from_str(&rating.text).ok()?;
                }
                record.rating().is_some().then_some(Record::Label(record))
            }
            Record::Label(LabelRecord { target: LabelTarget::Key { ref field, .. }, .. })
                if self.matches(field) =>
            {
                None
            }
            Record::Request(_) | Record::Label(_) => Some(record),
        }
    }
}

impl DropName {
    fn matches(&self, field: &str) -> bool {
        field.eq_ignore_ascii_case(&self.lowercase)
            || !field.is_ascii() && field.to_lowercase() == self.lowercase
    }
}

/// One pass over a body. A method that returns `None` has found the body unreadable.
struct Removal<'a> {
    drop: &'a DropFields,
    matched: &'a mut BTreeSet<String>,
    /// How often a dropped name has occurred.
    removed: usize,
    /// The number of strings within which the current document lies.
    encodings: usize,
}

impl Removal<'_> {
    /// Returns the new text of a document, or `Some(None)` if it has no dropped field.
    fn rewrite(&mut self, document: Json<'_>) -> Option<Option<String>> {
        let removed_before = self.removed;
        let mut tree = JsonNode::of(document)?;
        self.visit(&mut tree)?;

        Some((self.removed > removed_before).then(|| {
            let mut text = String::with_capacity(document.text().len());
            tree.write(&mut text);
            text
        }))
    }

    fn visit(&mut self, node: &mut JsonNode<'_>) -> Option<()> {
        match node {
            JsonNode::Scalar(text) => {
                if let Some(rewritten) = self.rewrite_string(text)? {
                    *text = serde_json::Value::String(rewritten).to_string().into();
                }
                Some(())
            }
            JsonNode::Array(items) => {
                items.retain(|item| !self.is_dropped_tensor(item));
                items.iter_mut().try_for_each(|item| self.visit(item))
            }
            JsonNode::Object(fields) => {
                self.remove_columns(fields)?;
                fields.retain(|(name, value)| {
                    !self.is_dropped(name) && !self.is_dropped_partial_json(name, value)
                });
                fields.iter_mut().try_for_each(|(_, value)| self.visit(value))
            }
        }
    }

    /// Like `rewrite`, for a string that holds JSON, as from a client that encodes its body twice.
    fn rewrite_string(&mut self, scalar: &str) -> Option<Option<String>> {
        // The quotes around a name would be escaped.
        let may_hold_names = scalar.starts_with('"') && scalar.contains('\\');
        let string = may_hold_names.then(|| unquote(scalar)).flatten();
        let document = match string.as_deref().map(Json::parse_document) {
            None | Some(Err(NotJson::Invalid)) => return Some(None),
            Some(Err(NotJson::TooDeep)) => return None,
            Some(Ok(document)) => document,
        };
        if self.encodings == ENCODINGS_MAX {
            return None;
        }

        self.encodings += 1;
        let rewritten = self.rewrite(document);
        self.encodings -= 1;
        rewritten
    }

    /// Removes the dropped columns from a table like `{"columns": ["a", "b"], "data": [[1, 2]]}`.
    fn remove_columns(&mut self, fields: &mut [(&str, JsonNode<'_>)]) -> Option<()> {
        let mut headers = fields.iter().filter_map(|(name, value)| {
            let JsonNode::Array(columns) = value else { return None };
            HEADER_FIELDS.iter().find(|header| is_named(name, header))?;
            let dropped: Vec<bool> = columns.iter().map(|it| self.is_dropped_name(it)).collect();
            dropped.contains(&true).then_some(dropped)
        });
        let Some(dropped) = headers.next() else { return Some(()) };
        if headers.next().is_some() {
            return None;
        }

        for (name, value) in fields.iter_mut().filter(|(name, _)| !is_named(name, "index")) {
            let is_header = HEADER_FIELDS.iter().any(|header| is_named(name, header));
            let JsonNode::Array(items) = value else {
                if is_named(name, "data") || is_named(name, "tensor") {
                    return None;
                }
                continue;
            };

            if is_header || items.iter().any(|item| matches!(item, JsonNode::Scalar(_))) {
                remove_cells(items, &dropped)?;
                continue;
            }
            for row in items {
                let JsonNode::Array(cells) = row else { return None };
                remove_cells(cells, &dropped)?;
            }
        }
        Some(())
    }

    /// Returns whether an item is like `{"name": "email", "data": […]}`, as in the Open Inference
    /// Protocol.
    fn is_dropped_tensor(&mut self, item: &JsonNode<'_>) -> bool {
        let JsonNode::Object(fields) = item else { return false };
        fields.iter().any(|(name, _)| is_named(name, "data"))
            && fields.iter().any(|(name, it)| is_named(name, "name") && self.is_dropped_name(it))
    }

    /// Returns whether a field holds a tool call's arguments or a structured output that names a
    /// dropped field but is not JSON, as when `max_tokens` has cut it off.
    fn is_dropped_partial_json(&mut self, name: &str, value: &JsonNode<'_>) -> bool {
        let JsonNode::Scalar(text) = value else { return false };
        let is_call = is_named(name, "arguments");
        let is_output = is_call || is_named(name, "content") || is_named(name, "text");
        let Some(output) = is_output.then(|| unquote(text)).flatten() else { return false };

        (is_call || output.trim_start_matches(['[', ' ', '\n', '\r', '\t']).starts_with('{'))
            && Json::parse_document(&output).is_err()
            && output.split(['"', '\'', '\\']).any(|part| self.is_dropped(part))
    }

    /// Returns whether a value names a dropped field. A column's name can have several levels.
    fn is_dropped_name(&mut self, value: &JsonNode<'_>) -> bool {
        match value {
            JsonNode::Scalar(text) => self.is_dropped(text),
            JsonNode::Array(levels) => levels.iter().any(|level| self.is_dropped_name(level)),
            JsonNode::Object(fields) => {
                fields.iter().any(|(name, it)| is_named(name, "name") && self.is_dropped_name(it))
            }
        }
    }

    /// Returns whether a scalar's JSON text is a dropped name, and records it if so.
    fn is_dropped(&mut self, scalar: &str) -> bool {
        let field = unquote(scalar).unwrap_or(scalar.into());
        let removed_before = self.removed;
        for name in self.drop.names.iter().filter(|name| name.matches(&field)) {
            self.removed += 1;
            if !self.matched.contains(&name.as_given) {
                self.matched.insert(name.as_given.clone());
            }
        }
        self.removed > removed_before
    }
}

fn is_named(quoted_name: &str, name: &str) -> bool {
    unquote(quoted_name).is_some_and(|it| it.eq_ignore_ascii_case(name))
}

/// Removes a row's dropped cells. Returns `None` if the row does not fit the columns.
fn remove_cells(cells: &mut Vec<JsonNode<'_>>, dropped: &[bool]) -> Option<()> {
    (cells.len() == dropped.len()).then(|| {
        let mut dropped = dropped.iter();
        cells.retain(|_| dropped.next() == Some(&false));
    })
}

#[cfg(test)]
mod tests;
