//! Reads one of Parquet's primitive columns, a batch of rows at a time.

use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::DataType;
use parquet::schema::types::ColumnDescriptor;

use super::damaged_file_error;
use super::scalar::{ValueType, write_int96, write_number};
use crate::results::cell::{Cell, CellKind};
use crate::results::error::ResultsError;
use crate::results::formats::source::Source;
use crate::results::raw::RawColumn;

/// A column chunk's reader, and its current batch.
pub(super) struct Leaf {
    reader: ColumnReader,
    value_type: ValueType,
    pub(super) batch: Batch,
}

/// The entries of some rows: one for each value, null and empty list.
#[derive(Debug, Default)]
pub(super) struct Batch {
    entries: usize,
    /// Each entry's definition level: how many optional or repeated ancestors are present.
    definitions: Vec<i16>,
    /// Each entry's repetition level: the depth of the list that it continues.
    repetitions: Vec<i16>,
    values: RawColumn,
    next_entry: usize,
    next_value: usize,
}

impl Leaf {
    pub(super) fn new(column: &ColumnDescriptor, reader: ColumnReader) -> Self {
        Self { reader, value_type: ValueType::of(column), batch: Batch::default() }
    }

    /// Replaces the batch with up to `rows` further rows.
    pub(super) fn read_batch(
        &mut self,
        source: &Source<'_>,
        rows: usize,
    ) -> Result<(), ResultsError> {
        use ColumnReader as R;

        let value_type = self.value_type;
        self.batch = match &mut self.reader {
            R::BoolColumnReader(reader) => Batch::read(source, reader, rows, |out, value| {
                out.push_str(if *value { "true" } else { "false" });
                CellKind::Bool
            }),
            R::Int32ColumnReader(reader) => Batch::read(source, reader, rows, |out, value| {
                value_type.write_integer(out, (*value).into(), value.cast_unsigned().into())
            }),
            R::Int64ColumnReader(reader) => Batch::read(source, reader, rows, |out, value| {
                value_type.write_integer(out, *value, value.cast_unsigned())
            }),
            R::Int96ColumnReader(reader) => Batch::read(source, reader, rows, write_int96),
            R::FloatColumnReader(reader) => {
                Batch::read(source, reader, rows, |out, value| write_number(out, value))
            }
            R::DoubleColumnReader(reader) => {
                Batch::read(source, reader, rows, |out, value| write_number(out, value))
            }
            R::ByteArrayColumnReader(reader) => Batch::read(source, reader, rows, |out, value| {
                value_type.write_bytes(out, value.data())
            }),
            R::FixedLenByteArrayColumnReader(reader) => {
                Batch::read(source, reader, rows, |out, value| {
                    value_type.write_bytes(out, value.data())
                })
            }
        }?;
        Ok(())
    }
}

impl Batch {
    fn read<T: DataType>(
        source: &Source<'_>,
        reader: &mut ColumnReaderImpl<T>,
        rows: usize,
        write: impl Fn(&mut String, &T::T) -> CellKind,
    ) -> Result<Self, ResultsError> {
        let mut batch = Self::default();
        let mut values = Vec::new();
        (_, _, batch.entries) = reader
            .read_records(
                rows,
                Some(&mut batch.definitions),
                Some(&mut batch.repetitions),
                &mut values,
            )
            .map_err(|error| damaged_file_error(source, error))?;

        let mut text = String::new();
        let mut bytes = 0;
        for value in &values {
            text.clear();
            let kind = write(&mut text, value);
            bytes += text.len();
            source.check_text_limit(bytes)?;
            batch.values.push(Cell::new(kind, &text));
        }
        Ok(batch)
    }

    /// Returns the next entry's definition level, or `None` at the end of the batch.
    pub(super) fn peek_definition_level(&self) -> Option<i16> {
        (!self.is_finished()).then(|| self.definitions.get(self.next_entry).copied().unwrap_or(0))
    }

    pub(super) fn peek_repetition_level(&self) -> Option<i16> {
        self.repetitions.get(self.next_entry).copied()
    }

    /// Consumes an entry without a value.
    pub(super) fn skip(&mut self) {
        self.next_entry += 1;
    }

    /// Consumes an entry and returns its value.
    pub(super) fn take_value(&mut self) -> Option<Cell<'_>> {
        self.next_entry += 1;
        self.next_value += 1;
        (self.next_value <= self.values.len()).then(|| self.values.get(self.next_value - 1))
    }

    fn is_finished(&self) -> bool {
        self.next_entry >= self.entries
    }

    /// Returns whether exactly the batch's entries and values were consumed.
    pub(super) fn is_used_up(&self) -> bool {
        self.next_entry == self.entries && self.next_value == self.values.len()
    }
}
