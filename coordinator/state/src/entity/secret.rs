//! Project secrets. They are stored encrypted, so the state alone does not reveal them.

use std::fmt;

use runyard_types::TimestampMs;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::compact_types::is_default;

/// An encrypted project secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    #[serde(rename = "sealed")]
    pub ciphertext: Ciphertext,
    /// The user who set the current value.
    pub set_by: String,
    pub set_at: TimestampMs,
    /// Counts the secret's values, starting at 1.
    pub revision: u64,
    /// The number of the encryption key used. 0 is the cluster's initial key.
    #[serde(rename = "key", default, skip_serializing_if = "is_default")]
    pub key_number: u64,
}

/// The wrapped keys from which coordinators recover the current encryption key after a rotation.
/// Each coordinator stores the plaintext keys next to its log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EncryptionKeyChain {
    /// The number of the current key. The first rotation produces key 1.
    pub number: u64,
    /// Each rotated-in key, encrypted with its predecessor, oldest first. Never included in
    /// backups.
    #[serde(rename = "handed_on")]
    pub wrapped_keys: Vec<Ciphertext>,
}

/// A value that the coordinators encrypted with a key that is not in the state.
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
                f.write_str("an encrypted value")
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
