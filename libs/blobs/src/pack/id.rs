//! The identifier of a pack.

use std::fmt;

use runyard_types::Digest;

/// The BLAKE3 digest of a pack's index. The index contains every chunk's digest, so the ID covers
/// all content and is known before any data is transferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PackId(Digest);

impl PackId {
    /// Computes the ID of the pack with the given index.
    pub fn for_pack_index(index: &[u8]) -> Self {
        Self(Digest::of(index))
    }
    /// Converts the bytes from a message. Returns `None` unless there are exactly 32.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Digest::from_slice(bytes).ok().map(Self)
    }
    /// Parses 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        Digest::parse(text).ok().map(Self)
    }
    /// Returns the raw bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }
}

impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PackId({})", self.0.short())
    }
}
