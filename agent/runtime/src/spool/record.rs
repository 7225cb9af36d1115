//! The spool's record format: a 32-byte header and a payload, with one checksum over both.
//!
//! | Bytes | Meaning (little endian) |
//! |---|---|
//! | 0..4 | `RYL1` |
//! | 4..8 | payload length |
//! | 8..16 | offset of the payload's first byte in the worker's output |
//! | 16..24 | Unix time in milliseconds at which the shim read it |
//! | 24 | stream: 1 stdout, 2 stderr, 0 the shim itself |
//! | 25 | kind: 0 data, 1 cut (payload: length dropped, u64), 2 end |
//! | 26 | reason for a cut: 1 quota, 2 disk |
//! | 27 | 0 |
//! | 28..32 | CRC32C of bytes 0..28 and the payload |

/// Size of a record header in bytes.
pub(super) const HEADER_BYTES: usize = 32;
/// Maximum payload size. A larger length field indicates corruption.
pub(super) const PAYLOAD_MAX: usize = 1 << 20;
const MAGIC: &[u8; 4] = b"RYL1";

/// The stream that a record belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputStream {
    /// Written by the shim itself: a cut, the end record, or a newline between two streams.
    Shim,
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// Why part of the output is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutReason {
    /// The output exceeded the spool's quota, so only its head and tail were kept.
    Quota,
    /// The shim could not write because the disk was full or failed.
    Disk,
    /// Segments or records are missing or corrupt for an unknown reason.
    Lost,
}

/// The contents of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordBody {
    /// Output. That of stdout and stderr is exactly as the stage wrote it.
    Data(Vec<u8>),
    /// A gap in the output, starting at the record's offset.
    Cut {
        /// The number of missing bytes.
        len: u64,
        /// Why the bytes are missing.
        reason: CutReason,
    },
    /// The output ended at this offset.
    End,
}

/// One record of a worker's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolRecord {
    /// The offset of the record's first byte in the worker's output.
    pub offset: u64,
    /// When the shim read the data, in Unix milliseconds.
    pub at_ms: u64,
    /// The stream that the record belongs to.
    pub stream: OutputStream,
    /// The record's contents.
    pub body: RecordBody,
}

impl SpoolRecord {
    /// Returns the offset just past this record.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(match &self.body {
            RecordBody::Data(bytes) => bytes.len() as u64,
            RecordBody::Cut { len, .. } => *len,
            RecordBody::End => 0,
        })
    }
}

/// The record kind, as encoded in a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    Data,
    Cut(CutReason),
    End,
}

/// Builds the header for a payload.
pub(super) fn header(
    offset: u64,
    at_ms: u64,
    stream: OutputStream,
    kind: RecordKind,
    payload: &[u8],
) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    let len = u32::try_from(payload.len()).expect("the shim's buffer is far below 4 GiB");
    bytes[..4].copy_from_slice(MAGIC);
    bytes[4..8].copy_from_slice(&len.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    bytes[16..24].copy_from_slice(&at_ms.to_le_bytes());
    bytes[24] = match stream {
        OutputStream::Shim => 0,
        OutputStream::Stdout => 1,
        OutputStream::Stderr => 2,
    };
    (bytes[25], bytes[26]) = match kind {
        RecordKind::Data => (0, 0),
        RecordKind::Cut(CutReason::Quota) => (1, 1),
        RecordKind::Cut(_) => (1, 2),
        RecordKind::End => (2, 0),
    };

    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..28]), payload);
    bytes[28..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// The result of parsing the start of a buffer.
#[derive(Debug)]
pub(super) enum ParsedRecord {
    /// A record and its encoded size.
    Record(SpoolRecord, usize),
    /// The buffer ends inside what may still become a valid record.
    Incomplete,
    /// The buffer does not start with a valid record.
    Damaged,
}

/// Parses the record at the start of `bytes`.
pub(super) fn parse(bytes: &[u8]) -> ParsedRecord {
    let magic_len = bytes.len().min(4);
    if bytes[..magic_len] != MAGIC[..magic_len] {
        return ParsedRecord::Damaged;
    }
    if bytes.len() < HEADER_BYTES {
        return ParsedRecord::Incomplete;
    }

    let len = u32_at(bytes, 4) as usize;
    if len > PAYLOAD_MAX {
        return ParsedRecord::Damaged;
    }
    let Some(payload) = bytes.get(HEADER_BYTES..HEADER_BYTES + len) else {
        return ParsedRecord::Incomplete;
    };
    if crc32c::crc32c_append(crc32c::crc32c(&bytes[..28]), payload) != u32_at(bytes, 28) {
        return ParsedRecord::Damaged;
    }

    let stream = match bytes[24] {
        1 => OutputStream::Stdout,
        2 => OutputStream::Stderr,
        _ => OutputStream::Shim,
    };
    let body = match (bytes[25], bytes[26]) {
        (0, _) => RecordBody::Data(payload.to_vec()),
        (1, reason_code) if len == 8 => {
            let reason = if reason_code == 1 { CutReason::Quota } else { CutReason::Disk };
            RecordBody::Cut { len: u64_at(payload, 0), reason }
        }
        (2, _) => RecordBody::End,
        _ => return ParsedRecord::Damaged,
    };

    let record = SpoolRecord { offset: u64_at(bytes, 8), at_ms: u64_at(bytes, 16), stream, body };
    ParsedRecord::Record(record, HEADER_BYTES + len)
}

/// Returns the position of the next intact record at or after `from`.
pub(super) fn find_intact_record(bytes: &[u8], from: usize) -> Option<usize> {
    let mut position = from;
    while let Some(distance) = bytes.get(position..)?.windows(4).position(|window| window == MAGIC)
    {
        if matches!(parse(&bytes[position + distance..]), ParsedRecord::Record(..)) {
            return Some(position + distance);
        }
        position += distance + 1;
    }
    None
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        let mut bytes = header(7, 8, OutputStream::Stderr, RecordKind::Data, b"hello").to_vec();
        bytes.extend_from_slice(b"hello");
        bytes
    }

    #[test]
    fn spool_record_round_trips_and_corruption_is_detected() {
        let bytes = sample();
        let ParsedRecord::Record(record, used) = parse(&bytes) else { panic!("an intact record") };
        assert_eq!(used, bytes.len());
        let body = RecordBody::Data(b"hello".to_vec());
        assert_eq!(record, SpoolRecord { offset: 7, at_ms: 8, stream: OutputStream::Stderr, body });
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 0x10;
            assert!(
                !matches!(parse(&bad), ParsedRecord::Record(..)),
                "byte {at} was flipped unnoticed"
            );
            assert!(!matches!(parse(&bytes[..at]), ParsedRecord::Record(..)), "cut to {at} bytes");
        }
    }

    #[test]
    fn resync_finds_the_next_intact_record() {
        let mut bytes = b"xxRYL1RYL1".to_vec();
        let at = bytes.len();
        bytes.extend(sample());
        assert_eq!(find_intact_record(&bytes, 0), Some(at));
        assert_eq!(find_intact_record(&bytes, at + 1), None);
    }
}
