//! Secrets of projects, sealed: whoever has the state alone can't read them.

use std::fmt;

use runyard_types::TimestampMs;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::compact_serde::is_default;

/// A secret of a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub sealed: Ciphertext,
    /// Who set this value.
    pub set_by: String,
    pub set_at: TimestampMs,
    /// Counts its values, from 1.
    pub revision: u64,
    /// The number of the sealing key that sealed it; 0: the one that the group began with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: u64,
}

/// How coordinators come to the group's sealing key, where it is not the one that they began with. The keys themselves lie
/// beside their logs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EncryptionKeyChain {
    /// That of the one of now: counts them, from 1.
    pub number: u64,
    /// Each that took another's place, sealed with that one; the newest last. No backup has them.
    pub handed_on: Vec<Ciphertext>,
}

/// A value as the coordinators sealed it, by a key that is not in the state.
#[derive(Clone, PartialEq, Eq)]
pub struct Ciphertext(pub Vec<u8>);

impl fmt::Debug for Ciphertext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealing({} bytes)", self.0.len())
    }
}

impl Serialize for Ciphertext {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Ciphertext {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct CiphertextVisitor;
        impl serde::de::Visitor<'_> for CiphertextVisitor {
            type Value = Vec<u8>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a sealed value")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
                Ok(bytes.to_vec())
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
                Ok(bytes)
            }
        }
        deserializer.deserialize_byte_buf(CiphertextVisitor).map(Self)
    }
}
