//! Writes Parquet's values as the text that a CSV file would have.

use std::fmt::{self, Write};

use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::data_type::Int96;
use parquet::schema::types::ColumnDescriptor;

use crate::results::cell::CellKind;

const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;
const JULIAN_DAY_OF_1970: i128 = 2_440_588;

/// What a column's integers or bytes stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Plain,
    Unsigned,
    Decimal {
        scale: usize,
    },
    /// A date or timestamp, counted from 1970 in units of this many nanoseconds.
    Instant {
        unit: i128,
    },
    Float16,
    Uuid,
}

impl ValueType {
    pub(super) fn of(column: &ColumnDescriptor) -> Self {
        use ConvertedType as C;
        match (column.logical_type_ref(), column.converted_type()) {
            (Some(LogicalType::Float16), _) => Self::Float16,
            (Some(LogicalType::Uuid), _) => Self::Uuid,
            (Some(LogicalType::Timestamp(timestamp)), _) => Self::Instant {
                unit: match timestamp.unit {
                    TimeUnit::MILLIS => 1_000_000,
                    TimeUnit::MICROS => 1_000,
                    TimeUnit::NANOS => 1,
                },
            },
            (_, C::TIMESTAMP_MILLIS) => Self::Instant { unit: 1_000_000 },
            (_, C::TIMESTAMP_MICROS) => Self::Instant { unit: 1_000 },
            (_, C::DATE) => Self::Instant { unit: NANOS_PER_DAY },
            (_, C::DECIMAL) => Self::Decimal { scale: column.type_scale().clamp(0, 255) as usize },
            (_, C::UINT_8 | C::UINT_16 | C::UINT_32 | C::UINT_64) => Self::Unsigned,
            _ => Self::Plain,
        }
    }

    /// Writes an integer, given as its bits read with and without a sign.
    pub(super) fn write_integer(self, out: &mut String, signed: i64, unsigned: u64) -> CellKind {
        match self {
            Self::Unsigned => write_number(out, unsigned),
            Self::Decimal { scale } => write_decimal(out, signed.into(), scale),
            Self::Instant { unit } => write_instant(out, i128::from(signed).saturating_mul(unit)),
            _ => write_number(out, signed),
        }
    }

    /// Writes a byte array; in hexadecimal if it is not text.
    pub(super) fn write_bytes(self, out: &mut String, bytes: &[u8]) -> CellKind {
        match (self, bytes) {
            (Self::Float16, [low, high]) => {
                return write_float16(out, u16::from_le_bytes([*low, *high]));
            }
            (Self::Decimal { scale }, [first, rest @ ..]) => {
                let digits = rest.iter().try_fold(i128::from(*first as i8), |sum, byte| {
                    sum.checked_mul(256)?.checked_add(i128::from(*byte))
                });
                if let Some(digits) = digits {
                    return write_decimal(out, digits, scale);
                }
            }
            (Self::Plain, _) => {
                if let Ok(text) = std::str::from_utf8(bytes) {
                    out.push_str(text);
                    return CellKind::Text;
                }
            }
            _ => {}
        }

        out.push_str(if self == Self::Uuid { "" } else { "0x" });
        for (index, byte) in bytes.iter().enumerate() {
            let dash = if self == Self::Uuid && matches!(index, 4 | 6 | 8 | 10) { "-" } else { "" };
            let _ = write!(out, "{dash}{byte:02x}");
        }
        CellKind::Text
    }
}

/// Writes a number. A float gets the fewest digits that identify it in its own type.
pub(super) fn write_number(out: &mut String, value: impl fmt::Debug) -> CellKind {
    let _ = write!(out, "{value:?}");
    CellKind::Number
}

/// Writes the timestamp type of Spark and Hive.
pub(super) fn write_int96(out: &mut String, value: &Int96) -> CellKind {
    let word = |index: usize| i128::from(value.data()[index]);
    write_instant(out, (word(2) - JULIAN_DAY_OF_1970) * NANOS_PER_DAY + (word(1) << 32) + word(0))
}

fn write_decimal(out: &mut String, digits: i128, scale: usize) -> CellKind {
    let sign = if digits < 0 { "-" } else { "" };
    let _ = write!(out, "{sign}{:0width$}", digits.unsigned_abs(), width = scale + 1);
    if scale > 0 {
        out.insert(out.len() - scale, '.');
    }
    CellKind::Number
}

fn write_float16(out: &mut String, bits: u16) -> CellKind {
    let magnitude = |bits: u16| match bits >> 10 {
        0 => f64::from(bits) / f64::from(1 << 24),
        exponent => {
            f64::from(1024 + (bits & 1023)) * (1_u64 << exponent) as f64 / f64::from(1 << 25)
        }
    };

    let sign = if bits >> 15 == 1 { -1.0 } else { 1.0 };
    let bits = bits & 0x7fff;
    let value = match bits {
        0 => 0.0,
        0x7c00 => f64::INFINITY,
        0x7c01.. => f64::NAN,
        _ => {
            let exact = magnitude(bits);
            let (low, high) =
                ((magnitude(bits - 1) + exact) / 2.0, (exact + magnitude(bits + 1)) / 2.0);
            let mut scales = std::iter::successors(Some(1.0), |scale| Some(scale * 10.0)).take(13);
            let shortest = scales.find_map(|scale| {
                Some((exact * scale).round_ties_even() / scale)
                    .filter(|rounded| low < *rounded && *rounded < high)
            });
            shortest.unwrap_or(exact)
        }
    };
    write_number(out, sign * value)
}

/// Writes `2024-05-01 12:00:00.5`, without the time at midnight.
fn write_instant(out: &mut String, nanos: i128) -> CellKind {
    // Years start in March here, so that a leap day is the last day of its year.
    let days = nanos.div_euclid(NANOS_PER_DAY) + 719_468;
    let (era, day_of_era) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let year = era * 400 + year_of_era + month_from_march / 10;
    let month = (month_from_march + 2) % 12 + 1;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let _ = write!(out, "{year:04}-{month:02}-{day:02}");

    let time = nanos.rem_euclid(NANOS_PER_DAY);
    let (seconds, fraction) = (time / NANOS_PER_SECOND, time % NANOS_PER_SECOND);
    if time > 0 {
        let _ = write!(out, " {:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    }
    if fraction > 0 {
        let _ = write!(out, ".{fraction:09}");
        out.truncate(out.trim_end_matches('0').len());
    }
    CellKind::Text
}
