//! Writes TensorBoard and W&B files for tests.

use prost::Message as _;

use super::event_records::masked_checksum;
use super::event_scalars::{Event, Summary, SummaryValue};
use super::wandb_records::{
    BLOCK_BYTES, FILE_HEADER, FIRST, FRAGMENT_HEADER_BYTES, LAST, MIDDLE, WHOLE, fragment_checksum,
};
use super::wandb_rows::{History, HistoryItem, WandbRecord};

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
    value_record(at_ms, step, &value)
}

/// Returns the record of an event with an image of this size.
pub(super) fn image_record(at_ms: u64, bytes: usize) -> Vec<u8> {
    let mut value = SummaryValue::default();
    (value.tag, value.image) = ("samples".into(), Some(vec![0; bytes].into()));
    value_record(at_ms, 0, &value)
}

fn value_record(at_ms: u64, step: i64, value: &SummaryValue) -> Vec<u8> {
    let summary = Some(Summary { values: vec![value.encode_to_vec().into()] });
    record(&Event { wall_time: (at_ms as f64 + 0.5) / 1e3, step, summary }.encode_to_vec())
}

/// Returns a W&B file with these records.
pub(super) fn wandb_file(payloads: &[Vec<u8>]) -> Vec<u8> {
    let (block_bytes, header_bytes) = (BLOCK_BYTES as usize, FRAGMENT_HEADER_BYTES as usize);
    let mut file = FILE_HEADER.to_vec();
    for payload in payloads {
        let (mut rest, mut is_first) = (&payload[..], true);
        while is_first || !rest.is_empty() {
            if block_bytes - file.len() % block_bytes < header_bytes {
                file.resize(file.len().next_multiple_of(block_bytes), 0);
            }
            let capacity = block_bytes - file.len() % block_bytes - header_bytes;
            let (data, later) = rest.split_at(rest.len().min(capacity));
            let kind = match (is_first, later.is_empty()) {
                (true, true) => WHOLE,
                (true, false) => FIRST,
                (false, false) => MIDDLE,
                (false, true) => LAST,
            };

            file.extend(fragment_checksum(kind, data).to_le_bytes());
            file.extend((data.len() as u16).to_le_bytes());
            file.push(kind);
            file.extend_from_slice(data);
            (rest, is_first) = (later, false);
        }
    }
    file
}

/// Returns an update of a W&B summary or config, as a script's assignments give it.
pub(super) fn wandb_update(items: &[(&str, &str)]) -> Option<History> {
    let item = |&(key, json): &(&str, &str)| HistoryItem {
        key: key.into(),
        nested_key: Vec::new(),
        value_json: json.into(),
    };
    Some(History { items: items.iter().map(|it| item(it).encode_to_vec().into()).collect() })
}

/// Returns the payload of a W&B history row with these keys and JSON values. A dot nests a key.
pub(super) fn wandb_row(items: &[(&str, &str)]) -> Vec<u8> {
    let encode_item = |(key, json): &(&str, &str)| {
        let nested_key = key.split('.').map(str::to_owned).collect();
        let value_json = (*json).to_owned();
        HistoryItem { key: String::new(), nested_key, value_json }.encode_to_vec().into()
    };
    let history = Some(History { items: items.iter().map(encode_item).collect() });
    WandbRecord { history, ..Default::default() }.encode_to_vec()
}
