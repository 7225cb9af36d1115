//! The index's record of one copy of a chunk.

use std::ops::RangeInclusive;

use runyard_types::Digest;

use crate::pack::{ChunkEncoding, PackEntry};

pub(super) const RECORD_BYTES: usize = 54;

/// Identifies a pack within one index. Numbers only rise, so the records of a removed pack never
/// become valid again.
pub(super) type PackNumber = u32;

/// A hash of a project's name, which keeps its records together. Projects may share a tag: a record
/// belongs to the project of its pack.
pub(super) type ProjectTag = [u8; 3];

/// `tag:3 digest:32 pack:4 position:2 offset:4 stored:4 raw:4 encoding:1`, big-endian, so that the
/// copies of a chunk sort from oldest to newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record(pub(super) [u8; RECORD_BYTES]);

impl Record {
    /// Returns the records of a pack.
    pub(super) fn of_pack(
        tag: ProjectTag,
        pack: PackNumber,
        entries: &[PackEntry],
    ) -> impl Iterator<Item = Self> {
        entries.iter().enumerate().map(move |(position, entry)| {
            let Self(mut bytes) = Self::padded(tag, &entry.id, 0);
            bytes[35..39].copy_from_slice(&pack.to_be_bytes());
            bytes[39..41].copy_from_slice(&(position as u16).to_be_bytes());
            bytes[41..45].copy_from_slice(&entry.offset.to_be_bytes());
            bytes[45..49].copy_from_slice(&entry.stored_len.to_be_bytes());
            bytes[49..53].copy_from_slice(&entry.raw_len.to_be_bytes());
            bytes[53] = u8::from(entry.encoding == ChunkEncoding::Zstd);
            Self(bytes)
        })
    }

    /// Returns the bounds of the records of the chunks from `first` to `last`.
    pub(super) fn bounds(tag: ProjectTag, first: &Digest, last: &Digest) -> RangeInclusive<Self> {
        Self::padded(tag, first, 0)..=Self::padded(tag, last, u8::MAX)
    }

    /// Returns a lower bound of the records with `key`.
    pub(super) fn lowest_with_key(key: i64) -> Self {
        let mut bytes = [0; RECORD_BYTES];
        bytes[..8].copy_from_slice(&((key as u64) << 1).to_be_bytes());
        Self(bytes)
    }

    fn padded(tag: ProjectTag, id: &Digest, padding: u8) -> Self {
        let mut bytes = [padding; RECORD_BYTES];
        bytes[..3].copy_from_slice(&tag);
        bytes[3..35].copy_from_slice(id.as_bytes());
        Self(bytes)
    }

    pub(super) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        bytes.as_chunks::<RECORD_BYTES>().0.iter().copied().map(Self).collect()
    }

    /// Returns the first 63 bits, by which the database finds the record.
    pub(super) fn key(&self) -> i64 {
        (u64::from_be_bytes(self.field(0)) >> 1) as i64
    }

    pub(super) fn id(&self) -> Digest {
        Digest::from_bytes(self.field(3))
    }

    pub(super) fn pack(&self) -> PackNumber {
        u32::from_be_bytes(self.field(35))
    }

    /// Returns the entry's position in its pack's index.
    pub(super) fn position(&self) -> u16 {
        u16::from_be_bytes(self.field(39))
    }

    pub(super) fn entry(&self) -> PackEntry {
        PackEntry {
            id: self.id(),
            offset: u32::from_be_bytes(self.field(41)),
            stored_len: u32::from_be_bytes(self.field(45)),
            raw_len: u32::from_be_bytes(self.field(49)),
            encoding: if self.0[53] == 0 { ChunkEncoding::Raw } else { ChunkEncoding::Zstd },
        }
    }

    fn field<const N: usize>(&self, start: usize) -> [u8; N] {
        *self.0[start..].first_chunk().expect("the field is within the record")
    }
}
