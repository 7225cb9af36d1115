//! The values of cells, their types, and how they widen.

use std::fmt;

use jiff::Timestamp;
use runyard_tables::{CellBuffer, CellKind, Json};

/// Larger integers are text, because pyarrow refuses to read them once their column has floats.
const EXACT_INTEGER_MAX: u64 = 1 << 53;
/// The end of 2199. pandas cannot hold much later times in nanoseconds.
pub(crate) const TIME_MS_MAX: u64 = 7_258_118_399_999;

/// The type of a column. Each type up to `Text` can hold the values of those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnType {
    #[default]
    Null,
    Bool,
    Int,
    Float,
    Text,
    Time,
}

/// The value of a cell.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    /// Milliseconds since 1970.
    Time(u64),
}

impl Value {
    /// Converts JSON. A list or an object becomes its text.
    pub(crate) fn of_json(json: Json<'_>) -> Self {
        let mut buffer = CellBuffer::default();
        let cell = json.cell(&mut buffer);
        match cell.kind {
            CellKind::Null => Self::Null,
            CellKind::Bool => Self::Bool(cell.text == "true"),
            CellKind::Number => {
                Self::parse_number(cell.text).unwrap_or_else(|| Self::Text(cell.text.to_owned()))
            }
            _ => Self::Text(cell.text.to_owned()),
        }
    }

    /// Returns `None` for an integer that is too large for a float to hold exactly.
    fn parse_number(text: &str) -> Option<Self> {
        if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
            let integer: i64 = text.parse().ok()?;
            return (integer.unsigned_abs() <= EXACT_INTEGER_MAX).then_some(Self::Int(integer));
        }
        text.parse().ok().map(Self::Float)
    }

    /// Returns the number that a text is in JSON's syntax: `"7"` is one, and `"007"` is not.
    pub(crate) fn quoted_number(&self) -> Option<Self> {
        let Self::Text(text) = self else { return None };
        Self::parse_number(text).filter(|_| text.parse::<serde_json::Number>().is_ok())
    }

    pub(crate) fn without_zero_fraction(self) -> Self {
        match self {
            Self::Float(value)
                if value.fract() == 0.0 && value.abs() <= EXACT_INTEGER_MAX as f64 =>
            {
                Self::Int(value as i64)
            }
            other => other,
        }
    }

    pub(crate) fn column_type(&self) -> ColumnType {
        match self {
            Self::Null => ColumnType::Null,
            Self::Bool(_) => ColumnType::Bool,
            Self::Int(_) => ColumnType::Int,
            Self::Float(_) => ColumnType::Float,
            Self::Text(_) => ColumnType::Text,
            Self::Time(_) => ColumnType::Time,
        }
    }

    /// Converts the value for a column of this type, or gives it back if it does not fit.
    #[inline]
    pub(crate) fn cast(self, column_type: ColumnType) -> Result<Self, Self> {
        let fits = matches!(self, Self::Null) || self.column_type() == column_type;
        if fits { Ok(self) } else { self.convert(column_type) }
    }

    fn convert(self, column_type: ColumnType) -> Result<Self, Self> {
        match (&self, column_type) {
            (_, ColumnType::Text) => Ok(Self::Text(self.to_string())),
            (Self::Bool(value), ColumnType::Int) => Ok(Self::Int((*value).into())),
            (Self::Bool(_) | Self::Int(_), ColumnType::Float) => {
                self.as_f64().map(Self::Float).ok_or(self)
            }
            _ => self.quoted_number().and_then(|number| number.cast(column_type).ok()).ok_or(self),
        }
    }

    /// Returns a number, or 0 or 1 for a boolean.
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Self::Bool(value) => Some(u8::from(*value).into()),
            Self::Int(value) => Some(*value as f64),
            Self::Float(value) => Some(*value),
            Self::Null | Self::Text(_) | Self::Time(_) => None,
        }
    }

    pub(crate) fn time_ms(&self) -> Option<u64> {
        if let Self::Time(time_ms) = self { Some(*time_ms) } else { None }
    }

    pub(crate) fn into_json(self) -> serde_json::Value {
        match self {
            Self::Null => serde_json::Value::Null,
            Self::Bool(value) => value.into(),
            Self::Int(value) => value.into(),
            Self::Float(value) if value.is_finite() => value.into(),
            other => other.to_string().into(),
        }
    }
}

/// Writes the text of a CSV cell: nothing for null, and `7` for 7.0.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => Ok(()),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Float(value) if value.fract() == 0.0 && value.abs() < 1e21 => {
                write!(f, "{value}")
            }
            Self::Float(value) => write!(f, "{value:?}"),
            Self::Text(text) => f.write_str(text),
            Self::Time(time_ms) => write!(f, "{}", timestamp(*time_ms)),
        }
    }
}

pub(crate) fn timestamp(time_ms: u64) -> Timestamp {
    Timestamp::from_millisecond(time_ms.min(TIME_MS_MAX).cast_signed()).expect("it is in range")
}

/// Parses a date with an optional time, in UTC.
pub(crate) fn parse_time_ms(text: &str) -> Option<u64> {
    let time = jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok()?;
    time.as_millisecond().try_into().ok()
}
