//! Turns the images and audio that a Parquet or Arrow file embeds into files.

use std::path::Path;

use runyard_tables::{Json, file_extension, media_extension};
use runyard_types::Digest;
use serde_json::json;

use crate::error::ExamplesError;
use crate::example::Value;
use crate::reader::ExampleReader;

/// Returns the value of a list or a struct. Each `{ bytes, path }` in it, as Hugging Face's `datasets`
/// writes them, becomes a path.
pub(crate) fn nested(reader: &ExampleReader<'_>, text: &str) -> Result<Value, ExamplesError> {
    let parsed = if text.contains("\"bytes\":") { Json::parse(text) } else { None };
    let Some(json) = parsed else { return Ok(Value::Json(text.to_owned())) };
    match media_value(reader, json)? {
        Some(value) => Ok(value),
        None => with_paths(reader, json).map(Value::Json),
    }
}

/// Returns the value of a binary cell: a file if it has a known format, and otherwise its text.
pub(crate) fn binary(reader: &ExampleReader<'_>, text: &str) -> Result<Value, ExamplesError> {
    let bytes = decode(text);
    match media_extension(&bytes) {
        Some(extension) => store(reader, &bytes, extension),
        None => Ok(Value::Text(text.to_owned())),
    }
}

/// Returns the text of `json` with paths in place of its media. Keys keep their order.
fn with_paths(reader: &ExampleReader<'_>, json: Json<'_>) -> Result<String, ExamplesError> {
    if let Some(Value::File(path) | Value::Text(path)) = media_value(reader, json)? {
        return Ok(json!(path).to_string());
    }
    let items = json.items().map(|item| with_paths(reader, item)).collect::<Result<Vec<_>, _>>()?;
    Ok(if json.is_object() {
        let entries: Vec<String> = items.chunks(2).map(|entry| entry.join(":")).collect();
        format!("{{{}}}", entries.join(","))
    } else if json.is_list() {
        format!("[{}]", items.join(","))
    } else {
        json.text().to_owned()
    })
}

/// Returns `None` unless `json` has exactly `bytes` and `path`.
fn media_value(reader: &ExampleReader<'_>, json: Json<'_>) -> Result<Option<Value>, ExamplesError> {
    let mut entries: Vec<_> = json.entries().take(3).collect();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    let [(first, bytes), (second, path)] = &entries[..] else { return Ok(None) };
    let string =
        |value: &Json<'_>| value.text().starts_with('"').then(|| value.string().into_owned());
    match (&**first, string(bytes), &**second, string(path)) {
        ("bytes", Some(text), "path", path) => {
            let path = path.unwrap_or_default();
            let named = Path::new(&path).extension().and_then(|it| it.to_str());
            let named = named.filter(|it| it.len() < 10 && it.chars().all(char::is_alphanumeric));
            let bytes = decode(&text);
            store(reader, &bytes, file_extension(&bytes, &path).or(named).unwrap_or("bin"))
                .map(Some)
        }
        ("bytes", None, "path", Some(path)) if bytes.text() == "null" => {
            Ok(Some(Value::Text(path)))
        }
        _ => Ok(None),
    }
}

/// The reader of tables gives binary data as `0x` and hexadecimal digits, unless it is UTF-8.
fn decode(text: &str) -> Vec<u8> {
    let bytes = text.strip_prefix("0x").and_then(|digits| hex::decode(digits).ok());
    let bytes = bytes.filter(|bytes| std::str::from_utf8(bytes).is_err());
    bytes.unwrap_or_else(|| text.as_bytes().to_vec())
}

/// Names the file after its content, so that every run's output shares one stored copy.
fn store(
    reader: &ExampleReader<'_>,
    bytes: &[u8],
    extension: &str,
) -> Result<Value, ExamplesError> {
    let name = format!("{:.32}.{extension}", Digest::of(bytes).to_string());
    let (Some(root), Some(output)) = (reader.roots.first(), reader.output) else {
        return Ok(Value::File(format!("{}/{name}", runyard_pipeline::Examples::OUTPUT_PATH)));
    };
    fs_err::write(root.join(output).join(&name), bytes)?;
    Ok(Value::File(output.join(name).to_string_lossy().into_owned()))
}
