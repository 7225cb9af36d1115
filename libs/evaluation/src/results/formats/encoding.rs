//! Removes compression and converts text to UTF-8.

use std::borrow::Cow;
use std::io::{ErrorKind, Read};

use flate2::bufread::MultiGzDecoder;

use super::source::Source;
use crate::results::error::ResultsError;

/// The first bytes of formats that are not read, and what to call them.
const OTHER_FORMATS: [(&[u8], &str); 7] = [
    (b"PK\x03\x04", "a zip archive or an Excel workbook"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"BZh91AY", "compressed with bzip2"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"ARROW1\0", "an Arrow (Feather) file"),
    (b"\x93NUMPY", "a NumPy array"),
    (b"version https://git-lfs", "a Git LFS pointer"),
];

/// Decompresses all members of a gzip file. Returns any other file as it is.
pub(super) fn decompress<'a>(
    source: &mut Source<'_>,
    bytes: &'a [u8],
) -> Result<Cow<'a, [u8]>, ResultsError> {
    if let Some((_, description)) = OTHER_FORMATS.iter().find(|(magic, _)| bytes.starts_with(magic))
    {
        return Err(source.error(format!(
            "the file is {description}; write CSV, TSV, JSON or Parquet, plain or \
             compressed with gzip"
        )));
    }
    if !bytes.starts_with(b"\x1f\x8b") {
        return Ok(Cow::Borrowed(bytes));
    }

    let mut decoder = MultiGzDecoder::new(bytes);
    let mut decompressed = Vec::new();
    let mut chunk = vec![0; 64 << 10];
    loop {
        let length = decoder.read(&mut chunk).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => {
                source.error("the gzip data is truncated; close the file before the stage ends")
            }
            _ => source.error(format!("the gzip data is damaged ({error}); write the file again")),
        })?;
        if length == 0 {
            return Ok(Cow::Owned(decompressed));
        }
        source.add_decompressed_bytes(length)?;
        decompressed.extend_from_slice(&chunk[..length]);
    }
}

/// Decodes UTF-8 or UTF-16. A byte order mark stays in the text, because concatenated files have
/// more of them, which the parsers skip anyway.
pub(super) fn decode_text<'a>(
    source: &Source<'_>,
    bytes: &'a [u8],
) -> Result<Cow<'a, str>, ResultsError> {
    const REMEDY: &str = "write the file with encoding='utf-8', or as \"CSV UTF-8\" in Excel";
    let decode_unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0xff, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0xff, ..] => {
            return Err(source.error(format!("the file is UTF-32 or not text; {REMEDY}")));
        }
        [b'P', b'A', b'R', b'1', .., b'P', b'A', b'R', b'1'] => {
            return Err(source.error("the file is Parquet; give it the extension .parquet"));
        }
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => {
            return std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
                let offset = error.valid_up_to();
                let cause = match error.error_len() {
                    None => "the file is truncated, or in Latin-1 or Windows-1252",
                    Some(_) => "probably Latin-1 or Windows-1252",
                };
                let problem =
                    format!("invalid UTF-8 (byte 0x{:02X}, {cause}); {REMEDY}", bytes[offset]);
                source.error_at(bytes, offset, problem)
            });
        }
    };

    let (units, trailing_byte) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(units.len());
    let damaged = |text: &str| {
        source.error_at(
            text.as_bytes(),
            text.len(),
            format!("invalid or truncated UTF-16; {REMEDY}"),
        )
    };
    for character in char::decode_utf16(units.iter().copied().map(decode_unit)) {
        text.push(character.map_err(|_| damaged(&text))?);
    }
    if trailing_byte.is_empty() { Ok(Cow::Owned(text)) } else { Err(damaged(&text)) }
}
