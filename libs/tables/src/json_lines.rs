//! Reads JSON Lines files: one object per line, whose keys are the columns.

use std::collections::HashMap;
use std::io::{BufRead, Read};

use runyard_pipeline::ColumnType;
use serde_json::{Map, Value};

use crate::error::TableError;
use crate::profile::{ColumnChoice, ColumnProfile, TableProfile};
use crate::text::{ROW_BYTES_MAX, is_timestamp};

/// The words that Python's `json` module writes for special floats, and their replacements.
pub(crate) type SpecialFloats = [(&'static [u8], &'static [u8])];

/// The largest finite numbers stand for the infinities, since they too are outside any range.
const SPECIAL_FLOATS: &SpecialFloats = &[(b"NaN", b"null"), (b"Infinity", b"1.7e308")];

pub(crate) fn read(
    mut text: impl BufRead,
    choice: ColumnChoice<'_>,
) -> Result<TableProfile, TableError> {
    let mut table = TableProfile::default();
    let mut indexes = HashMap::new();
    let mut bytes = Vec::new();
    let mut line = 0;
    loop {
        bytes.clear();
        line += 1;
        match text.by_ref().take(ROW_BYTES_MAX).read_until(b'\n', &mut bytes)? as u64 {
            0 => return Ok(table),
            ROW_BYTES_MAX => return Err(TableError::at_line(line, "the row exceeds 64 MiB")),
            _ if bytes.trim_ascii().is_empty() => continue,
            _ => table.rows += 1,
        }

        for (name, value) in parse_row(bytes.trim_ascii(), line, SPECIAL_FLOATS)? {
            let index = match indexes.get(&name) {
                Some(index) => *index,
                None => *indexes.entry(name.clone()).or_insert(table.add_column(&name)?),
            };
            if choice.includes(&name) {
                add_value(&mut table.columns[index], &value, line);
            }
        }
    }
}

pub(crate) fn parse_row(
    bytes: &[u8],
    line: u64,
    specials: &SpecialFloats,
) -> Result<Map<String, Value>, TableError> {
    let value = serde_json::from_slice(bytes)
        .or_else(|_| serde_json::from_slice(&replace_special_floats(bytes, specials)));
    let problem = match value {
        Ok(Value::Object(row)) => return Ok(row),
        Ok(_) => "the row is not a JSON object".to_owned(),
        Err(error) => format!("invalid JSON near column {}", error.column()),
    };
    Err(TableError::at_line(
        line,
        format!("{problem}; write one complete object per line, in UTF-8"),
    ))
}

/// Replaces `NaN` and `Infinity` outside strings.
fn replace_special_floats(mut rest: &[u8], specials: &SpecialFloats) -> Vec<u8> {
    let mut out = Vec::with_capacity(rest.len());
    let mut in_string = false;
    while let Some(first) = rest.first() {
        let special = specials.iter().find(|(word, _)| !in_string && rest.starts_with(word));
        let (length, replacement) = match special {
            Some((word, replacement)) => (word.len(), *replacement),
            None if *first == b'\\' && rest.len() > 1 => (2, &rest[..2]),
            None => (1, &rest[..1]),
        };

        in_string ^= *first == b'"';
        out.extend_from_slice(replacement);
        rest = &rest[length..];
    }
    out
}

fn add_value(column: &mut ColumnProfile, value: &Value, line: u64) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => ColumnType::Bool,
        Value::Number(number) if number.is_f64() => ColumnType::Float,
        Value::Number(_) => ColumnType::Int,
        Value::String(text) if is_timestamp(text) => ColumnType::Timestamp,
        Value::String(_) => ColumnType::String,
        Value::Array(_) => ColumnType::List,
        Value::Object(_) => ColumnType::Struct,
    };

    if let Some(number) = value.as_f64() {
        column.extend_range(number, line);
    }
    column.add_value(kind, line, || value.to_string());
}
