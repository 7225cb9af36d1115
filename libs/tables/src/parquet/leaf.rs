//! Reads one of Parquet's primitive columns, a batch of rows at a time.

use std::sync::Arc;

use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::{DataType, Int96};
use parquet::errors::ParquetError;

use super::pages::Pages;
use super::panics::catch_silently;
use super::{damaged_file_error, types};
use crate::cell::{Cell, CellKind};
use crate::error::TableError;
use crate::input::Purpose;
use crate::scalar::{
    NANOS_PER_DAY, ValueType, write_bool, write_float32, write_float64, write_instant,
};
use crate::sink::StoredNumber;

const JULIAN_DAY_OF_1970: i128 = 2_440_588;

/// A column chunk's reader, and its position in the current batch.
pub(super) struct Leaf {
    values: Box<dyn Values>,
    batch: Batch,
    next_entry: usize,
    next_value: usize,
    text: String,
}

/// The entries of some rows: one for each value, null and empty list.
#[derive(Debug, Default)]
struct Batch {
    entries: usize,
    values: usize,
    /// Each entry's definition level: how many optional or repeated ancestors are present.
    definitions: Vec<i16>,
    /// Each entry's repetition level: the depth of the list that it continues.
    repetitions: Vec<i16>,
}

impl Leaf {
    pub(super) fn new(pages: Pages, purpose: Purpose) -> Self {
        use ColumnReader as R;

        let value_type = types::value_type(&pages.column, purpose);
        let values = match get_column_reader(Arc::clone(&pages.column), Box::new(pages)) {
            R::BoolColumnReader(reader) => values(reader, |out, value| write_bool(out, *value)),
            R::Int32ColumnReader(reader) => values(reader, move |out, value| {
                value_type.write_integer(out, (*value).into(), value.cast_unsigned().into())
            }),
            R::Int64ColumnReader(reader) => numbers(
                reader,
                move |out, value| value_type.write_integer(out, *value, value.cast_unsigned()),
                move |value| match value_type {
                    ValueType::Plain => Some(StoredNumber::Int(*value)),
                    ValueType::Instant { unit: 1_000_000 } => Some(StoredNumber::TimeMs(*value)),
                    _ => None,
                },
            ),
            R::Int96ColumnReader(reader) => values(reader, write_int96),
            R::FloatColumnReader(reader) => values(reader, |out, value| write_float32(out, *value)),
            R::DoubleColumnReader(reader) => numbers(
                reader,
                |out, value| write_float64(out, *value),
                |value| Some(StoredNumber::Float(*value)),
            ),
            R::ByteArrayColumnReader(reader) => {
                values(reader, move |out, value| value_type.write_bytes(out, value.data()))
            }
            R::FixedLenByteArrayColumnReader(reader) => {
                values(reader, move |out, value| value_type.write_bytes(out, value.data()))
            }
        };
        Self { values, batch: Batch::default(), next_entry: 0, next_value: 0, text: String::new() }
    }

    /// Replaces the batch with up to `rows` further rows.
    pub(super) fn read_batch(&mut self, rows: usize) -> Result<(), TableError> {
        (self.next_entry, self.next_value) = (0, 0);
        match catch_silently(|| self.values.read(rows, &mut self.batch)) {
            Some(Ok(())) => Ok(()),
            // `Pages` passes its own errors through the crate.
            Some(Err(ParquetError::External(cause))) => {
                Err(cause.downcast().map_or_else(damaged_file_error, |error| *error))
            }
            Some(Err(error)) => Err(damaged_file_error(error)),
            None => Err(damaged_file_error("invalid page")),
        }
    }

    /// Returns the next entry's definition level, or `None` at the end of the batch.
    pub(super) fn peek_definition_level(&self) -> Option<i16> {
        let level = self.batch.definitions.get(self.next_entry).copied().unwrap_or(0);
        (self.next_entry < self.batch.entries).then_some(level)
    }

    pub(super) fn peek_repetition_level(&self) -> Option<i16> {
        self.batch.repetitions.get(self.next_entry).copied()
    }

    /// Consumes an entry without a value.
    pub(super) fn skip(&mut self) {
        self.next_entry += 1;
    }

    pub(super) fn peek_number(&self) -> Option<StoredNumber> {
        self.values.number(self.next_value)
    }

    /// Consumes an entry that has a value.
    pub(super) fn skip_value(&mut self) {
        self.next_entry += 1;
        self.next_value += 1;
    }

    /// Consumes an entry and returns its value.
    pub(super) fn take_value(&mut self) -> Option<Cell<'_>> {
        self.text.clear();
        let kind = self.values.write(self.next_value, &mut self.text)?;
        self.skip_value();
        Some(Cell::new(kind, &self.text))
    }

    /// Returns whether exactly the batch's entries and values were consumed.
    pub(super) fn is_used_up(&self) -> bool {
        self.next_entry == self.batch.entries && self.next_value == self.batch.values
    }
}

/// The values of a batch, whatever their physical type.
trait Values {
    fn read(&mut self, rows: usize, batch: &mut Batch) -> Result<(), ParquetError>;
    fn write(&self, index: usize, out: &mut String) -> Option<CellKind>;
    fn number(&self, index: usize) -> Option<StoredNumber>;
}

struct TypedValues<T: DataType, W, N> {
    reader: ColumnReaderImpl<T>,
    values: Vec<T::T>,
    write: W,
    number: N,
}

fn values<T: DataType>(
    reader: ColumnReaderImpl<T>,
    write: impl Fn(&mut String, &T::T) -> CellKind + 'static,
) -> Box<dyn Values> {
    numbers(reader, write, |_| None)
}

fn numbers<T: DataType>(
    reader: ColumnReaderImpl<T>,
    write: impl Fn(&mut String, &T::T) -> CellKind + 'static,
    number: impl Fn(&T::T) -> Option<StoredNumber> + 'static,
) -> Box<dyn Values> {
    Box::new(TypedValues { reader, values: Vec::new(), write, number })
}

impl<T, W, N> Values for TypedValues<T, W, N>
where
    T: DataType,
    W: Fn(&mut String, &T::T) -> CellKind,
    N: Fn(&T::T) -> Option<StoredNumber>,
{
    fn read(&mut self, rows: usize, batch: &mut Batch) -> Result<(), ParquetError> {
        self.values.clear();
        batch.definitions.clear();
        batch.repetitions.clear();

        let (definitions, repetitions) =
            (Some(&mut batch.definitions), Some(&mut batch.repetitions));
        (_, _, batch.entries) =
            self.reader.read_records(rows, definitions, repetitions, &mut self.values)?;
        batch.values = self.values.len();
        Ok(())
    }

    fn write(&self, index: usize, out: &mut String) -> Option<CellKind> {
        Some((self.write)(out, self.values.get(index)?))
    }

    fn number(&self, index: usize) -> Option<StoredNumber> {
        (self.number)(self.values.get(index)?)
    }
}

/// Writes the timestamp type of Spark and Hive.
fn write_int96(out: &mut String, value: &Int96) -> CellKind {
    let word = |index: usize| i128::from(value.data()[index]);
    write_instant(out, (word(2) - JULIAN_DAY_OF_1970) * NANOS_PER_DAY + (word(1) << 32) + word(0))
}
