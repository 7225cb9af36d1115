//! Writes rows as Parquet.

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, LogicalType, Repetition, TimeUnit, Type as PhysicalType};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;

use crate::error::{CaptureError, Result};
use crate::schema::Schema;
use crate::value::{ColumnType, TIME_MS_MAX, Value};

/// The memory that buffered rows may take before they are written as a row group.
const GROUP_BYTES_MAX: usize = 32 << 20;

impl Schema {
    /// Returns a Parquet file with these columns and no rows.
    pub fn to_file(&self) -> Result<Vec<u8>> {
        RowWriter::new(self)?.finish()
    }
}

pub(crate) struct RowWriter {
    file: SerializedFileWriter<Vec<u8>>,
    columns: Vec<ColumnBuffer>,
    buffered_bytes: usize,
}

/// One column of a row group. Only the values of the column's type are used.
#[derive(Default)]
struct ColumnBuffer {
    column_type: ColumnType,
    /// For each row, 1 if it has a value and 0 if it is null.
    definitions: Vec<i16>,
    bools: Vec<bool>,
    integers: Vec<i64>,
    floats: Vec<f64>,
    text: Vec<u8>,
    text_ends: Vec<usize>,
}

impl RowWriter {
    pub(crate) fn new(schema: &Schema) -> Result<Self> {
        let fields = schema.columns().map(|(name, column_type)| field(name, column_type));
        let root = Type::group_type_builder("schema").with_fields(fields.collect::<Result<_>>()?);
        let properties = WriterProperties::builder()
            // The default has the library's version, which would change the digest of a selection.
            .set_created_by("runyard".to_owned())
            .set_compression(Compression::ZSTD(Default::default()))
            .set_statistics_enabled(EnabledStatistics::None)
            .set_offset_index_disabled(true)
            .build();

        let file = SerializedFileWriter::new(Vec::new(), root.build()?.into(), properties.into())?;
        let columns = schema.columns().map(|(_, column_type)| ColumnBuffer::new(column_type));
        Ok(Self { file, columns: columns.collect(), buffered_bytes: 0 })
    }

    /// Appends a row that has a value for each column, of the column's type or null.
    pub(crate) fn push(&mut self, row: &[Value]) -> Result<()> {
        for (column, value) in self.columns.iter_mut().zip(row) {
            self.buffered_bytes += column.push(value)?;
        }
        if self.buffered_bytes >= GROUP_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> Result<Vec<u8>> {
        if self.buffered_bytes > 0 {
            self.flush()?;
        }
        Ok(self.file.into_inner()?)
    }

    fn flush(&mut self) -> Result<()> {
        let mut group = self.file.next_row_group()?;
        for column in &mut self.columns {
            let mut writer = group.next_column()?.expect("the schema has a column for each buffer");
            std::mem::replace(column, ColumnBuffer::new(column.column_type))
                .write(writer.untyped())?;
            writer.close()?;
        }

        group.close()?;
        self.buffered_bytes = 0;
        Ok(())
    }
}

impl ColumnBuffer {
    fn new(column_type: ColumnType) -> Self {
        Self { column_type, ..Self::default() }
    }

    /// Returns the bytes of memory that the value takes.
    fn push(&mut self, value: &Value) -> Result<usize> {
        if ![ColumnType::Null, self.column_type].contains(&value.column_type()) {
            let (found, expected) = (value.column_type(), self.column_type);
            return Err(CaptureError::Unwritable(format!("{found:?} in a column of {expected:?}")));
        }

        let text_bytes_before = self.text.len();
        self.definitions.push((*value != Value::Null).into());
        match value {
            Value::Null => return Ok(size_of::<i16>()),
            Value::Bool(value) => self.bools.push(*value),
            Value::Int(value) => self.integers.push(*value),
            Value::Time(time_ms) => self.integers.push(TIME_MS_MAX.min(*time_ms).cast_signed()),
            Value::Float(value) => self.floats.push(*value),
            Value::Text(text) => {
                self.text.extend_from_slice(text.as_bytes());
                self.text_ends.push(self.text.len());
            }
        }
        Ok(size_of::<i16>() + size_of::<u64>() + self.text.len() - text_bytes_before)
    }

    fn write(self, writer: &mut ColumnWriter<'_>) -> Result<()> {
        use ColumnWriter as W;

        let (definitions, repetitions) = (Some(&self.definitions[..]), None);
        match writer {
            W::BoolColumnWriter(out) => out.write_batch(&self.bools, definitions, repetitions),
            W::Int32ColumnWriter(out) => out.write_batch(&[], definitions, repetitions),
            W::Int64ColumnWriter(out) => out.write_batch(&self.integers, definitions, repetitions),
            W::DoubleColumnWriter(out) => out.write_batch(&self.floats, definitions, repetitions),
            W::ByteArrayColumnWriter(out) => {
                let (text, mut start) = (Bytes::from(self.text), 0);
                let slice = |&end: &usize| text.slice(std::mem::replace(&mut start, end)..end);
                let values: Vec<_> =
                    self.text_ends.iter().map(slice).map(ByteArray::from).collect();
                out.write_batch(&values, definitions, repetitions)
            }
            _ => unreachable!("`field` gives no other physical type"),
        }?;
        Ok(())
    }
}

fn field(name: &str, column_type: ColumnType) -> Result<Arc<Type>> {
    let is_utc = true;
    let (physical, logical) = match column_type {
        ColumnType::Null => (PhysicalType::INT32, Some(LogicalType::Unknown)),
        ColumnType::Bool => (PhysicalType::BOOLEAN, None),
        ColumnType::Int => (PhysicalType::INT64, None),
        ColumnType::Float => (PhysicalType::DOUBLE, None),
        ColumnType::Text => (PhysicalType::BYTE_ARRAY, Some(LogicalType::String)),
        ColumnType::Time => {
            (PhysicalType::INT64, Some(LogicalType::timestamp(is_utc, TimeUnit::MILLIS)))
        }
    };

    let builder = Type::primitive_type_builder(name, physical).with_logical_type(logical);
    Ok(builder.with_repetition(Repetition::OPTIONAL).build()?.into())
}
