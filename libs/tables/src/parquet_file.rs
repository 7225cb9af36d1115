//! Reads Parquet files. Types and row counts come from the footer. Nulls and ranges come from the
//! values, because a file's statistics are optional and do not count NaN.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use parquet::basic::{ConvertedType, LogicalType, Repetition, Type as PhysicalType};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::{ColumnDescPtr, Type};
use runyard_pipeline::ColumnType;

use crate::error::{TableError, quoted};
use crate::profile::{ColumnChoice, ColumnProfile, TableProfile};

const BATCH_ROWS: usize = 1024;

pub(crate) fn read(path: &Path, choice: ColumnChoice<'_>) -> Result<TableProfile, TableError> {
    let file = File::open(path)?;
    // The decoders panic on some invalid pages.
    catch_unwind(AssertUnwindSafe(|| read_file(file, choice)))
        .unwrap_or_else(|_| Err(damaged_file_error(ParquetError::General("invalid page".into()))))
}

pub(crate) fn damaged_file_error(error: ParquetError) -> TableError {
    TableError::Malformed(format!(
        "the Parquet file is damaged or unsupported ({}); write it again with snappy, zstd, gzip or lz4",
        quoted(error.to_string().trim_start_matches("Parquet error: "))
    ))
}

fn read_file(file: File, choice: ColumnChoice<'_>) -> Result<TableProfile, TableError> {
    let reader = SerializedFileReader::new(file).map_err(damaged_file_error)?;
    let metadata = reader.metadata().file_metadata();
    let schema = metadata.schema_descr();
    let rows = u64::try_from(metadata.num_rows()).unwrap_or(0);
    let mut table = TableProfile { rows, ..TableProfile::default() };

    // The definition levels of a field's first leaf column suffice to tell where the field is null.
    let mut first_leaves: Vec<usize> = (0..schema.num_columns()).collect();
    first_leaves.dedup_by_key(|leaf| schema.get_column_root_idx(*leaf));
    for leaf in first_leaves {
        let field = schema.get_column_root(leaf);
        let index = table.add_column(field.name())?;
        let column = &mut table.columns[index];
        let example_value = None;
        column.example_by_type.extend(column_type(field).map(|kind| (kind, example_value)));

        if matches!(choice, ColumnChoice::Named(names) if names.contains(field.name())) {
            let mut scan = ColumnScan { column, field, leaf: schema.column(leaf), rows: 0 };
            for group in 0..reader.num_row_groups() {
                let values = reader
                    .get_row_group(group)
                    .and_then(|row_group| row_group.get_column_reader(leaf));
                values.and_then(|values| scan.read_group(values)).map_err(damaged_file_error)?;
            }
            if scan.rows != rows {
                return Err(damaged_file_error(ParquetError::General(
                    "its row counts disagree".into(),
                )));
            }
            scan.round_extremes();
        }
    }
    Ok(table)
}

/// Returns the type of a top-level field, or `None` for the type that has only nulls.
fn column_type(field: &Type) -> Option<ColumnType> {
    use ConvertedType as C;
    let info = field.get_basic_info();
    let is_repeated = info.has_repetition() && info.repetition() == Repetition::REPEATED;
    Some(match (info.logical_type_ref(), info.converted_type()) {
        (_, converted) if is_repeated || converted == C::LIST => ColumnType::List,
        _ if field.is_group() => ColumnType::Struct,
        (Some(LogicalType::Unknown), _) => return None,
        (Some(LogicalType::Float16), _) | (_, C::DECIMAL) => ColumnType::Float,
        (Some(LogicalType::Uuid), _) | (_, C::UTF8 | C::ENUM | C::JSON) => ColumnType::String,
        (Some(LogicalType::Timestamp(_)), _)
        | (_, C::DATE | C::TIMESTAMP_MILLIS | C::TIMESTAMP_MICROS) => ColumnType::Timestamp,
        _ => match field.get_physical_type() {
            PhysicalType::BOOLEAN => ColumnType::Bool,
            PhysicalType::INT32 | PhysicalType::INT64 => ColumnType::Int,
            PhysicalType::INT96 => ColumnType::Timestamp,
            PhysicalType::FLOAT | PhysicalType::DOUBLE => ColumnType::Float,
            PhysicalType::BYTE_ARRAY | PhysicalType::FIXED_LEN_BYTE_ARRAY => ColumnType::Binary,
        },
    })
}

