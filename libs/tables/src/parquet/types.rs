//! Interprets the types in a Parquet schema.

use parquet::basic::{ConvertedType, LogicalType, Repetition, TimeUnit, Type as PhysicalType};
use parquet::schema::types::{ColumnDescriptor, Type};

use crate::input::Purpose;
use crate::scalar::{NANOS_PER_DAY, ValueType};
use crate::sink::DeclaredType;

/// Returns the type of a top-level field.
pub(super) fn declared_type(field: &Type) -> DeclaredType {
    use ConvertedType as C;

    let info = field.get_basic_info();
    let is_repeated = info.has_repetition() && info.repetition() == Repetition::REPEATED;
    match (info.logical_type_ref(), info.converted_type()) {
        (_, converted) if is_repeated || converted == C::LIST => DeclaredType::List,
        _ if field.is_group() => DeclaredType::Struct,
        (Some(LogicalType::Unknown), _) => DeclaredType::Null,
        (Some(LogicalType::Float16), _) | (_, C::DECIMAL) => DeclaredType::Float,
        (Some(LogicalType::Uuid), _) | (_, C::UTF8 | C::ENUM | C::JSON) => DeclaredType::String,
        (Some(LogicalType::Timestamp(_)), _)
        | (_, C::DATE | C::TIMESTAMP_MILLIS | C::TIMESTAMP_MICROS) => DeclaredType::Timestamp,
        _ => match field.get_physical_type() {
            PhysicalType::BOOLEAN => DeclaredType::Bool,
            PhysicalType::INT32 | PhysicalType::INT64 => DeclaredType::Int,
            PhysicalType::INT96 => DeclaredType::Timestamp,
            PhysicalType::FLOAT | PhysicalType::DOUBLE => DeclaredType::Float,
            PhysicalType::BYTE_ARRAY | PhysicalType::FIXED_LEN_BYTE_ARRAY => DeclaredType::Binary,
        },
    }
}

/// Returns what a primitive column's integers or bytes stand for.
pub(super) fn value_type(column: &ColumnDescriptor, purpose: Purpose) -> ValueType {
    use ConvertedType as C;

    match (column.logical_type_ref(), column.converted_type()) {
        (Some(LogicalType::Float16), _) => ValueType::Float16,
        (Some(LogicalType::Uuid), _) => ValueType::Uuid,
        (Some(LogicalType::Timestamp(timestamp)), _) => ValueType::Instant {
            unit: match timestamp.unit {
                TimeUnit::MILLIS => 1_000_000,
                TimeUnit::MICROS => 1_000,
                TimeUnit::NANOS => 1,
            },
        },
        (_, C::TIMESTAMP_MILLIS) => ValueType::Instant { unit: 1_000_000 },
        (_, C::TIMESTAMP_MICROS) => ValueType::Instant { unit: 1_000 },
        (_, C::DATE) => ValueType::Instant { unit: NANOS_PER_DAY },
        (_, C::DECIMAL) => ValueType::Decimal { scale: column.type_scale().clamp(0, 255) as usize },
        (_, C::UINT_8 | C::UINT_16 | C::UINT_32 | C::UINT_64) => ValueType::Unsigned,
        _ => ValueType::plain(purpose),
    }
}
