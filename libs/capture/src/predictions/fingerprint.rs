//! Hashes the rows of a table. Datasets store these hashes, so they must never change.

use std::borrow::Cow;
use std::collections::HashMap;

use foldhash::fast::RandomState;
use rmp::Marker;
use runyard_tables::{CellBuffer, CellKind, Json, is_plain_decimal, write_float64};
use serde::Serialize;

use crate::record::{RequestRecord, RowFingerprint};

/// MessagePack's markers for a list of two, and for a string of under 32 bytes plus its length.
const PAIR: u8 = 0x92;
const SHORT_STRING: u8 = 0xa0;

/// A name and a value.
type Field<'a> = (Cow<'a, str>, Cow<'a, str>);

/// Hashes the rows of one table.
#[derive(Debug, Default)]
pub struct RowHasher {
    /// How often each row and identity has occurred, by its hash.
    occurrences: HashMap<u64, u64, RandomState>,
    encoded: Vec<u8>,
}

impl RowHasher {
    /// Returns the next row's fingerprint. Without a key or a request ID, its identity is its hash.
    /// `model` is `None` if it depends on when the table is sent.
    pub fn fingerprint(
        &mut self,
        record: &RequestRecord,
        has_time: bool,
        model: Option<&str>,
        key: Option<&str>,
    ) -> RowFingerprint {
        // The MessagePack of `(request_id, time, model, request, answer)`.
        let out = &mut self.encoded;
        out.clear();
        out.push(Marker::FixArray(5).to_u8());
        write_value(out, &record.request_id);
        write_value(out, &has_time.then_some(record.time));
        write_value(out, &model);
        let shared_bytes = out.len();

        let request = canonical_fields(&record.request);
        write_fields(out, &request);
        match &record.answer {
            Some(answer) => write_fields(out, &canonical_fields(answer)),
            None => out.push(Marker::Null.to_u8()),
        }
        let hash = self.hash_encoded();

        let key = request.iter().find(|(name, _)| key == Some(&**name));
        if key.is_none() && record.request_id.is_empty() {
            return RowFingerprint { hash, has_time, identity: hash };
        }
        // That of `(request_id, time, model, key)`.
        self.encoded.truncate(shared_bytes);
        self.encoded[0] = Marker::FixArray(4).to_u8();
        write_value(&mut self.encoded, &key);
        RowFingerprint { hash, has_time, identity: self.hash_encoded() }
    }

    /// Equal rows of one table are separate predictions, so each gets its own hash.
    fn hash_encoded(&mut self) -> u64 {
        let digest = blake3::hash(&self.encoded);
        let hash = u64::from_be_bytes(std::array::from_fn(|position| digest.as_bytes()[position]));
        let occurrences = self.occurrences.entry(hash).or_default();
        *occurrences += 1;
        hash.wrapping_add(*occurrences)
    }
}

fn write_value(out: &mut Vec<u8>, value: &impl Serialize) {
    rmp_serde::encode::write(out, value).expect("a value serializes into memory");
}

/// Writes what [`write_value`] would, without its several calls for each cell.
fn write_fields(out: &mut Vec<u8>, fields: &[Field<'_>]) {
    rmp::encode::write_array_len(out, fields.len() as u32).expect("it is written into memory");
    for (name, value) in fields {
        out.push(PAIR);
        for text in [name, value] {
            if text.len() < 32 {
                out.push(SHORT_STRING | text.len() as u8);
                out.extend_from_slice(text.as_bytes());
            } else {
                write_value(out, text);
            }
        }
    }
}

/// Returns the fields of a request or an answer in a form that does not depend on the table's order
/// of columns, or on how it writes numbers: `14.0` is `14`, and `1e-03` is `0.001`.
fn canonical_fields(body: &str) -> Vec<Field<'_>> {
    let entries = Json::parse_only_row(body).unwrap_or_default().into_iter();
    let mut fields = Vec::from_iter(entries.map(|(name, value)| (name, canonical_text(value))));
    fields.sort_unstable();
    fields
}

