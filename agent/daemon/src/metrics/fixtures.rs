//! Writes event files for tests.

use prost::Message as _;

use super::event_records::masked_checksum;
use super::event_scalars::{Event, Summary, SummaryValue};

/// Frames `payload` as a record.
pub(super) fn record(payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u64).to_le_bytes();
    let checksum = |bytes| masked_checksum(bytes).to_le_bytes();
    [&length[..], &checksum(&length[..]), payload, &checksum(payload)].concat()
}

/// Returns the record of an event with one scalar.
pub(super) fn scalar_record(at_ms: u64, step: i64, tag: &str, number: f32) -> Vec<u8> {
    let mut value = SummaryValue::default();
    (value.tag, value.simple_value) = (tag.to_owned().into(), Some(number));
    let summary = Some(Summary { values: vec![value.encode_to_vec().into()] });
    record(&Event { wall_time: (at_ms as f64 + 0.5) / 1e3, step, summary }.encode_to_vec())
}
