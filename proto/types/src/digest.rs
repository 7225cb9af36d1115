//! Content digests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A 32-byte digest: BLAKE3, or the SHA-256 that identifies a container image.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest([u8; 32]);

/// The input is not a valid digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a digest must be 64 hexadecimal digits (32 bytes)")]
pub struct DigestError;

const NOT_HEX: u8 = u8::MAX;
/// Maps each byte to its value as a hexadecimal digit. A branch on letter or digit is
/// unpredictable, and would make digest parsing a twentieth of a coordinator's startup time.
const HEX_VALUES: [u8; 256] = {
    let mut values = [NOT_HEX; 256];
    let mut byte = 0;
    while byte < values.len() {
        if let Some(value) = (byte as u8 as char).to_digit(16) {
            values[byte] = value as u8;
        }
        byte += 1;
    }
    values
};

impl Digest {
    /// Computes the BLAKE3 digest of `data`.
    pub fn of(data: &[u8]) -> Self {
        Self(*blake3::hash(data).as_bytes())
    }

    /// Wraps the bytes of an existing digest.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Converts a slice of exactly 32 bytes, such as a message field.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, DigestError> {
        bytes.try_into().map(Self).map_err(|_| DigestError)
    }

    /// Parses 64 hexadecimal digits.
    pub fn parse(text: &str) -> Result<Self, DigestError> {
        let digits: &[u8; 64] = text.as_bytes().try_into().map_err(|_| DigestError)?;
        let values = digits.map(|digit| HEX_VALUES[usize::from(digit)]);
        if values.contains(&NOT_HEX) {
            return Err(DigestError);
        }
        Ok(Self(std::array::from_fn(|i| values[2 * i] << 4 | values[2 * i + 1])))
    }

    /// Returns the raw bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first twelve hexadecimal digits, for display.
    pub fn short(&self) -> String {
        hex::encode(&self.0[..6])
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
        f.write_str(std::str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({})", self.short())
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = DigestError;
    fn try_from(text: String) -> Result<Self, DigestError> {
        Self::parse(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_round_trips_through_text() {
        let digest = Digest::of(b"runyard");
        assert_eq!(Digest::parse(&digest.to_string()), Ok(digest));
        assert_eq!(Digest::parse("abc"), Err(DigestError));
        assert_eq!(Digest::parse(&digest.to_string().to_uppercase()), Ok(digest));
        for odd in ["g0", "0G", "/0", "0:", "@0", "0`", "+1", "é"] {
            assert_eq!(Digest::parse(&format!("{}{odd}", "0".repeat(62))), Err(DigestError));
        }
        assert!(digest.to_string().starts_with(&digest.short()));
    }
}
