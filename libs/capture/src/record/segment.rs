//! Writes and reads segments.
//!
//! A segment is a sequence of frames without a header, so segments can be concatenated. A frame is
//! the length and the CRC-32C of its payload, as little-endian `u32`, and a record in MessagePack.
//! The list of an upload's files follows the record.

use std::collections::BTreeSet;

use runyard_types::TimestampMs;

use super::{DropFields, Record};

/// Maximum size of an uploaded segment. Only one with an upload has more than 3 MiB, which leaders up to
/// release 0.5.0 refuse.
pub const SEGMENT_BYTES_MAX: usize = 3_840 * 1024;
const HEADER_BYTES: usize = 8;

/// A segment has a torn or damaged record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the segment of captured records is damaged at byte {offset}")]
pub struct SegmentError {
    pub offset: usize,
}

/// The records of a segment. It ends after the first error.
#[derive(Debug, Clone)]
pub struct SegmentReader<'a> {
    unread: &'a [u8],
    offset: usize,
}

/// Adds a record to the end of a segment.
pub fn append_record(segment: &mut Vec<u8>, record: &Record) {
    let start = segment.len();
    segment.extend_from_slice(&[0; HEADER_BYTES]);
    rmp_serde::encode::write(segment, record).expect("a record always serializes into memory");
    if let Record::Request(request) = record
        && !request.files.is_empty()
    {
        rmp_serde::encode::write(segment, &request.files).expect("so do its files");
    }

    let (header, payload) = segment[start..].split_at_mut(HEADER_BYTES);
    // A wrong length would fail the checksum.
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
}

pub fn read_segment(segment: &[u8]) -> SegmentReader<'_> {
    SegmentReader { unread: segment, offset: 0 }
}

/// Returns the number of bytes before the first torn or damaged frame. Decodes no record.
pub fn intact_len(segment: &[u8]) -> usize {
    let mut unread = segment;
    while let Some((_, rest)) = split_frame(unread) {
        unread = rest;
    }
    segment.len() - unread.len()
}

/// Returns the segment without the fields in `drop`, the records from before `oldest`, and a
/// damaged tail. Adds the names in `drop` that occur to `matched`.
pub fn filter_segment(
    segment: &[u8],
    drop: &DropFields,
    oldest: TimestampMs,
    matched: &mut BTreeSet<String>,
) -> Vec<u8> {
    let mut filtered = Vec::with_capacity(segment.len());
    let recent = read_segment(segment).flatten().filter(|record| record.time() >= oldest);
    for record in recent.filter_map(|record| drop.apply(record, matched)) {
        append_record(&mut filtered, &record);
    }
    filtered
}

/// Returns the payload of the first frame and the bytes after it, if that frame is intact.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;

    // A power failure can leave zeros, which are an empty payload with the right checksum.
    let is_intact = !payload.is_empty() && crc32c::crc32c(payload) == u32::from_le_bytes(*checksum);
    is_intact.then_some((payload, rest))
}

fn decode(mut payload: &[u8]) -> Option<Record> {
    let mut record = rmp_serde::from_read(&mut payload).ok()?;
    if let Record::Request(request) = &mut record
        && !payload.is_empty()
    {
        request.files = rmp_serde::from_slice(payload).ok()?;
    }
    Some(record)
}

impl Iterator for SegmentReader<'_> {
    type Item = Result<Record, SegmentError>;

    fn next(&mut self) -> Option<Self::Item> {
        let unread = std::mem::take(&mut self.unread);
        if unread.is_empty() {
            return None;
        }

        let decoded =
            split_frame(unread).and_then(|(payload, rest)| Some((decode(payload)?, rest)));
        let Some((record, rest)) = decoded else {
            return Some(Err(SegmentError { offset: self.offset }));
        };

        self.offset += unread.len() - rest.len();
        self.unread = rest;
        Some(Ok(record))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LabelRecord, LabelTarget, RequestRecord};
    use super::*;

    fn request(time: u64, body: &str) -> Record {
        let (time, request) = (TimestampMs(time), body.to_owned());
        Record::Request(RequestRecord { time, request, ..RequestRecord::default() })
    }

    fn segment_of(records: &[Record]) -> Vec<u8> {
        let mut segment = Vec::new();
        records.iter().for_each(|record| append_record(&mut segment, record));
        segment
    }

    #[test]
    fn records_are_read_as_they_were_written() {
        let label = Record::Label(LabelRecord {
            target: LabelTarget::Request { id: "a".into(), row: None },
            label: serde_json::json!([1, -2, 0.5, "cat", true]),
            time: Some(TimestampMs(7)),
            received: TimestampMs(9),
        });
        let records = [request(1, "{}"), label];

        let read: Result<Vec<_>, _> = read_segment(&segment_of(&records)).collect();
        assert_eq!(read.as_deref(), Ok(&records[..]));
    }

    #[test]
    fn torn_or_damaged_tail_costs_only_its_own_record() {
        let first = segment_of(&[request(1, "[1]")]);
        let whole = segment_of(&[request(1, "[1]"), request(2, "[2]")]);
        let mut segments = vec![[&first[..], &[0; 64][..]].concat()];
        for position in first.len() + 1..whole.len() {
            let mut flipped = whole.clone();
            flipped[position] ^= 1;
            segments.extend([flipped, whole[..position].to_vec()]);
        }

        for segment in segments {
            assert_eq!(intact_len(&segment), first.len());
            let read: Vec<_> = read_segment(&segment).collect();
            assert_eq!(read, [Ok(request(1, "[1]")), Err(SegmentError { offset: first.len() })]);
        }
    }

    #[test]
    fn filter_removes_old_records_and_dropped_fields() {
        let segment = segment_of(&[request(1, "{}"), request(2, r#"{"a":1,"b":2}"#)]);
        let drop = DropFields::new(["a"]);
        let filtered = filter_segment(&segment, &drop, TimestampMs(2), &mut BTreeSet::new());

        let read: Vec<_> = read_segment(&filtered).collect();
        let [Ok(Record::Request(kept))] = &read[..] else { panic!("{read:?}") };
        assert_eq!((kept.request.as_str(), kept.has_dropped_fields), (r#"{"b":2}"#, true));
    }
}
