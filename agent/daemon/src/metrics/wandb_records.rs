//! Reads the records of a W&B run's `.wandb` file, which may still be growing.
//!
//! After a header, the file is a LevelDB log: blocks of 32 KiB, which hold *fragments*. A fragment is
//! a CRC-32 of its type and data, the data's length as a `u16`, its type and its data. A record that
//! does not fit its block continues in the next one. All integers are little-endian.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

use bytes::Bytes;

use super::event_records::{BATCH_BYTES, BatchEnd};

/// An identifier, a magic number and the format's version. It is part of the first block.
pub(super) const FILE_HEADER: [u8; 7] = *b":W&B\xe1\xbe\x00";
pub(super) const BLOCK_BYTES: u64 = 32 << 10;
pub(super) const FRAGMENT_HEADER_BYTES: u64 = 7;
/// Larger records are skipped.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// The types of fragments.
pub(super) const WHOLE: u8 = 1;
pub(super) const FIRST: u8 = 2;
pub(super) const MIDDLE: u8 = 3;
pub(super) const LAST: u8 = 4;

enum Fragment {
    Intact {
        kind: u8,
        data: Vec<u8>,
    },
    /// The rest of the block is unused.
    Padding,
    Corrupt,
    /// The file ends inside the fragment.
    Partial,
}

/// Reads a batch of records from `offset` in a file of `size` bytes, and advances `offset` past
/// them. `on_record` receives each record's offset and payload, or `None` for damage, after which
/// reading continues with the next block.
pub(super) fn read_wandb_records(
    file: impl Read + Seek,
    size: u64,
    offset: &mut u64,
    mut on_record: impl FnMut(u64, Option<Bytes>),
) -> io::Result<BatchEnd> {
    let mut file = BufReader::with_capacity(64 << 10, file);
    file.seek(SeekFrom::Start(*offset))?;
    if *offset == 0 {
        let mut header = [0; FILE_HEADER.len()];
        if size < header.len() as u64 {
            return Ok(BatchEnd::Partial);
        }
        file.read_exact(&mut header)?;
        if header != FILE_HEADER {
            return Ok(BatchEnd::Corrupt);
        }
        *offset = header.len() as u64;
    }

    let batch_end = offset.saturating_add(BATCH_BYTES);
    // While a record is incomplete, `offset` stays at its start.
    let (mut position, mut record) = (*offset, None::<Vec<u8>>);
    while position < size {
        if *offset >= batch_end {
            return Ok(BatchEnd::More);
        }

        let block_end = (position / BLOCK_BYTES + 1) * BLOCK_BYTES;
        match read_fragment(&mut file, block_end - position, size - position)? {
            Fragment::Partial => return Ok(BatchEnd::Partial),
            Fragment::Corrupt if block_end > size => return Ok(BatchEnd::Corrupt),
            Fragment::Padding if block_end > size => break,
            Fragment::Padding => position = file.seek(SeekFrom::Start(block_end))?,
            Fragment::Corrupt => {
                record = None;
                on_record(*offset, None);
                position = file.seek(SeekFrom::Start(block_end))?;
            }
            Fragment::Intact { kind, data } => {
                let start = position;
                position += FRAGMENT_HEADER_BYTES + data.len() as u64;
                if matches!(kind, WHOLE | FIRST) {
                    if record.replace(data).is_some() {
                        on_record(*offset, None);
                    }
                    *offset = start;
                } else if let Some(record) = &mut record {
                    record.extend(data);
                }

                // The later fragments of a dropped record are skipped, since they have no start.
                record = record.filter(|record| record.len() <= RECORD_BYTES_MAX);
                if let Some(payload) = record.take_if(|_| matches!(kind, WHOLE | LAST)) {
                    on_record(*offset, Some(payload.into()));
                }
            }
        }
        if record.is_none() {
            *offset = position;
        }
    }
    Ok(if record.is_some() { BatchEnd::Partial } else { BatchEnd::End })
}

