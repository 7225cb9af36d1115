//! Reads FlatBuffers, in which Arrow writes its metadata. Every access checks its bounds.

/// Returns the little-endian integer of `width` bytes at `offset`. The width is from 1 to 8.
pub(super) fn signed_at(bytes: &[u8], offset: usize, width: usize) -> Option<i64> {
    let unused_bits = 64 - 8 * width;
    Some((unsigned_at(bytes, offset, width)? << unused_bits).cast_signed() >> unused_bits)
}

pub(super) fn unsigned_at(bytes: &[u8], offset: usize, width: usize) -> Option<u64> {
    let bytes = bytes.get(offset..)?.get(..width)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}

/// Like [`signed_at`], for a size or an offset. Returns `None` if it is negative.
pub(super) fn size_at(bytes: &[u8], offset: usize, width: usize) -> Option<usize> {
    signed_at(bytes, offset, width)?.try_into().ok()
}

/// A table, whose fields are numbered from 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct Table<'a> {
    bytes: &'a [u8],
    position: usize,
    /// The offset of each field from `position`, in two bytes; 0 if it is absent.
    offsets: &'a [u8],
}

impl<'a> Table<'a> {
    pub(super) fn root(bytes: &'a [u8]) -> Option<Self> {
        Self::referenced_at(bytes, 0)
    }

    fn referenced_at(bytes: &'a [u8], reference: usize) -> Option<Self> {
        let position = follow(bytes, reference)?;
        let layout = usize::try_from(position as i64 - signed_at(bytes, position, 4)?).ok()?;
        let layout_bytes = unsigned_at(bytes, layout, 2)? as usize;
        Some(Self { bytes, position, offsets: bytes.get(layout + 4..layout + layout_bytes)? })
    }

    fn position_of(self, field: usize) -> Option<usize> {
        let offset = unsigned_at(self.offsets, 2 * field, 2).filter(|offset| *offset > 0)?;
        Some(self.position + offset as usize)
    }

    pub(super) fn has(self, field: usize) -> bool {
        self.position_of(field).is_some()
    }

    /// Returns an integer of `width` bytes, or `default` if it is absent.
    pub(super) fn integer(self, field: usize, width: usize, default: i64) -> Option<i64> {
        self.position_of(field).map_or(Some(default), |at| signed_at(self.bytes, at, width))
    }

    pub(super) fn flag(self, field: usize) -> bool {
        self.integer(field, 1, 0).is_some_and(|value| value != 0)
    }

    pub(super) fn table(self, field: usize) -> Option<Self> {
        Self::referenced_at(self.bytes, self.position_of(field)?)
    }

    /// Returns the bytes of a vector whose items have `width` bytes. An absent one is empty.
    pub(super) fn vector(self, field: usize, width: usize) -> Option<&'a [u8]> {
        let Some(reference) = self.position_of(field) else {
            return Some(&[]);
        };
        let position = follow(self.bytes, reference)?;
        let length = size_at(self.bytes, position, 4)?.checked_mul(width)?;
        self.bytes.get(position + 4..)?.get(..length)
    }

    pub(super) fn string(self, field: usize) -> Option<&'a str> {
        std::str::from_utf8(self.vector(field, 1)?).ok()
    }

    /// Returns the items of a vector of tables; `None` for each invalid one.
    pub(super) fn tables(self, field: usize) -> Option<impl Iterator<Item = Option<Self>>> {
        let count = self.vector(field, 4)?.len() / 4;
        let vector = self.position_of(field).and_then(|reference| follow(self.bytes, reference));
        Some((1..=count).map(move |number| Self::referenced_at(self.bytes, vector? + 4 * number)))
    }
}

fn follow(bytes: &[u8], reference: usize) -> Option<usize> {
    reference.checked_add(size_at(bytes, reference, 4)?)
}
