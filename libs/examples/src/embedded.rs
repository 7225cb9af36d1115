//! Turns the images and audio that a Parquet or Arrow file embeds into files.

use std::path::Path;

use runyard_tables::{file_extension, media_extension};
use runyard_types::Digest;
use serde_json::Value as Json;

use crate::error::ExamplesError;
use crate::example::Value;
use crate::reader::ExampleReader;

/// Returns the value of a list or a struct. Each `{ bytes, path }` in it, as Hugging Face's `datasets`
/// writes them, becomes a path.
pub(crate) fn nested(reader: &ExampleReader<'_>, text: &str) -> Result<Value, ExamplesError> {
    let parsed = if text.contains("\"bytes\":") { serde_json::from_str(text).ok() } else { None };
    let Some(mut json) = parsed else { return Ok(Value::Json(text.to_owned())) };
    if let Some(value) = media_value(reader, &json)? {
        return Ok(value);
    }
    replace_media(reader, &mut json)?;
    Ok(Value::Json(json.to_string()))
}

/// Returns the value of a binary cell: a file if it has a known format, and otherwise its text.
pub(crate) fn binary(reader: &ExampleReader<'_>, text: &str) -> Result<Value, ExamplesError> {
    let bytes = decode(text);
    match media_extension(&bytes) {
        Some(extension) => store(reader, &bytes, extension),
        None => Ok(Value::Text(text.to_owned())),
    }
}

fn replace_media(reader: &ExampleReader<'_>, json: &mut Json) -> Result<(), ExamplesError> {
    if let Some(Value::File(path) | Value::Text(path)) = media_value(reader, json)? {
        *json = path.into();
    }
    match json {
        Json::Array(items) => items.iter_mut().try_for_each(|it| replace_media(reader, it)),
        Json::Object(map) => map.values_mut().try_for_each(|it| replace_media(reader, it)),
        _ => Ok(()),
    }
}

/// Returns `None` unless `json` has exactly `bytes` and `path`.
fn media_value(reader: &ExampleReader<'_>, json: &Json) -> Result<Option<Value>, ExamplesError> {
    let Some(map) = json.as_object().filter(|map| map.len() == 2) else { return Ok(None) };
    match (map.get("bytes"), map.get("path")) {
        (Some(Json::String(text)), Some(path)) => {
            let path = path.as_str().unwrap_or_default();
            let named = Path::new(path).extension().and_then(|it| it.to_str());
            let named = named.filter(|it| it.len() < 10 && it.chars().all(char::is_alphanumeric));
            let bytes = decode(text);
            store(reader, &bytes, file_extension(&bytes, path).or(named).unwrap_or("bin")).map(Some)
        }
        (Some(Json::Null), Some(Json::String(path))) => Ok(Some(Value::Text(path.clone()))),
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