/// A pass over the values of one top-level field.
struct ColumnScan<'a> {
    column: &'a mut ColumnProfile,
    field: &'a Type,
    leaf: ColumnDescPtr,
    /// The number of rows read so far.
    rows: u64,
}

impl ColumnScan<'_> {
    fn read_group(&mut self, reader: ColumnReader) -> Result<(), ParquetError> {
        use ConvertedType as C;
        let leaf = self.leaf.clone();
        let is_unsigned = matches!(leaf.converted_type(), C::UINT_32 | C::UINT_64);
        let is_decimal = leaf.converted_type() == C::DECIMAL;
        let divisor = if is_decimal { 10_f64.powi(leaf.type_scale()) } else { 1.0 };

        let from_integer = |signed: i64, unsigned: u64| {
            if is_unsigned { unsigned as f64 } else { signed as f64 / divisor }
        };
        let from_bytes = |value: &ByteArray| match value.data() {
            [first, rest @ ..] if is_decimal => {
                let add = |sum: f64, byte: &u8| sum * 256.0 + f64::from(*byte);
                rest.iter().fold(f64::from(*first as i8), add) / divisor
            }
            _ => match Field::convert_byte_array(&leaf, value.clone()) {
                Ok(Field::Float16(half)) => half.to_f64(),
                _ => f64::NAN,
            },
        };

        match reader {
            ColumnReader::BoolColumnReader(reader) => self.read(reader, |_| f64::NAN),
            ColumnReader::Int96ColumnReader(reader) => self.read(reader, |_| f64::NAN),
            ColumnReader::Int32ColumnReader(reader) => {
                self.read(reader, |value| from_integer(i64::from(*value), u64::from(*value as u32)))
            }
            ColumnReader::Int64ColumnReader(reader) => {
                self.read(reader, |value| from_integer(*value, *value as u64))
            }
            ColumnReader::FloatColumnReader(reader) => self.read(reader, |value| f64::from(*value)),
            ColumnReader::DoubleColumnReader(reader) => self.read(reader, |value| *value),
            ColumnReader::ByteArrayColumnReader(reader) => self.read(reader, from_bytes),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => {
                self.read(reader, |value| from_bytes(value))
            }
        }
    }

    /// Reads one row group. `to_number` is called only for the values of a numeric column.
    fn read<T: DataType>(
        &mut self,
        mut reader: ColumnReaderImpl<T>,
        to_number: impl Fn(&T::T) -> f64,
    ) -> Result<(), ParquetError> {
        let is_numeric = matches!(self.column.kind(), ColumnType::Int | ColumnType::Float);
        let (mut definitions, mut repetitions, mut values) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            definitions.clear();
            repetitions.clear();
            values.clear();
            let (definition, repetition) = (Some(&mut definitions), Some(&mut repetitions));
            let (_, _, levels) =
                reader.read_records(BATCH_ROWS, definition, repetition, &mut values)?;
            if levels == 0 {
                return Ok(());
            }

            let mut numbers = values.iter().map(&to_number);
            for position in (0..levels)
                .filter(|position| repetitions.get(*position).is_none_or(|depth| *depth == 0))
            {
                self.rows += 1;
                if self.field.is_optional() && definitions.get(position) == Some(&0) {
                    continue;
                }
                match is_numeric.then(|| numbers.next()).flatten() {
                    Some(number) if number.is_nan() => continue,
                    Some(number) => self.column.extend_range(number, self.rows),
                    None => {}
                }
                self.column.non_null_count += 1;
            }
        }
    }

    /// Gives 32-bit extremes their shortest decimal form, so that 0.1 is within `max: 0.1`.
    fn round_extremes(&mut self) {
        if self.leaf.physical_type() == PhysicalType::FLOAT {
            for (number, _) in self.column.min.iter_mut().chain(&mut self.column.max) {
                *number = (*number as f32).to_string().parse().unwrap_or(*number);
            }
        }
    }
}