fn canonical_text(value: Json<'_>) -> Cow<'_, str> {
    let text = value.text();
    if text.starts_with('"') {
        return value.string();
    }
    // A float keeps this many digits, so it would be written with the same ones.
    if text.len() <= f64::DIGITS as usize && is_plain_decimal(text) {
        let is_padded = text.ends_with('0') && text.contains('.');
        return Cow::Borrowed(if is_padded {
            text.trim_end_matches('0').trim_end_matches('.')
        } else {
            text
        });
    }

    let mut buffer = CellBuffer::default();
    let cell = value.cell(&mut buffer);
    // A long integer would lose digits as a float.
    let is_float = cell.kind == CellKind::Number && text.contains(['.', 'e', 'E']);
    Cow::Owned(match text.parse::<f64>() {
        Ok(number) if is_float => float_text(number),
        _ => cell.text.to_owned(),
    })
}

/// Returns `number.to_string()`, but faster.
fn float_text(number: f64) -> String {
    if number.abs() < 1e-4 || number.fract() == 0.0 {
        return number.to_string();
    }
    let mut text = String::new();
    write_float64(&mut text, number);
    text
}

#[cfg(test)]
mod tests {
    use runyard_types::{Digest, TimestampMs, encode};

    use super::*;

    fn fields_in_0_4(body: &str) -> Vec<(String, String)> {
        let mut buffer = CellBuffer::default();
        let rows = Json::parse(body).into_iter().flat_map(Json::items);
        let mut fields = Vec::from_iter(rows.flat_map(Json::entries).map(|(name, value)| {
            let cell = value.cell(&mut buffer);
            let is_float = cell.kind == CellKind::Number && cell.text.contains(['.', 'e', 'E']);
            let float = if is_float { cell.text.parse::<f64>().ok() } else { None };
            (name.into_owned(), float.map_or_else(|| cell.text.to_owned(), |it| it.to_string()))
        }));
        fields.sort_unstable();
        fields
    }

    fn hash_in_0_4(row: &impl Serialize) -> u64 {
        let digest = Digest::of(&encode(row));
        u64::from_be_bytes(std::array::from_fn(|position| digest.as_bytes()[position])) + 1
    }

    #[test]
    fn fingerprints_are_those_of_release_0_4() {
        let values = r#"0 -0 -0.0 100 100.00 0.0000001 1e-03 1E22 1e999 NaN -Infinity true null
            9007199254740993 9007199254740993.0 "1.50" "a\n\u00e4" "\ud83d" [1.0] {"b":1,"a":2}"#;
        let mut values = Vec::from_iter(values.split_whitespace().map(str::to_owned));
        for step in 0..2000_i32 {
            let number = f64::from(step).sin() * 10_f64.powi(step % 23 - 6);
            values.push(format!("{number:.digits$}", digits = step as usize % 19));
        }

        for (number, value) in values.iter().enumerate() {
            let more = format!(r#","z{}":2"#, "z".repeat(number % 41)).repeat(number % 20);
            let body = format!(r#"[{{"z":{value},"id":{value},"\"":1{more}}}]"#);
            let fields = fields_in_0_4(&body);
            let record = RequestRecord {
                request_id: "r".repeat(number % 2),
                time: TimestampMs(1_800_000_000_000),
                request: body.clone(),
                answer: Some(body),
                ..RequestRecord::default()
            };
            let has_time = number % 3 > 0;
            let (time, model) = has_time.then_some((record.time, "churn@1")).unzip();
            let hash = hash_in_0_4(&(&record.request_id, time, model, &fields, Some(&fields)));
            let identity = hash_in_0_4(&(&record.request_id, time, model, Some(&fields[1])));

            let found = RowHasher::default().fingerprint(&record, has_time, model, Some("id"));
            assert_eq!(found, RowFingerprint { hash, has_time, identity }, "{value}");
        }
    }

    #[test]
    fn canonical_fields_ignore_column_order_and_number_format() {
        let row = canonical_fields(r#"[{"id":9007199254740993,"age":14,"rate":0.00002}]"#);
        assert_eq!(row, canonical_fields(r#"[{"id":9007199254740993,"rate":2e-05,"age":14.0}]"#));
        assert_ne!(row, canonical_fields(r#"[{"id":9007199254740992,"age":14,"rate":0.00002}]"#));
    }
}
