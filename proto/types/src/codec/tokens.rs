//! Splits MessagePack into tokens. Nothing here is generic, so it is compiled once.

use std::fmt::Display;

use rmp::Marker;
use serde::de::{Error as _, Expected, Unexpected};

/// Why bytes are not the expected message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct SyntaxError(Box<str>);

impl serde::de::Error for SyntaxError {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

pub(super) type Result<T> = std::result::Result<T, SyntaxError>;

/// A scalar, or the header of an array or map with its number of entries.
#[derive(Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    F32(f32),
    F64(f64),
    Text(&'de str),
    Binary(&'de [u8]),
    Array(usize),
    Map(usize),
}

impl Token<'_> {
    /// Returns the error for finding this token instead of `expected`. It quotes no content.
    pub(super) fn mismatch_error(self, expected: &dyn Expected) -> SyntaxError {
        let kind = match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Unsigned(_) | Self::Signed(_) | Self::F32(_) | Self::F64(_) => "number",
            Self::Text(_) => "string",
            Self::Binary(_) => "binary",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
        };
        SyntaxError::invalid_type(Unexpected::Other(kind), expected)
    }
}

pub(super) struct Tokens<'de> {
    unread: &'de [u8],
    /// The rest of a binary that is being read as an array of numbers.
    unpacked: &'de [u8],
}

impl<'de> Tokens<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { unread: bytes, unpacked: &[] }
    }

    /// Returns the marker of the next token without consuming it.
    pub(super) fn peek(&self) -> Option<Marker> {
        if !self.unpacked.is_empty() {
            return Some(Marker::U8);
        }
        self.unread.first().copied().map(Marker::from_u8)
    }

    /// Like [`Self::read`], but presents a binary as an array of its bytes.
    pub(super) fn read_unpacking_binary(&mut self) -> Result<Token<'de>> {
        let token = self.read()?;
        let Token::Binary(bytes) = token else { return Ok(token) };

        self.unpacked = bytes;
        Ok(Token::Array(bytes.len()))
    }

    pub(super) fn read(&mut self) -> Result<Token<'de>> {
        if let Some(byte) = self.unpacked.split_off_first() {
            return Ok(Token::Unsigned((*byte).into()));
        }

        let marker = self.unread.split_off_first().ok_or_else(truncated)?;
        let marker = Marker::from_u8(*marker);
        let operand = self.read_operand(marker)?;
        let length = operand as usize;

        Ok(match marker {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Token::Unsigned(operand)
            }
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed((operand as i8).into()),
            Marker::I16 => Token::Signed((operand as i16).into()),
            Marker::I32 => Token::Signed((operand as i32).into()),
            Marker::I64 => Token::Signed(operand as i64),
            Marker::F32 => Token::F32(f32::from_bits(operand as u32)),
            Marker::F64 => Token::F64(f64::from_bits(operand)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let bytes = self.take(length)?;
                Token::Text(str::from_utf8(bytes).map_err(SyntaxError::custom)?)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Token::Binary(self.take(length)?),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Token::Array(length),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Token::Map(length),
            _ => return Err(SyntaxError::custom("unsupported MessagePack extension type")),
        })
    }

    /// Reads the value or length that is part of `marker` or follows it in big-endian order.
    fn read_operand(&mut self, marker: Marker) -> Result<u64> {
        use Marker::*;

        let width = match marker {
            FixPos(value) | FixStr(value) | FixArray(value) | FixMap(value) => {
                return Ok(value.into());
            }
            U8 | I8 | Str8 | Bin8 => 1,
            U16 | I16 | Str16 | Bin16 | Array16 | Map16 => 2,
            U32 | I32 | F32 | Str32 | Bin32 | Array32 | Map32 => 4,
            U64 | I64 | F64 => 8,
            _ => return Ok(0),
        };
        Ok(self.take(width)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8]> {
        let (taken, rest) = self.unread.split_at_checked(length).ok_or_else(truncated)?;
        self.unread = rest;
        Ok(taken)
    }
}

fn truncated() -> SyntaxError {
    SyntaxError::custom("unexpected end of data")
}
