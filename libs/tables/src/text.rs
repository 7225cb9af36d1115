//! A window that moves over a text file, converted to UTF-8, and that counts its lines.

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::compression::ByteStream;
use crate::error::TableError;
use crate::input::Input;

const CHUNK_BYTES: usize = 256 << 10;
const REMEDY: &str = "write the file with encoding='utf-8', or as \"CSV UTF-8\" in Excel";

/// The text of a file: the streaming form of `runyard_text::decode_text`. Concatenated files have
/// further byte order marks, which the parsers skip.
pub(crate) struct Text<'a> {
    stream: ByteStream<'a>,
    decoder: Decoder,
    /// Whether bytes that are not UTF-8 are read as Windows-1252, as in Excel's plain CSV.
    allows_windows_1252: bool,
    /// The last bytes that were read.
    bytes: Vec<u8>,
    /// How many of `bytes` the decoder has taken.
    decoded_bytes: usize,
    window: String,
    /// The start of the text that has not been consumed.
    position: usize,
    line: u64,
    is_after_carriage_return: bool,
    is_complete: bool,
    row_bytes_max: usize,
    /// The first line that was read as Windows-1252.
    pub(crate) windows_1252_line: Option<u64>,
}

impl<'a> Text<'a> {
    pub(crate) fn open(input: &Input<'a>, allows_windows_1252: bool) -> Result<Self, TableError> {
        let mut stream = ByteStream::open(input)?;
        let mut bytes = Vec::new();
        stream.read(&mut bytes, 4)?;

        // A byte order mark overrides this. Python's `utf-16-le` and `utf-16-be` write none.
        let encoding = match bytes[..] {
            [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] | [1..=0xff, 0, 0, 0] | [0, 0, 0, _] => {
                return Err(TableError::in_file(format!(
                    "the file is UTF-32 or not text; {REMEDY}"
                )));
            }
            [1..=0xff, 0, ..] => UTF_16LE,
            [0, 1..=0xff, ..] => UTF_16BE,
            _ => UTF_8,
        };

        let mut text = Self {
            stream,
            decoder: encoding.new_decoder(),
            allows_windows_1252,
            bytes,
            decoded_bytes: 0,
            window: String::new(),
            position: 0,
            line: 1,
            is_after_carriage_return: false,
            is_complete: false,
            row_bytes_max: input.row_bytes_max(),
            windows_1252_line: None,
        };
        text.extend()?;
        Ok(text)
    }

    /// Returns the text that was read and not consumed.
    pub(crate) fn rest(&self) -> &str {
        &self.window[self.position..]
    }

    /// Returns whether [`Text::rest`] reaches the end of the file.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn decompressed_bytes(&self) -> u64 {
        self.stream.decompressed_bytes()
    }

    /// Returns the line of an offset in the rest, counted from 1. Lines end with LF, CRLF or CR.
    pub(crate) fn line_at(&self, offset: usize) -> u64 {
        let rest = &self.window.as_bytes()[self.position..];
        let bytes = &rest[..offset.min(rest.len())];
        if bytes == b"\n" {
            return self.line + u64::from(!self.is_after_carriage_return);
        }

        let follows_carriage_return = |index: usize| match index.checked_sub(1) {
            Some(previous) => bytes[previous] == b'\r',
            None => self.is_after_carriage_return,
        };

        let line_ends = memchr::memchr2_iter(b'\r', b'\n', bytes)
            .filter(|index| bytes[*index] == b'\r' || !follows_carriage_return(*index));
        self.line + line_ends.count() as u64
    }

    pub(crate) fn error_at(&self, offset: usize, problem: impl Into<String>) -> TableError {
        TableError::at_line(self.line_at(offset), problem)
    }

    pub(crate) fn consume(&mut self, length: usize) {
        if length > 0 {
            self.line = self.line_at(length);
            self.position += length;
            self.is_after_carriage_return = self.window.as_bytes()[self.position - 1] == b'\r';
        }
    }

    /// Like [`Text::consume`], for text that is known to end inside `line`.
    pub(crate) fn consume_into_line(&mut self, length: usize, line: u64) {
        self.line = line;
        self.position += length;
        self.is_after_carriage_return = false;
    }

    /// Appends more of the file to the rest. A long rest doubles, so that parsing it again from its
    /// start stays linear.
    pub(crate) fn extend(&mut self) -> Result<(), TableError> {
        // The decoder panics if it is used after the end.
        if self.is_complete {
            return Ok(());
        }

        let rest = self.rest();
        if rest.len() > self.row_bytes_max {
            let line = self.line_at(rest.len() - rest.trim_start().len());
            return Err(TableError::RowTooLarge { line, bytes_max: self.row_bytes_max });
        }

        let length = rest.len().min(self.row_bytes_max - rest.len()).max(CHUNK_BYTES);
        self.window.drain(..std::mem::take(&mut self.position));

        // A character that the next chunk shows to be invalid can start in the last three bytes.
        let obsolete_bytes = self.decoded_bytes.saturating_sub(3);
        self.bytes.drain(..obsolete_bytes);
        self.decoded_bytes -= obsolete_bytes;
        self.is_complete = self.stream.read(&mut self.bytes, length)?;
        self.decode()
    }

    fn decode(&mut self) -> Result<(), TableError> {
        // Each call of the decoder touches all spare capacity, of which the window has too much.
        let mut piece = String::with_capacity(16 << 10);
        loop {
            let rest = &self.bytes[self.decoded_bytes..];
            let is_end = rest.is_empty() && self.is_complete;
            let (result, length) =
                self.decoder.decode_to_string_without_replacement(rest, &mut piece, is_end);
            self.decoded_bytes += length;
            self.window.push_str(&piece);
            piece.clear();

            match result {
                DecoderResult::Malformed(length, _) => {
                    self.append_invalid(length.into(), is_end)?
                }
                DecoderResult::InputEmpty if is_end || !self.is_complete => return Ok(()),
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
        }
    }

    /// Handles the last `length` decoded bytes, which are no character. `is_cut` says that they start
    /// one at the end of the file.
    fn append_invalid(&mut self, length: usize, is_cut: bool) -> Result<(), TableError> {
        if self.decoder.encoding() != UTF_8 {
            return Err(self.error_at(usize::MAX, format!("invalid or truncated UTF-16; {REMEDY}")));
        }

        let invalid = &self.bytes[self.decoded_bytes.saturating_sub(length)..self.decoded_bytes];
        if !self.allows_windows_1252 || (is_cut && self.windows_1252_line.is_none()) {
            let byte = invalid.first().unwrap_or(&0);
            let cause = if is_cut {
                "the file is truncated, or in Latin-1 or Windows-1252"
            } else {
                "probably Latin-1 or Windows-1252"
            };
            let problem = format!("invalid UTF-8 (byte 0x{byte:02X}, {cause}); {REMEDY}");
            return Err(self.error_at(usize::MAX, problem));
        }

        if self.windows_1252_line.is_none() {
            self.windows_1252_line = Some(self.line_at(usize::MAX));
        }
        self.window.push_str(&WINDOWS_1252.decode_without_bom_handling(invalid).0);
        Ok(())
    }
}
