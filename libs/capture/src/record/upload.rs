//! Turns an upload into a request in JSON that names its files, and those files.
//!
//! A file's name comes from its time and content, and its extension from a fixed list. No name therefore
//! leaves the dataset's folder, or has an extension that a browser would run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use runyard_tables::{Json, NotJson, file_extension};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{BODY_BYTES_MAX, DropFields, RequestRecord};
use crate::file_name::upload_stem;
use crate::multipart::{self, FormPart};

/// Maximum size of an upload whose files are kept. Its record must fit into one message.
pub const UPLOAD_BYTES_MAX: usize = 3 << 20;
/// The field of a body that is one file.
const BODY_FIELD: &str = "file";
const NAME_LEVELS_MAX: usize = 8;

/// A file that a request names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedFile {
    /// The request's field, by which `drop` removes it.
    pub field: String,
    pub bytes: Bytes,
}

impl UploadedFile {
    pub(super) fn is_dropped_by(&self, drop: &DropFields) -> bool {
        drop.matches(&self.field) || name_levels(&self.field).any(|level| drop.matches(level))
    }
}

impl RequestRecord {
    /// Returns the path in the dataset of one of the record's files: the one that its request names.
    pub fn file_path(&self, file: &UploadedFile) -> String {
        let stem = upload_stem(self.time.0, &file.bytes);
        let rest = self.request.split_once(&stem).map_or("", |(_, rest)| rest);
        // A client can write such a path into a field, so the extension is checked again.
        match rest.split('"').next().unwrap_or_default() {
            // Release 0.6.0 stored formats under these that now have their own.
            ending @ (".bin" | ".mp4") => stem + ending,
            ending => format!("{stem}.{}", file_extension(&file.bytes, ending).unwrap_or("bin")),
        }
    }

    /// Makes a multipart form or a binary body the record's request. Returns `false` for any other body,
    /// because `drop` could not clean it. Adds the dropped names that occur to `matched`.
    pub fn set_upload(
        &mut self,
        content_type: &str,
        body: &Bytes,
        drop: &DropFields,
        matched: &mut BTreeSet<String>,
    ) -> bool {
        let parts = match multipart::boundary(content_type) {
            Some(boundary) => multipart::parts(body, boundary),
            None if is_binary(body) => {
                Some(vec![FormPart { name: BODY_FIELD, file_name: Some(""), content: body }])
            }
            None => None,
        };
        let Some(parts) = parts else { return false };

        let (mut fields, mut files, mut extensions) = (Map::new(), Vec::new(), BTreeMap::new());
        // A browser sends an empty part for a file that was not chosen.
        for part in
            parts.iter().filter(|part| !(part.file_name.is_some() && part.content.is_empty()))
        {
            let value = match std::str::from_utf8(part.content) {
                // Clients send a form's metadata as a file of JSON, which `drop` must reach.
                Ok(text)
                    if part.file_name.is_none()
                        || Json::parse_document(text) != Err(NotJson::Invalid) =>
                {
                    text.to_owned()
                }
                _ => {
                    let bytes = body.slice_ref(part.content);
                    let stem = upload_stem(self.time.0, &bytes);
                    let extension = file_extension(&bytes, part.file_name.unwrap_or_default());
                    // Equal files are stored once, so they share the first one's extension.
                    let extension = *extensions.entry(stem.clone()).or_insert(extension);
                    files.push(UploadedFile { field: part.name.to_owned(), bytes });
                    format!("{stem}.{}", extension.unwrap_or("bin"))
                }
            };
            if drop.matches(part.name) {
                // It is removed below, under its whole name.
                fields.insert(part.name.to_owned(), value.into());
            } else if insert_field(&mut fields, part.name, value).is_none() {
                return false;
            }
        }

        files.retain(|file| !file.is_dropped_by(drop));
        match drop.clean(Value::from(fields).to_string(), matched) {
            Some(json) if !files.is_empty() && json.text.len() <= BODY_BYTES_MAX => {
                (self.request, self.has_dropped_fields) = (json.text, json.has_dropped_fields);
                self.files = files;
                true
            }
            _ => false,
        }
    }

    /// Removes an upload's files, and the request that names them.
    pub fn omit_upload(&mut self) {
        if !self.files.is_empty() {
            (self.files, self.request) = (Vec::new(), String::new());
        }
    }
}

/// Splits a name such as `user[email]` or `user.email`.
fn name_levels(name: &str) -> impl Iterator<Item = &str> {
    name.split(['[', ']', '.']).filter(|level| !level.is_empty())
}

/// Adds a form's field, nested as its name says, so that `drop` finds it. A repeated name gives a list.
/// Returns `None` if the name is empty or too deep, or conflicts with another.
fn insert_field(mut fields: &mut Map<String, Value>, name: &str, value: String) -> Option<()> {
    let levels = Vec::from_iter(name_levels(name));
    let (last, parents) = levels.split_last().filter(|_| levels.len() <= NAME_LEVELS_MAX)?;
    for parent in parents {
        fields = fields.entry(*parent).or_insert_with(|| Map::new().into()).as_object_mut()?;
    }
    match fields.get_mut(*last) {
        Some(Value::Array(values)) => values.push(value.into()),
        Some(first) => *first = Value::from(vec![first.take(), value.into()]),
        None => _ = fields.insert((*last).to_owned(), value.into()),
    }
    Some(())
}

