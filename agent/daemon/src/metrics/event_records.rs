//! Reads the records of a TensorBoard event file, which may still be growing.
//!
//! A record (TFRecord) is the payload's length as a `u64`, a checksum of that length, the payload,
//! and a checksum of the payload. All integers are little-endian.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

use bytes::Bytes;

const HEADER_BYTES: u64 = 12;
const CHECKSUM_BYTES: u64 = 4;
/// Larger records hold media or graphs, and are skipped without being read.
pub(super) const RECORD_BYTES_MAX: u64 = 16 << 20;
/// Approximate number of bytes that one call reads.
pub(super) const BATCH_BYTES: u64 = 1 << 20;

/// Why a batch of records ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchEnd {
    /// The batch is full.
    More,
    /// The file ends after a whole record.
    End,
    /// The file ends inside a record.
    Partial,
    /// A record's length is corrupt, so the later records cannot be located.
    Corrupt,
}

/// Reads a batch of records from `offset` in a file of `size` bytes, and advances `offset` past
/// them. `on_record` receives each record's offset and payload, or `None` if the payload is corrupt.
pub(super) fn read_records(
    file: impl Read + Seek,
    size: u64,
    offset: &mut u64,
    mut on_record: impl FnMut(u64, Option<Bytes>),
) -> io::Result<BatchEnd> {
    let mut file = BufReader::with_capacity(64 << 10, file);
    file.seek(SeekFrom::Start(*offset))?;
    let batch_end = offset.saturating_add(BATCH_BYTES);

    while *offset < size {
        if *offset >= batch_end {
            return Ok(BatchEnd::More);
        }
        let Some(rest) = (size - *offset).checked_sub(HEADER_BYTES) else {
            return Ok(BatchEnd::Partial);
        };

        let mut length = [0; 8];
        file.read_exact(&mut length)?;
        if !checksum_matches(&mut file, &length)? {
            return Ok(BatchEnd::Corrupt);
        }
        let length = u64::from_le_bytes(length);
        if length.saturating_add(CHECKSUM_BYTES) > rest {
            return Ok(BatchEnd::Partial);
        }

        let next = *offset + HEADER_BYTES + length + CHECKSUM_BYTES;
        if length > RECORD_BYTES_MAX {
            file.seek(SeekFrom::Start(next))?;
        } else {
            let mut payload = vec![0; length as usize];
            file.read_exact(&mut payload)?;
            let is_intact = checksum_matches(&mut file, &payload)?;
            on_record(*offset, is_intact.then(|| payload.into()));
        }
        *offset = next;
    }
    Ok(BatchEnd::End)
}

fn checksum_matches(file: &mut impl Read, bytes: &[u8]) -> io::Result<bool> {
    let mut stored = [0; 4];
    file.read_exact(&mut stored)?;
    Ok(u32::from_le_bytes(stored) == masked_checksum(bytes))
}

pub(super) fn masked_checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::super::fixtures::record;
    use super::*;

    fn read(bytes: &[u8], offset: &mut u64, found: &mut Vec<Option<Bytes>>) -> BatchEnd {
        let take = |_, payload| found.push(payload);
        read_records(Cursor::new(bytes), bytes.len() as u64, offset, take).expect("from memory")
    }

    #[test]
    fn oversized_record_is_skipped_and_later_records_are_read() {
        let file = [record(&vec![0; RECORD_BYTES_MAX as usize + 1]), record(b"next")].concat();
        let (mut offset, mut found) = (0, Vec::new());
        assert_eq!(read(&file, &mut offset, &mut found), BatchEnd::More);
        assert_eq!(read(&file, &mut offset, &mut found), BatchEnd::End);
        assert_eq!(found, [Some(Bytes::from_static(b"next"))]);
    }

    #[test]
    fn huge_length_with_a_valid_checksum_allocates_nothing() {
        let length = u64::MAX.to_le_bytes();
        let file = [&length[..], &masked_checksum(&length).to_le_bytes(), b"rest"].concat();
        assert_eq!(read(&file, &mut 0, &mut Vec::new()), BatchEnd::Partial);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

        #[test]
        fn growing_file_yields_each_record_once(
            payloads in vec(vec(any::<u8>(), 0..40), 0..8),
            mut sizes in vec(0_usize..450, 0..6),
        ) {
            let file: Vec<u8> = payloads.iter().flat_map(|payload| record(payload)).collect();
            let (mut offset, mut found) = (0, Vec::new());
            sizes.sort_unstable();
            for size in sizes {
                let end = read(&file[..size.min(file.len())], &mut offset, &mut found);
                prop_assert_eq!(end == BatchEnd::End, offset == size.min(file.len()) as u64);
                prop_assert_ne!(end, BatchEnd::Corrupt);
            }
            prop_assert_eq!(read(&file, &mut offset, &mut found), BatchEnd::End);
            let expected: Vec<_> = payloads.into_iter().map(|payload| Some(Bytes::from(payload))).collect();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn flipped_bit_is_reported_and_never_changes_a_payload(
            payloads in vec(vec(any::<u8>(), 0..40), 1..8),
            at in any::<prop::sample::Index>(),
            bit in 0..8_u8,
        ) {
            let mut file: Vec<u8> = payloads.iter().flat_map(|payload| record(payload)).collect();
            let at = at.index(file.len());
            file[at] ^= 1 << bit;
            let mut found = Vec::new();
            let end = read(&file, &mut 0, &mut found);
            prop_assert!(end == BatchEnd::Corrupt || found.contains(&None));
            for (found, written) in found.iter().zip(&payloads) {
                prop_assert!(found.as_ref().is_none_or(|found| found == written));
            }
        }
    }
}