/// Reads the next fragment, given how many bytes are left in its block and in the file.
fn read_fragment(file: &mut impl Read, block_rest: u64, file_rest: u64) -> io::Result<Fragment> {
    if block_rest < FRAGMENT_HEADER_BYTES {
        return Ok(Fragment::Padding);
    }
    if file_rest < FRAGMENT_HEADER_BYTES {
        return Ok(Fragment::Partial);
    }

    let mut header = [0; FRAGMENT_HEADER_BYTES as usize];
    file.read_exact(&mut header)?;
    if header.iter().all(|byte| *byte == 0) {
        return Ok(Fragment::Padding);
    }
    let [stored_checksum @ .., length_low, length_high, kind] = header;
    let length = u16::from_le_bytes([length_low, length_high]);
    let bytes = FRAGMENT_HEADER_BYTES + u64::from(length);
    if bytes > block_rest || !matches!(kind, WHOLE | FIRST | MIDDLE | LAST) {
        return Ok(Fragment::Corrupt);
    }
    if bytes > file_rest {
        return Ok(Fragment::Partial);
    }

    let mut data = vec![0; length.into()];
    file.read_exact(&mut data)?;
    let is_intact = u32::from_le_bytes(stored_checksum) == fragment_checksum(kind, &data);
    Ok(if is_intact { Fragment::Intact { kind, data } } else { Fragment::Corrupt })
}

pub(super) fn fragment_checksum(kind: u8, data: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(data);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::RngSeed;

    use super::super::fixtures::wandb_file;
    use super::*;

    fn read(bytes: &[u8], offset: &mut u64, found: &mut Vec<Option<Bytes>>) -> BatchEnd {
        loop {
            let take = |_, payload| found.push(payload);
            let end = read_wandb_records(Cursor::new(bytes), bytes.len() as u64, offset, take);
            assert!(*offset <= bytes.len() as u64);
            match end.expect("from memory") {
                BatchEnd::More => {}
                end => return end,
            }
        }
    }

    /// Payloads that are small, end near the first block's end, or span blocks.
    fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let length = prop_oneof![0_usize..40, 32_740_usize..32_770, 60_000_usize..70_000];
        let fill = |lengths: Vec<usize>| {
            (1_u8..).zip(lengths).map(|(byte, length)| vec![byte; length]).collect()
        };
        vec(length, 1..6).prop_map(fill)
    }

    #[test]
    fn oversized_record_is_skipped_and_later_records_are_read() {
        let file = wandb_file(&[vec![1; RECORD_BYTES_MAX + 100_000], b"next".to_vec()]);
        let mut found = Vec::new();
        assert_eq!(read(&file, &mut 0, &mut found), BatchEnd::End);
        assert_eq!(found, [Some(Bytes::from_static(b"next"))]);
    }

    #[test]
    fn reading_continues_in_the_block_after_the_damage() {
        let mut file = wandb_file(&[b"first".to_vec(), vec![1; 40_000], b"next".to_vec()]);
        file[15] ^= 1;
        let (mut offset, mut found) = (0, Vec::new());
        assert_eq!(read(&file[..100], &mut offset, &mut found), BatchEnd::Corrupt);
        assert_eq!(read(&file, &mut offset, &mut found), BatchEnd::End);
        assert_eq!(found, [None, Some(Bytes::from_static(b"next"))]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn growing_file_yields_each_record_once(payloads in payloads(), cuts in vec(any::<Index>(), 0..6)) {
            let file = wandb_file(&payloads);
            let mut sizes: Vec<_> = cuts.iter().map(|cut| cut.index(file.len())).collect();
            sizes.sort_unstable();
            let (mut offset, mut found) = (0, Vec::new());
            for size in sizes {
                prop_assert_ne!(read(&file[..size], &mut offset, &mut found), BatchEnd::Corrupt);
            }
            prop_assert_eq!(read(&file, &mut offset, &mut found), BatchEnd::End);
            let expected: Vec<_> = payloads.into_iter().map(|payload| Some(Bytes::from(payload))).collect();
            prop_assert!(found == expected);
        }

        #[test]
        fn flipped_bit_never_changes_a_payload_or_loses_one_silently(
            payloads in payloads(),
            at in any::<Index>(),
            is_near_start in any::<bool>(),
            bit in 0..8_u8,
        ) {
            let mut file = wandb_file(&payloads);
            let at = at.index(if is_near_start { file.len().min(30) } else { file.len() });
            file[at] ^= 1 << bit;
            let mut found = Vec::new();
            let end = read(&file, &mut 0, &mut found);
            prop_assert!(end != BatchEnd::End || found.contains(&None) || found.len() == payloads.len());
            prop_assert!(found.iter().flatten().all(|found| payloads.iter().any(|written| found == written)));
        }
    }
}
