//! Finds the schema and the messages of an Arrow file or stream.

use std::ops::Range;

use super::damaged_file_error;
use super::flatbuffer::{Table, size_at};
use super::schema::Schema;
use crate::error::TableError;
use crate::input::Input;
use crate::table_bytes::TableFile;

/// The first bytes of the file format. A stream has none.
pub(crate) const FILE_MAGIC: &[u8] = b"ARROW1\0\0";
/// Precedes the length of a message, except in streams from before Arrow 0.15.
const CONTINUATION: &[u8] = &[0xff; 4];
const METADATA_BYTES_MAX: usize = 256 << 20;
/// The size of a `Block` in the footer, which starts with a message's offset.
const BLOCK_BYTES: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageKind {
    Schema,
    Dictionary,
    Rows,
}

/// A message's metadata, and the position of its body in the file.
pub(super) struct Message {
    metadata: Vec<u8>,
    pub(super) body: Range<u64>,
}

impl Message {
    pub(super) fn kind(&self) -> Option<MessageKind> {
        match Table::root(&self.metadata)?.integer(1, 1, 0)? {
            1 => Some(MessageKind::Schema),
            2 => Some(MessageKind::Dictionary),
            3 => Some(MessageKind::Rows),
            _ => None,
        }
    }

    pub(super) fn header(&self) -> Option<Table<'_>> {
        Table::root(&self.metadata)?.table(2)
    }
}

/// A cursor over the messages after the schema.
#[derive(Clone)]
pub(super) struct Messages<'a> {
    file: TableFile<'a>,
    /// The offsets that a file's footer lists. In a stream, each message follows the last.
    listed_offsets: Option<std::vec::IntoIter<u64>>,
    next_offset: u64,
    pub(super) lacks_end_marker: bool,
}

impl<'a> Messages<'a> {
    pub(super) fn open(input: &Input<'a>) -> Result<(Schema, Self), TableError> {
        let file = input.file.clone();
        let head = file.read_at(0, FILE_MAGIC.len())?;
        let mut messages =
            Self { file, listed_offsets: None, next_offset: 0, lacks_end_marker: false };

        if head == FILE_MAGIC {
            let footer = read_footer(&input.file)?;
            let footer =
                Table::root(&footer).and_then(|root| root.table(1).zip(listed_offsets(root)));
            let (schema, offsets) = footer.ok_or_else(|| damaged_file_error("invalid footer"))?;
            messages.listed_offsets = Some(offsets.into_iter());
            return Ok((Schema::parse(schema, input.purpose())?, messages));
        }

        let first = match messages.next_message() {
            Err(TableError::Malformed { .. }) if !head.starts_with(CONTINUATION) => None,
            first => first?.filter(|first| first.kind() == Some(MessageKind::Schema)),
        };
        let schema = first.as_ref().and_then(Message::header).ok_or_else(|| {
            TableError::in_file("not an Arrow file; give it the extension of its format")
        })?;
        Ok((Schema::parse(schema, input.purpose())?, messages))
    }

    pub(super) fn next_message(&mut self) -> Result<Option<Message>, TableError> {
        if let Some(offsets) = &mut self.listed_offsets {
            let Some(offset) = offsets.next() else {
                return Ok(None);
            };
            self.next_offset = offset;
            let message = self.read_message()?;
            return message.map(Some).ok_or_else(|| damaged_file_error("a message is missing"));
        }

        if self.next_offset == self.file.size() {
            self.lacks_end_marker = true;
            return Ok(None);
        }
        let message = self.read_message()?;
        if message.is_none() && self.next_offset < self.file.size() {
            return Err(TableError::in_file(
                "more data follows the end of the Arrow stream; keep each stream in its own file",
            ));
        }
        Ok(message)
    }

    /// Reads the message at the next offset, or the end marker, and moves past it.
    fn read_message(&mut self) -> Result<Option<Message>, TableError> {
        let prefix = self.file.read_at(self.next_offset, 8)?;
        let length_offset = if prefix.starts_with(CONTINUATION) { 4 } else { 0 };
        if prefix.len() < length_offset + 4 {
            return Err(truncated_file_error());
        }
        let length = size_at(&prefix, length_offset, 4).filter(|size| *size <= METADATA_BYTES_MAX);
        let length = length.ok_or_else(|| damaged_file_error("invalid message"))?;

        self.next_offset += length_offset as u64 + 4;
        if length == 0 {
            return Ok(None);
        }
        let metadata = self.file.read_at(self.next_offset, length)?;
        if metadata.len() < length {
            return Err(truncated_file_error());
        }

        let body_bytes = Table::root(&metadata).and_then(|message| message.integer(3, 8, 0));
        let body_bytes = body_bytes.and_then(|size| u64::try_from(size).ok());
        let start = self.next_offset + length as u64;
        self.next_offset =
            start + body_bytes.ok_or_else(|| damaged_file_error("invalid message"))?;
        if self.next_offset > self.file.size() {
            return Err(truncated_file_error());
        }
        Ok(Some(Message { metadata, body: start..self.next_offset }))
    }
}

fn truncated_file_error() -> TableError {
    TableError::in_file("the Arrow file is truncated; close its writer before the stage ends")
}

fn read_footer(file: &TableFile<'_>) -> Result<Vec<u8>, TableError> {
    let footer_end = file.size().saturating_sub(10);
    let tail = file.read_at(footer_end, 10)?;
    if !tail.ends_with(b"ARROW1") {
        return Err(truncated_file_error());
    }

    let length = size_at(&tail, 0, 4).filter(|length| *length <= METADATA_BYTES_MAX);
    match length.and_then(|length| Some((footer_end.checked_sub(length as u64)?, length))) {
        Some((start, length)) => Ok(file.read_at(start, length)?),
        None => Err(damaged_file_error("invalid footer")),
    }
}

/// Returns the offsets of the dictionaries, and then those of the record batches.
fn listed_offsets(footer: Table<'_>) -> Option<Vec<u64>> {
    let blocks = [footer.vector(2, BLOCK_BYTES)?, footer.vector(3, BLOCK_BYTES)?];
    let blocks = blocks.into_iter().flat_map(|blocks| blocks.chunks_exact(BLOCK_BYTES));
    blocks.map(|block| size_at(block, 0, 8).map(|offset| offset as u64)).collect()
}
