//! What the text formats share: opening a file, and recognizing dates.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

use crate::error::TableError;

/// Maximum size of one row of a text file.
pub(crate) const ROW_BYTES_MAX: u64 = 64 << 20;
const BUFFER_BYTES: usize = 256 << 10;

pub(crate) fn open(path: &Path) -> Result<Box<dyn BufRead>, TableError> {
    decode(File::open(path)?)
}

/// Reads a text file, which may be compressed with gzip, and skips its byte order mark.
pub(crate) fn decode(file: impl Read + 'static) -> Result<Box<dyn BufRead>, TableError> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let is_gzip = file.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let mut reader: Box<dyn BufRead> = if is_gzip {
        Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(file)))
    } else {
        Box::new(file)
    };

    let refuse = |problem: &str| Err(TableError::Malformed(problem.to_owned()));
    match reader.fill_buf()? {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            return refuse("it is UTF-16 or binary; save it as UTF-8");
        }
        [b'P', b'K', 3, 4, ..] => return refuse("it is a zip archive or a workbook, not text"),
        start if start.starts_with(b"version https://git-lfs.") => {
            return refuse("it is a Git LFS pointer; run `git lfs pull` and add the data again");
        }
        [0xef, 0xbb, 0xbf, ..] => reader.consume(3),
        _ => {}
    }
    Ok(reader)
}

/// Returns whether `text` is an ISO 8601 date, with or without a time and an offset.
pub(crate) fn is_timestamp(text: &str) -> bool {
    text.as_bytes().get(4) == Some(&b'-')
        && (text.parse::<jiff::civil::DateTime>().is_ok()
            || text.parse::<jiff::Timestamp>().is_ok())
}
