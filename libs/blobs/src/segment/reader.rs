//! Reads a segment's records, starting at any offset.
//!
//! An *offset* counts bytes of the worker's output, and a *position* bytes of the encoded segment.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::{
    BLOCK_BYTES_MAX, BLOCK_ENTRY_BYTES, END_MAGIC, FOOTER_BYTES, HEADER_BYTES, MAGIC, SegmentError,
    SegmentRecord, VERSION,
};

/// A segment with a verified index. Its blocks are verified as they are read.
#[derive(Debug, Clone)]
pub struct Segment {
    bytes: Bytes,
    blocks: Vec<SegmentBlock>,
    end: u64,
}

#[derive(Debug, Clone, Copy)]
struct SegmentBlock {
    start_offset: u64,
    /// Timestamp of the first record.
    at_ms: u64,
    /// Position of the compressed block in the segment.
    pos: usize,
    stored_len: usize,
    raw_len: usize,
    lines: u32,
    crc: u32,
}

impl Segment {
    /// Parses and verifies the segment's index.
    pub fn open(bytes: Bytes) -> Result<Self, SegmentError> {
        use SegmentError::Malformed;
        if bytes.len() < HEADER_BYTES + FOOTER_BYTES || !bytes.starts_with(MAGIC) {
            return Err(Malformed("too short or bad magic number"));
        }
        check_version(&bytes[6..8])?;

        let footer_pos = bytes.len() - FOOTER_BYTES;
        let mut footer = bytes.slice(footer_pos..);
        let end = footer.get_u64_le();
        let index_pos = footer.get_u32_le() as usize;
        let count = footer.get_u32_le() as usize;
        let crc = footer.get_u32_le();
        check_version(&footer.split_to(2))?;
        if footer != END_MAGIC.as_slice() {
            return Err(Malformed("end marker is missing"));
        }

        let index_end = count.checked_mul(BLOCK_ENTRY_BYTES).and_then(|n| n.checked_add(index_pos));
        if index_pos < HEADER_BYTES || index_end != Some(footer_pos) {
            return Err(Malformed("index is out of bounds"));
        }
        let index = bytes.slice(index_pos..footer_pos);
        // The checksum covers only the index. `end` is validated when the last block is read.
        if crc32c::crc32c(&index) != crc {
            return Err(Malformed("index checksum mismatch"));
        }

        let blocks = parse_blocks(index, index_pos)?;
        if blocks.last().is_some_and(|last| last.start_offset > end) {
            return Err(Malformed("offsets are out of order"));
        }
        Ok(Self { bytes, blocks, end })
    }

    /// Returns the start offset, which equals the end offset for an empty segment.
    pub fn start(&self) -> u64 {
        self.blocks.first().map_or(self.end, |block| block.start_offset)
    }

    /// Returns the offset just past the last record.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the number of newlines in the segment.
    pub fn lines(&self) -> u64 {
        self.blocks.iter().map(|block| u64::from(block.lines)).sum()
    }

    /// Iterates over the index: each block's offsets and its number of newlines.
    pub fn block_extents(&self) -> impl Iterator<Item = (Range<u64>, u64)> {
        let ends = self.blocks.iter().skip(1).map(|block| block.start_offset).chain([self.end]);
        self.blocks
            .iter()
            .zip(ends)
            .map(|(block, end)| (block.start_offset..end, block.lines.into()))
    }

    /// Iterates over the records from `offset` onward. A record that spans `offset` is trimmed to
    /// start there.
    pub fn records_from(&self, offset: u64) -> SegmentRecords<'_> {
        let block =
            self.blocks.partition_point(|block| block.start_offset <= offset).saturating_sub(1);
        self.records(block, offset)
    }

    /// Returns where to start searching for the last `lines` lines: the offset of the last block
    /// that has more than `lines` newlines from there on, or else the segment's start.
    pub fn tail_offset(&self, lines: u64) -> u64 {
        let mut line_count = 0;
        for block in self.blocks.iter().rev() {
            line_count += u64::from(block.lines);
            if line_count > lines {
                return block.start_offset;
            }
        }
        self.start()
    }

    fn records(&self, block: usize, min_offset: u64) -> SegmentRecords<'_> {
        let offset = self.blocks.get(block).map_or(self.end, |block| block.start_offset);
        SegmentRecords {
            segment: self,
            block,
            block_data: Bytes::new(),
            base_ms: 0,
            offset,
            min_offset,
        }
    }

    fn open_block(&self, block: &SegmentBlock) -> Result<Bytes, SegmentError> {
        let stored = &self.bytes[block.pos..block.pos + block.stored_len];
        if crc32c::crc32c(stored) != block.crc {
            return Err(SegmentError::Malformed("block checksum mismatch"));
        }

        let raw = zstd::bulk::decompress(stored, block.raw_len)
            .map_err(|_| SegmentError::Malformed("failed to decompress a block"))?;
        if raw.len() != block.raw_len {
            return Err(SegmentError::Malformed("block length mismatch"));
        }
        Ok(raw.into())
    }
}

