//! Checks whether a file in a known format has been written to its end.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use serde::de::IgnoredAny;

/// Larger JSON documents and safetensors headers are not checked.
const JSON_BYTES_MAX: u64 = 16 << 20;
/// The size of a zip archive's end record, without its comment.
const ZIP_END_BYTES: usize = 22;

/// What a file's content says about whether it is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileIntegrity {
    Complete,
    Truncated,
    /// The format has no end that can be checked.
    Unknown,
}

/// Checks a zip archive (`torch.save`, `.npz`, `.keras`), a safetensors file or a JSON document.
pub(super) fn check(file: &File, name: &str, size: u64) -> FileIntegrity {
    let is_complete = if read(file, 0, 4).is_some_and(|magic| magic == b"PK\x03\x04") {
        is_zip_complete(file, size)
    } else if name.ends_with(".safetensors") {
        is_safetensors_complete(file, size)
    } else if name.ends_with(".json") {
        is_json_complete(file, size)
    } else {
        None
    };

    match is_complete {
        Some(true) => FileIntegrity::Complete,
        Some(false) => FileIntegrity::Truncated,
        None => FileIntegrity::Unknown,
    }
}

fn read(file: &File, offset: u64, len: u64) -> Option<Vec<u8>> {
    if len > JSON_BYTES_MAX {
        return None;
    }
    let mut bytes = vec![0; usize::try_from(len).ok()?];
    file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
}

fn is_zip_complete(file: &File, size: u64) -> Option<bool> {
    let len = size.min(ZIP_END_BYTES as u64 + u64::from(u16::MAX));
    let tail = read(file, size - len, len)?;
    Some(tail.windows(ZIP_END_BYTES).rev().enumerate().any(|(comment_len, record)| {
        record.starts_with(b"PK\x05\x06")
            && usize::from(u16::from_le_bytes([record[20], record[21]])) == comment_len
    }))
}

fn is_safetensors_complete(file: &File, size: u64) -> Option<bool> {
    let start = read(file, 0, 9)?;
    let header_len = u64::from_le_bytes(*start.first_chunk()?);
    if start[8] != b'{' || header_len > JSON_BYTES_MAX {
        return None;
    }

    let Some(data_len) = size.checked_sub(8 + header_len) else { return Some(false) };
    let header: serde_json::Value = serde_json::from_slice(&read(file, 8, header_len)?).ok()?;
    let ends = header.as_object()?.values().filter_map(|tensor| tensor["data_offsets"][1].as_u64());
    Some(ends.max().unwrap_or(0) <= data_len)
}

fn is_json_complete(file: &File, size: u64) -> Option<bool> {
    match serde_json::from_slice::<IgnoredAny>(&read(file, 0, size)?) {
        Ok(_) => Some(true),
        // Other errors prove nothing: Python writes `NaN`, for example.
        Err(error) => error.is_eof().then_some(false),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn of(name: &str, bytes: &[u8]) -> FileIntegrity {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(bytes).expect("written");
        check(&file, name, bytes.len() as u64)
    }

    #[test]
    fn every_truncation_of_a_known_format_is_detected() {
        let zip = [b"PK\x03\x04tensors".as_slice(), b"PK\x05\x06", &[0; 18]].concat();
        let header = br#"{"__metadata__":{},"w":{"data_offsets":[0,4]}}"#;
        let tensors = [(header.len() as u64).to_le_bytes().as_slice(), header, b"1234"].concat();
        for (name, bytes, from) in
            [("a.pt", zip, 4), ("a.safetensors", tensors, 9), ("a.json", b"{\"a\":1}".to_vec(), 0)]
        {
            assert_eq!(of(name, &bytes), FileIntegrity::Complete, "{name}");
            for len in from..bytes.len() {
                assert_eq!(of(name, &bytes[..len]), FileIntegrity::Truncated, "{name} at {len}");
            }
        }
        assert_eq!(of("a.safetensors", &[0xff; 64]), FileIntegrity::Unknown);
        assert_eq!(of("a.json", b"{\"loss\": NaN}"), FileIntegrity::Unknown);
    }
}
