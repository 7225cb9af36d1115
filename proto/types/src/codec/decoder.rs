//! A serde deserializer for the MessagePack that `rmp_serde` writes.
//!
//! `rmp_serde`'s own deserializer compiles a whole parser for each struct, each list and each set of
//! field names, which is over a thousand copies here. This one shares [`Tokens`], and compiles only
//! the visitor methods that fit the type.

use rmp::Marker;
use serde::de::{
    DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::{Deserialize as _, Deserializer, forward_to_deserialize_any};

use super::tokens::{Result, SyntaxError, Token, Tokens};

/// Maximum nesting depth of lists and maps. The value of a pipeline expression has up to 32 levels,
/// each encoded as two, and starts about twenty deep in its message. Thread stacks are large enough
/// for this limit but not for much more.
const DEPTH_MAX: usize = 256;

pub(super) struct Decoder<'de> {
    tokens: Tokens<'de>,
    depth: usize,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { tokens: Tokens::new(bytes), depth: 0 }
    }

    /// Passes the array or map that `header` starts to `visitor`.
    fn visit_entries<V: Visitor<'de>>(&mut self, header: Token, visitor: V) -> Result<V::Value> {
        let mut entries = self.enter(header, &visitor)?;
        let value = if matches!(header, Token::Map(_)) {
            visitor.visit_map(&mut entries)
        } else {
            visitor.visit_seq(&mut entries)
        };

        if value.is_ok() {
            entries.finish()?;
        }
        value
    }

    fn enter(
        &mut self,
        header: Token,
        expected: &dyn serde::de::Expected,
    ) -> Result<Entries<'_, 'de>> {
        let (Token::Array(remaining) | Token::Map(remaining)) = header else {
            return Err(header.mismatch_error(expected));
        };

        self.depth += 1;
        if self.depth >= DEPTH_MAX {
            return Err(SyntaxError::custom("depth limit exceeded"));
        }
        Ok(Entries { decoder: self, remaining })
    }

    /// Starts an enum, which is a variant's name, or a map from that name to the variant's content.
    fn enter_variant(&mut self) -> Result<Variant<'_, 'de>> {
        let has_content =
            matches!(self.tokens.peek(), Some(Marker::FixMap(_) | Marker::Map16 | Marker::Map32));
        if has_content && !matches!(self.tokens.read()?, Token::Map(1)) {
            return Err(SyntaxError::custom("expected a map with exactly one enum variant"));
        }
        Ok(Variant { decoder: self, has_content })
    }

    /// Reads a 128-bit integer, which is stored as 16 big-endian bytes.
    fn read_i128(&mut self) -> Result<i128> {
        match self.tokens.read()? {
            Token::Unsigned(value) => Ok(value.into()),
            Token::Signed(value) => Ok(value.into()),
            Token::Binary(bytes) => {
                bytes.try_into().map(i128::from_be_bytes).map_err(SyntaxError::custom)
            }
            token => Err(token.mismatch_error(&"a 128-bit integer")),
        }
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = SyntaxError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.tokens.read()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Binary(bytes) => visitor.visit_borrowed_bytes(bytes),
            header @ (Token::Array(_) | Token::Map(_)) => self.visit_entries(header, visitor),
        }
    }

    forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(self.read_i128()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(self.read_i128()? as u128)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.tokens.read()? {
            Token::Text(name) => visitor.visit_borrowed_str(name),
            Token::Unsigned(index) => visitor.visit_u64(index),
            token => Err(token.mismatch_error(&"the name of a field or variant")),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.tokens.peek() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.tokens.read()?;
        visitor.visit_none()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        match self.tokens.read()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            token => Err(token.mismatch_error(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let header = self.tokens.read_unpacking_binary()?;
        self.visit_entries(header, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_enum(self.enter_variant()?)
    }
}

/// The entries of an array or a map.
struct Entries<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    remaining: usize,
}

impl Entries<'_, '_> {
    fn finish(self) -> Result<()> {
        self.decoder.depth -= 1;
        if self.remaining > 0 {
            return Err(SyntaxError::custom("more entries than expected"));
        }
        Ok(())
    }
}

impl<'de> SeqAccess<'de> for Entries<'_, 'de> {
    type Error = SyntaxError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = SyntaxError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Decoder<'de>> {
        if !self.has_content {
            return Err(SyntaxError::custom("the enum variant lacks its content"));
        }
        Ok(self.decoder)
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = SyntaxError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = SyntaxError;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }
}

#[cfg(test)]
mod tests;