fn check_version(bytes: &[u8]) -> Result<(), SegmentError> {
    match *bytes {
        [low, high] if u16::from_le_bytes([low, high]) == VERSION => Ok(()),
        [low, high] => Err(SegmentError::Version(u16::from_le_bytes([low, high]))),
        _ => Err(SegmentError::Malformed("version is missing")),
    }
}

fn parse_blocks(mut index: Bytes, data_end: usize) -> Result<Vec<SegmentBlock>, SegmentError> {
    let mut blocks: Vec<SegmentBlock> = Vec::new();
    while !index.is_empty() {
        let start_offset = index.get_u64_le();
        let at_ms = index.get_u64_le();
        let pos = index.get_u32_le() as usize;
        let stored_len = index.get_u32_le() as usize;
        let raw_len = index.get_u32_le() as usize;
        let lines = index.get_u32_le();
        let crc = index.get_u32_le();

        if pos < HEADER_BYTES || pos + stored_len > data_end || raw_len > BLOCK_BYTES_MAX {
            return Err(SegmentError::Malformed("a block is out of bounds"));
        }
        if blocks.last().is_some_and(|last| last.start_offset > start_offset) {
            return Err(SegmentError::Malformed("offsets are out of order"));
        }
        blocks.push(SegmentBlock { start_offset, at_ms, pos, stored_len, raw_len, lines, crc });
    }
    Ok(blocks)
}

/// An iterator over a segment's records, in order. It ends after an error.
#[derive(Debug)]
pub struct SegmentRecords<'a> {
    segment: &'a Segment,
    /// The block to open next, or `usize::MAX` after an error.
    block: usize,
    block_data: Bytes,
    base_ms: u64,
    offset: u64,
    min_offset: u64,
}

impl Iterator for SegmentRecords<'_> {
    type Item = Result<SegmentRecord, SegmentError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_record() {
                Ok(Some(record)) if record.end() <= self.min_offset => {}
                Ok(record) => return record.map(|record| Ok(trim(record, self.min_offset))),
                Err(error) => {
                    self.block_data = Bytes::new();
                    self.block = usize::MAX;
                    return Some(Err(error));
                }
            }
        }
    }
}

impl SegmentRecords<'_> {
    fn next_record(&mut self) -> Result<Option<SegmentRecord>, SegmentError> {
        while self.block_data.is_empty() {
            let Some(block) = self.segment.blocks.get(self.block) else {
                let is_complete = self.block == usize::MAX || self.offset == self.segment.end;
                return if is_complete {
                    Ok(None)
                } else {
                    Err(SegmentError::Malformed(END_MISMATCH))
                };
            };
            if self.offset != block.start_offset {
                return Err(SegmentError::Malformed("blocks are not contiguous"));
            }
            self.block_data = self.segment.open_block(block)?;
            self.base_ms = block.at_ms;
            self.block += 1;
        }

        let at_ms = unzigzag(get_varint(&mut self.block_data)?, self.base_ms);
        let flags = self.block_data.try_get_u8().map_err(|_| TRUNCATED_RECORD)?;
        let (stderr, has_dropped_bytes) = (flags & 1 != 0, flags & 2 != 0);
        let dropped_bytes = if has_dropped_bytes { get_varint(&mut self.block_data)? } else { 0 };
        let len =
            usize::try_from(get_varint(&mut self.block_data)?).map_err(|_| TRUNCATED_RECORD)?;
        if len > self.block_data.len() {
            return Err(TRUNCATED_RECORD);
        }

        let data = self.block_data.split_to(len);
        let record = SegmentRecord { offset: self.offset, at_ms, stderr, data, dropped_bytes };
        self.offset = record.end();
        Ok(Some(record))
    }
}

const TRUNCATED_RECORD: SegmentError = SegmentError::Malformed("a record is truncated");
const END_MISMATCH: &str = "records do not match the end offset";

/// Removes the part of `record` before offset `from`.
fn trim(mut record: SegmentRecord, from: u64) -> SegmentRecord {
    if record.offset >= from {
        return record;
    }

    let skipped_bytes = from - record.offset;
    let skipped_data = usize::try_from(skipped_bytes).unwrap_or(usize::MAX).min(record.data.len());
    record.data.advance(skipped_data);
    record.dropped_bytes -= skipped_bytes - skipped_data as u64;
    record.offset = from;
    record
}

