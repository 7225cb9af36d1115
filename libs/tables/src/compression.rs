//! Removes the compression of a whole file, which is recognized by its first bytes.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use flate2::bufread::MultiGzDecoder;

use crate::error::TableError;
use crate::input::{Input, Purpose};
use crate::table_bytes::TableFile;

const BUFFER_BYTES: usize = 64 << 10;

/// The contents of a file from its start, without gzip or zstd.
pub(crate) struct ByteStream<'a> {
    reader: Box<dyn Read + 'a>,
    codec: Option<&'static str>,
    bytes_read: u64,
    bytes_max: u64,
}

impl<'a> ByteStream<'a> {
    pub(crate) fn open(input: &Input<'a>) -> Result<Self, TableError> {
        let cursor = FileCursor { file: input.file.clone(), offset: 0 };
        let mut file = BufReader::with_capacity(BUFFER_BYTES, cursor);
        let (reader, codec): (Box<dyn Read + 'a>, _) = match file.fill_buf()? {
            [0x1f, 0x8b, ..] => (Box::new(MultiGzDecoder::new(file)), Some("gzip")),
            // The second is a skippable frame, with which parallel compressors start.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                (Box::new(zstd::Decoder::with_buffer(file)?), Some("zstd"))
            }
            _ => (Box::new(file), None),
        };

        let is_limited = codec.is_some() || input.purpose() == Purpose::Preview;
        let bytes_max = if is_limited { input.options.decompressed_bytes_max } else { u64::MAX };
        Ok(Self { reader, codec, bytes_read: 0, bytes_max })
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.codec.is_some()
    }

    pub(crate) fn decompressed_bytes(&self) -> u64 {
        if self.is_compressed() { self.bytes_read } else { 0 }
    }

    /// Appends `length` bytes to `bytes`, or fewer at the end. Returns whether it reached the end.
    pub(crate) fn read(&mut self, bytes: &mut Vec<u8>, length: usize) -> Result<bool, TableError> {
        let allowed = self.bytes_max.saturating_sub(self.bytes_read).saturating_add(1);
        let read = self.reader.by_ref().take(allowed.min(length as u64)).read_to_end(bytes);
        let count = read.map_err(|error| self.describe(error))?;

        self.bytes_read += count as u64;
        if self.bytes_read > self.bytes_max {
            return Err(TableError::DecompressedTooLarge { bytes_max: self.bytes_max });
        }
        Ok(count < length)
    }

    fn describe(&self, error: io::Error) -> TableError {
        let is_from_file = error.get_ref().is_some_and(|cause| cause.is::<FileError>());
        match self.codec {
            Some(codec) if !is_from_file => TableError::in_file(match error.kind() {
                ErrorKind::UnexpectedEof => {
                    format!("the {codec} data is truncated; close the file before the stage ends")
                }
                _ => format!("the {codec} data is damaged ({error}); write the file again"),
            }),
            _ => TableError::Io(error),
        }
    }
}

/// Appends what a decoder yields to `bytes`. Returns `None` unless that is exactly `size` bytes.
pub(crate) fn decompress_exactly(
    decoder: impl Read,
    size: usize,
    bytes: &mut Vec<u8>,
) -> Option<()> {
    (decoder.take(size as u64 + 1).read_to_end(bytes).ok()? == size).then_some(())
}

/// A failure to get the file's bytes, as opposed to a fault in them.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct FileError(io::Error);

struct FileCursor<'a> {
    file: TableFile<'a>,
    offset: u64,
}

impl Read for FileCursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read_at(self.offset, buffer.len());
        let count =
            bytes.map_err(|error| io::Error::other(FileError(error)))?.as_slice().read(buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}
