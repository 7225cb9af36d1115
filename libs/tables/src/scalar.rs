//! Writes the values of Parquet and Arrow as the text that a CSV file would have.

use std::fmt::Write;

use runyard_types::civil_date;

use crate::cell::CellKind;
use crate::input::Purpose;

const NANOS_PER_SECOND: i128 = 1_000_000_000;
pub(crate) const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;

/// What a column's integers or bytes stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueType {
    Plain,
    /// Like `Plain`, but bytes that are not text are only counted.
    Abridged,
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
    pub(crate) fn plain(purpose: Purpose) -> Self {
        if purpose == Purpose::Preview { Self::Abridged } else { Self::Plain }
    }

    /// Writes an integer, given as its bits read with and without a sign.
    #[inline]
    pub(crate) fn write_integer(self, out: &mut String, signed: i64, unsigned: u64) -> CellKind {
        match self {
            Self::Unsigned => write_integer(out, unsigned),
            Self::Decimal { scale } => write_decimal(out, signed.into(), scale),
            Self::Instant { unit } => write_instant(out, i128::from(signed).saturating_mul(unit)),
            _ => write_integer(out, signed),
        }
    }

    /// Writes a byte array; in hexadecimal if it is not text.
    pub(crate) fn write_bytes(self, out: &mut String, bytes: &[u8]) -> CellKind {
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
            (Self::Plain | Self::Abridged, _) => {
                if let Ok(text) = std::str::from_utf8(bytes) {
                    out.push_str(text);
                    return CellKind::Text;
                }
                if self == Self::Abridged {
                    let _ = write!(out, "<{} bytes>", bytes.len());
                    return CellKind::Text;
                }
            }
            _ => {}
        }

        out.push_str(if self == Self::Uuid { "" } else { "0x" });
        for (index, byte) in bytes.iter().enumerate() {
            if self == Self::Uuid && matches!(index, 4 | 6 | 8 | 10) {
                out.push('-');
            }
            for digit in [byte >> 4, byte & 0xf] {
                out.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
            }
        }
        CellKind::Text
    }
}

pub(crate) fn write_bool(out: &mut String, value: bool) -> CellKind {
    out.push_str(if value { "true" } else { "false" });
    CellKind::Bool
}

pub(crate) fn write_integer(out: &mut String, value: impl itoa::Integer) -> CellKind {
    out.push_str(itoa::Buffer::new().format(value));
    CellKind::Number
}

/// Writes the fewest digits that identify a 32-bit float, so that 0.1 stays 0.1.
pub(crate) fn write_float32(out: &mut String, value: f32) -> CellKind {
    let _ = write!(out, "{value:?}");
    CellKind::Number
}

/// Appends what `{value:?}` writes, but faster.
pub fn write_float64(out: &mut String, value: f64) -> CellKind {
    // Recorded decisions depend on the text. `zmij` is faster, but uses exponents from other sizes
    // on, and rounds the other way if the exact value has one digit too many, and that is a 5.
    let scaled = value * f64::from(1 << 26);
    let has_long_fraction = scaled != scaled as i64 as f64;
    if (1e-4..1e9).contains(&value.abs()) && has_long_fraction {
        out.push_str(zmij::Buffer::new().format_finite(value));
    } else {
        let _ = write!(out, "{value:?}");
    }
    CellKind::Number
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
    write_float64(out, sign * value)
}

/// Writes `2024-05-01 12:00:00.5`, without the time at midnight.
pub(crate) fn write_instant(out: &mut String, nanos: i128) -> CellKind {
    let (year, month, day) = civil_date(nanos.div_euclid(NANOS_PER_DAY));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_written_as_the_standard_library_writes_them() {
        let mut bits = 1_u64;
        for step in 0..100_000 {
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let short = (bits >> (11 + step % 50)) as f64 / 2_f64.powi(step % 61);
            for value in [f64::from_bits(bits), short, -f64::from(step) / 1000.0] {
                let mut text = String::new();
                write_float64(&mut text, value);
                assert_eq!(text, format!("{value:?}"));
            }
        }
    }
}
