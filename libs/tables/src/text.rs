//! A window that moves over a text file, converted to UTF-8, and that counts its lines.

use crate::compression::ByteStream;
use crate::error::TableError;
use crate::input::Input;

const CHUNK_BYTES: usize = 256 << 10;
const REMEDY: &str = "write the file with encoding='utf-8', or as \"CSV UTF-8\" in Excel";

/// The characters of the bytes from 0x80 to 0x9F, in which Windows-1252 differs from Latin-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    /// UTF-8, in which each invalid byte is read as Windows-1252.
    Utf8OrWindows1252,
    Utf16(fn([u8; 2]) -> u16),
}

/// The text of a file. Byte order marks stay in it, because concatenated files have several, which
/// the parsers skip anyway.
pub(crate) struct Text<'a> {
    stream: ByteStream<'a>,
    encoding: Encoding,
    /// Bytes that were read, but do not yet form a whole character.
    undecoded: Vec<u8>,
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
        let mut undecoded = Vec::new();
        stream.read(&mut undecoded, 4)?;

        let encoding = match undecoded[..] {
            [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] | [1..=0xff, 0, 0, 0] | [0, 0, 0, _] => {
                return Err(TableError::in_file(format!(
                    "the file is UTF-32 or not text; {REMEDY}"
                )));
            }
            [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Encoding::Utf16(u16::from_be_bytes),
            _ if allows_windows_1252 => Encoding::Utf8OrWindows1252,
            _ => Encoding::Utf8,
        };

        let mut text = Self {
            stream,
            encoding,
            undecoded,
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
        let rest = self.rest();
        if rest.len() > self.row_bytes_max {
            let line = self.line_at(rest.len() - rest.trim_start().len());
            return Err(TableError::RowTooLarge { line, bytes_max: self.row_bytes_max });
        }

        let length = rest.len().min(self.row_bytes_max - rest.len()).max(CHUNK_BYTES);
        self.window.drain(..std::mem::take(&mut self.position));
        let mut bytes = std::mem::take(&mut self.undecoded);
        self.is_complete = self.stream.read(&mut bytes, length)?;

        let decoded_bytes = match self.encoding {
            Encoding::Utf16(decode_unit) => self.append_utf16(&bytes, decode_unit)?,
            _ => self.append_utf8(&bytes)?,
        };
        bytes.drain(..decoded_bytes);
        self.undecoded = bytes;
        Ok(())
    }

    /// Returns the number of bytes that were decoded.
    fn append_utf8(&mut self, bytes: &[u8]) -> Result<usize, TableError> {
        let mut rest = bytes;
        loop {
            let error = match std::str::from_utf8(rest) {
                Ok(text) => {
                    self.window.push_str(text);
                    return Ok(bytes.len());
                }
                Err(error) => error,
            };
            let (valid, invalid) = rest.split_at(error.valid_up_to());
            self.window.push_str(std::str::from_utf8(valid).unwrap_or_default());

            let is_cut = error.error_len().is_none();
            if is_cut && !self.is_complete {
                return Ok(bytes.len() - invalid.len());
            }

            let is_windows_1252 = matches!(self.encoding, Encoding::Utf8OrWindows1252)
                && (!is_cut || self.windows_1252_line.is_some());
            if !is_windows_1252 {
                return Err(self.invalid_utf8(invalid[0], is_cut));
            }
            if self.windows_1252_line.is_none() {
                self.windows_1252_line = Some(self.line_at(usize::MAX));
            }
            let special = WINDOWS_1252.chars().nth(usize::from(invalid[0] & 0x7f));
            self.window.push(special.unwrap_or(char::from(invalid[0])));
            rest = &invalid[1..];
        }
    }

    fn invalid_utf8(&self, byte: u8, is_cut: bool) -> TableError {
        let cause = if is_cut {
            "the file is truncated, or in Latin-1 or Windows-1252"
        } else {
            "probably Latin-1 or Windows-1252"
        };
        self.error_at(usize::MAX, format!("invalid UTF-8 (byte 0x{byte:02X}, {cause}); {REMEDY}"))
    }

    /// Returns the number of bytes that were decoded.
    fn append_utf16(
        &mut self,
        bytes: &[u8],
        decode_unit: fn([u8; 2]) -> u16,
    ) -> Result<usize, TableError> {
        let damaged = |text: &Self| {
            text.error_at(usize::MAX, format!("invalid or truncated UTF-16; {REMEDY}"))
        };
        let (mut units, _) = bytes.as_chunks::<2>();
        if let [whole @ .., last] = units
            && (0xd800..0xdc00).contains(&decode_unit(*last))
        {
            // The second half of this surrogate pair has not been read.
            units = whole;
        }

        for character in char::decode_utf16(units.iter().copied().map(decode_unit)) {
            let character = character.map_err(|_| damaged(self))?;
            self.window.push(character);
        }
        if self.is_complete && units.len() * 2 < bytes.len() {
            return Err(damaged(self));
        }
        Ok(units.len() * 2)
    }
}