fn unzigzag(number: u64, base: u64) -> u64 {
    let delta = (number >> 1).cast_signed() ^ -((number & 1).cast_signed());
    base.wrapping_add(delta.cast_unsigned())
}

fn get_varint(bytes: &mut Bytes) -> Result<u64, SegmentError> {
    prost::encoding::decode_varint(bytes).map_err(|_| TRUNCATED_RECORD)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::segment::SegmentWriter;
    use crate::testing::noise;

    fn segment(from: u64, records: &[SegmentRecord]) -> Bytes {
        let mut writer = SegmentWriter::new(from).expect("zstd has memory");
        records.iter().for_each(|record| writer.push(record).expect("in order"));
        writer.finish().expect("compresses")
    }

    fn records(from: u64, parts: &[(Vec<u8>, u64, bool, u64)]) -> Vec<SegmentRecord> {
        let mut offset = from;
        parts
            .iter()
            .map(|(data, at_ms, stderr, cut_bytes)| {
                let data = Bytes::copy_from_slice(data);
                let (at_ms, stderr, cut_bytes) = (*at_ms, *stderr, *cut_bytes);
                let record =
                    SegmentRecord { offset, at_ms, stderr, data, dropped_bytes: cut_bytes };
                offset = record.end();
                record
            })
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn segment_records_round_trip_from_any_offset(
            from in 0u64..1 << 40,
            parts in prop::collection::vec(
                ((any::<u64>(), 0..9_000_usize).prop_map(|(seed, len)| noise(seed, len)), any::<u64>(), any::<bool>(), prop_oneof![3 => Just(0u64), 1 => 1u64..99_999]),
                0..120),
            cut in 0.0f64..1.1,
        ) {
            let all = records(from, &parts);
            let sealed = Segment::open(segment(from, &all)).expect("opens");
            let read: Result<Vec<SegmentRecord>, _> = sealed.records_from(0).collect();
            prop_assert_eq!(read.expect("reads"), all.iter().filter(|r| r.end() > r.offset).cloned().collect::<Vec<_>>());
            let at = from + ((sealed.end() - from) as f64 * cut) as u64;
            let mut next = at.min(sealed.end());
            for record in sealed.records_from(at) {
                let record = record.expect("reads");
                prop_assert_eq!(record.offset, next);
                let original = all.iter().find(|r| r.offset <= record.offset && record.offset < r.end()).expect("is one of them");
                prop_assert_eq!(record.end(), original.end());
                prop_assert!(original.data.ends_with(&record.data));
                next = record.end();
            }
            prop_assert_eq!(next, sealed.end());
        }

        #[test]
        fn a37_segment_reader_never_panics_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = bytes;
            if bytes.len() > 20 { bytes[..6].copy_from_slice(MAGIC); bytes[6..8].copy_from_slice(&[1, 0]); }
            if let Ok(segment) = Segment::open(bytes.into()) { segment.records_from(0).for_each(drop); }
        }
    }

    #[test]
    fn f41_segment_reader_detects_every_bit_flip() {
        let all = records(5, &[(b"one\n".to_vec(), 10, false, 0), (b"two\n".to_vec(), 9, true, 7)]);
        let good = segment(5, &all);
        for bit in 0..good.len() * 8 {
            let mut bad = good.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = Segment::open(bad.into())
                .and_then(|segment| segment.records_from(0).collect::<Result<Vec<_>, _>>());
            assert!(read.is_err(), "bit {bit} went unnoticed");
        }
    }

    #[test]
    fn segment_writer_rejects_gap_and_reader_finds_tail() {
        let mut writer = SegmentWriter::new(3).expect("zstd has memory");
        let record = |offset, data: &'static [u8]| SegmentRecord {
            offset,
            at_ms: 1,
            stderr: false,
            data: Bytes::from_static(data),
            dropped_bytes: 0,
        };
        assert_eq!(writer.push(&record(4, b"x")), Err(SegmentError::Gap { expected: 3, got: 4 }));
        for n in 0..20_000 {
            writer
                .push(&record(3 + n * 40, b"a line of forty bytes, with its newline\n"))
                .expect("ok");
        }
        assert_eq!(writer.lines(), 20_000);
        let segment = Segment::open(writer.finish().expect("ok")).expect("opens");
        assert_eq!((segment.start(), segment.lines()), (3, 20_000));
        let tail = segment.tail_offset(10);
        assert!(tail > segment.end() - (600 << 10) && tail < segment.end() - 400);
        assert_eq!(segment.tail_offset(1 << 40), 3);
    }
}