/// Text in another encoding than UTF-8 has no such control characters, apart from UTF-16's zeros.
fn is_binary(body: &[u8]) -> bool {
    runyard_tables::media_extension(body).is_some()
        || std::str::from_utf8(body).is_err() && body.iter().any(|byte| (1..8).contains(byte))
}

#[cfg(test)]
mod tests {
    use super::super::{Record, append_record, read_segment};
    use super::*;

    const PNG: &[u8] = b"\x89PNG\r\n\x1a\n";

    fn form(parts: &[(&str, &[u8])], drop: &[&str]) -> Option<RequestRecord> {
        let mut body = Vec::new();
        for (parameters, content) in parts {
            body.extend(
                format!("--b\r\nContent-Disposition: form-data; {parameters}\r\n\r\n").bytes(),
            );
            body.extend([content, &b"\r\n"[..]].concat());
        }
        body.extend(b"--b--");
        upload("multipart/form-data; boundary=b", &body, drop)
    }

    fn upload(content_type: &str, body: &[u8], drop: &[&str]) -> Option<RequestRecord> {
        let mut record = RequestRecord::default();
        let (body, drop) = (Bytes::copy_from_slice(body), DropFields::new(drop));
        record.set_upload(content_type, &body, &drop, &mut BTreeSet::new()).then_some(record)
    }

    #[test]
    fn form_names_its_files_by_content_and_loses_its_dropped_fields() {
        let parts: [(_, &[u8]); 5] = [
            ("name=photo; filename=\"../x.html\"", PNG),
            ("name=page; filename=x.svg", b"<script>"),
            ("name=passport; filename=x.png", PNG),
            ("name=email", b"a@b.example"),
            ("name=shop", b"7"),
        ];
        let record = form(&parts, &["email", "Passport"]).expect("it has files");
        let [photo, page] = [0, 1].map(|it| record.file_path(&record.files[it]));
        assert!(photo.starts_with("_files/1970-01-01/") && photo.ends_with(".png"), "{photo}");
        assert!(page.ends_with(".bin") && record.files.len() == 2, "{record:?}");
        let request: Value = record.request.parse().expect("JSON");
        assert_eq!(request, serde_json::json!({ "photo": photo, "page": page, "shop": "7" }));

        let mut segment = Vec::new();
        append_record(&mut segment, &Record::Request(record.clone()));
        assert_eq!(read_segment(&segment).next(), Some(Ok(Record::Request(record.clone()))));

        let drop_later = |names: &[&str]| {
            let stored = Record::Request(record.clone());
            match DropFields::new(names).apply(stored, &mut BTreeSet::new()) {
                Some(Record::Request(it)) => (it.files.len(), it.has_request()),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(
            [drop_later(&["page"]), drop_later(&["page", "photo"])],
            [(1, true), (0, false)]
        );
    }

    #[test]
    fn drop_reaches_nested_names_and_files_of_json() {
        let parts: [(_, &[u8]); 5] = [
            ("name=\"photos[]\"; filename=a", PNG),
            ("name=\"user[passport]\"; filename=b", PNG),
            ("name=\"user[email]\"", b"a@b.example"),
            ("name=owner.email", b"a@b.example"),
            ("name=meta; filename=blob", br#"{"email":"a@b.example","shop":7}"#),
        ];
        let record = form(&parts, &["email", "passport"]).expect("it has a file");
        let photo = record.file_path(&record.files[0]);
        let expected = serde_json::json!({ "photos": photo, "user": {}, "owner": {}, "meta": r#"{"shop":7}"# });
        assert_eq!((record.request.parse().ok(), record.files.len()), (Some(expected), 1));

        let record =
            form(&parts[..4], &["user[passport]", "user[email]", "owner.email"]).expect("a file");
        assert_eq!(record.request, format!(r#"{{"photos":"{photo}"}}"#));
        assert_eq!(record.files.len(), 1);
    }

    #[test]
    fn stored_file_has_the_path_that_its_request_names() {
        let memo: &[u8] = b"\0\0\0\x18ftypmp42\xff";
        let parts = [("name=a; filename=memo.m4a", memo), ("name=b; filename=copy.mov", memo)];
        let mut record = form(&parts, &[]).expect("it has files");
        let path = record.file_path(&record.files[1]);
        let stem = path.strip_suffix(".m4a").expect("the client's extension");
        assert_eq!(record.request, format!(r#"{{"a":"{path}","b":"{path}"}}"#));

        for (named, stored) in [("bin", "bin"), ("mp4", "mp4"), ("html", "mp4"), ("/../x", "mp4")] {
            record.request = format!(r#"{{"a":"{stem}.{named}"}}"#);
            assert_eq!(record.file_path(&record.files[0]), format!("{stem}.{stored}"));
        }
    }

    #[test]
    fn field_with_several_files_gets_a_column() {
        let record = form(&[("name=inputs; filename=a", PNG); 2], &[]).expect("it has files");
        let rows = crate::shapes::rows_of(&record, None);
        assert!(rows.len() == 1 && rows[0][0].0 == "inputs", "{rows:?}");
    }

    #[test]
    fn only_a_binary_body_is_a_file() {
        assert_eq!(upload("", PNG, &[]).expect("a file").files[0].bytes, PNG);
        for text in [&br#"{"email": "a@b.example"}"#[..], b"email=caf\xe9", b"\xff\xfea\0"] {
            assert_eq!(upload("application/octet-stream", text, &["email"]), None);
        }
        assert_eq!(form(&[("name=shop", b"7")], &[]), None);
    }
}
