//! The pack locations of a published tree's chunks, so that a reader can go directly to the packs.

use std::collections::BTreeMap;

use runyard_types::{DecodeError, Digest};
use serde::{Deserialize, Serialize};

/// A chunk's location in a pack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocatedChunk {
    pub chunk: Digest,
    /// Byte offset from the start of the pack.
    pub offset: u32,
    /// Stored length in bytes.
    pub length: u32,
}

/// The locations of a tree's chunks, keyed by hexadecimal pack ID and sorted by offset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkLocator {
    pub version: u32,
    pub packs: BTreeMap<String, Vec<LocatedChunk>>,
}

impl ChunkLocator {
    /// Encodes the locator for [`crate::BlobStore::put_blob`].
    pub fn encode(&self) -> Vec<u8> {
        runyard_types::encode(self)
    }

    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        runyard_types::decode("a locator", bytes)
    }
}
