//! WAL segment files: naming, header format and the reserve segment.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::sector::{self, SECTOR_BYTES, SectorMarker};
use crate::{
    codec::{FieldReader, MalformedRecord, put_u32, put_u64},
    disk::Disk,
    ids::{ClusterId, PeerId},
};

/// Segment format version. Increment it when older binaries cannot read what this one writes.
pub(crate) const FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"RUNYDLOG";
const RESERVE: &str = "reserve.log";
const RESERVE_TEMP: &str = "reserve.tmp";

/// The header in the first sector of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) cluster_id: ClusterId,
    pub(crate) peer: PeerId,
    /// The segment's sequence number, starting at 1.
    pub(crate) sequence: u64,
    /// The file's size in bytes.
    pub(crate) bytes: u64,
    /// The checksum of the last record before this segment.
    pub(crate) previous_crc: u32,
    /// Sequence number of the segment's first record.
    pub(crate) first_record: u64,
}

/// The reason that a segment header cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeaderError {
    Damaged(&'static str),
    NewerFormat(u32),
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put_u32(&mut out, FORMAT);
        out.extend_from_slice(&self.cluster_id.0.to_le_bytes());
        put_u64(&mut out, self.peer.0);
        put_u64(&mut out, self.sequence);
        put_u64(&mut out, self.bytes);
        put_u32(&mut out, self.previous_crc);
        put_u64(&mut out, self.first_record);

        let crc = crc32c::crc32c(&out);
        put_u32(&mut out, crc);
        sector::pack_header(&out)
    }

    pub(crate) fn decode(first_sector: &[u8]) -> Result<Self, SegmentHeaderError> {
        let damaged = SegmentHeaderError::Damaged;
        if first_sector.len() != SECTOR_BYTES
            || SectorMarker::from_sector(first_sector) != SectorMarker::Header
        {
            return Err(damaged("the first sector is not a segment header"));
        }

        let mut reader = FieldReader::new(first_sector);
        if reader.take(MAGIC.len()) != Ok(MAGIC) {
            return Err(damaged("invalid segment magic number"));
        }
        let format = reader.u32().map_err(|MalformedRecord(reason)| damaged(reason))?;

        // Verify the checksum first, so that a corrupt format number is not mistaken for a newer
        // format. Newer formats must keep the header layout up to here and the position of the
        // checksum.
        let parse = |reader: &mut FieldReader<'_>| {
            let header = Self {
                cluster_id: ClusterId(reader.u128()?),
                peer: PeerId(reader.u64()?),
                sequence: reader.u64()?,
                bytes: reader.u64()?,
                previous_crc: reader.u32()?,
                first_record: reader.u64()?,
            };
            Ok((header, reader.u32()?))
        };
        let (header, crc) =
            parse(&mut reader).map_err(|MalformedRecord(reason)| damaged(reason))?;

        if crc != crc32c::crc32c(&first_sector[..HEADER_BYTES]) {
            return Err(damaged("header checksum mismatch"));
        }
        if format != FORMAT {
            return Err(SegmentHeaderError::NewerFormat(format));
        }
        Ok(header)
    }
}

/// Size of the header's fields before its checksum, in the order of [`SegmentHeader::encode`].
const HEADER_BYTES: usize = 8 + 4 + 16 + 8 + 8 + 8 + 4 + 8;

/// Returns the file name of a segment.
pub(crate) fn file_name(sequence: u64) -> String {
    format!("{sequence:016}.log")
}

/// Parses the sequence number from a segment's file name. Returns `None` for other names.
pub(crate) fn parse_segment_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    (digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}

pub(crate) fn reserve_path(dir: &Path) -> PathBuf {
    dir.join(RESERVE)
}

/// Preallocates the zero-filled segment that the WAL uses next. If preallocation fails, nothing is
/// left behind. `StorageFull` can be retried once space is free.
pub(crate) fn create_reserve_segment(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    let temp = dir.join(RESERVE_TEMP);
    let file = disk.create(&temp)?;
    if let Err(error) = file.preallocate(bytes) {
        drop(file);
        // Free the space on a best-effort basis. A failure to remove the file is ignored.
        let _ = disk.remove(&temp);
        return Err(error);
    }

    file.sync()?;
    disk.rename(&temp, &reserve_path(dir))?;
    disk.sync_dir(dir)
}

/// Returns whether a valid reserve segment exists: exactly `bytes` long and all zeros.
pub(crate) fn has_reserve(disk: &dyn Disk, dir: &Path, bytes: u64) -> bool {
    disk.open(&reserve_path(dir))
        .and_then(|file| crate::disk::read_all(file.as_ref()))
        .is_ok_and(|contents| contents.len() as u64 == bytes && sector::is_zero(&contents))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_header_round_trips_and_detects_every_bit_flip() {
        let header = SegmentHeader {
            cluster_id: ClusterId(77),
            peer: PeerId(5),
            sequence: 3,
            bytes: 1 << 20,
            previous_crc: 99,
            first_record: 12,
        };
        let sector = header.encode();
        assert_eq!(SegmentHeader::decode(&sector), Ok(header));
        for bit in 0..(HEADER_BYTES + 4) * 8 {
            let mut rotten = sector.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            assert!(
                matches!(SegmentHeader::decode(&rotten), Err(SegmentHeaderError::Damaged(_))),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn only_segment_file_names_parse_as_sequence_numbers() {
        assert_eq!(parse_segment_sequence(&file_name(42)), Some(42));
        for name in ["reserve.log", "42.log", "0000000000000042.tmp", "000000000000004x.log"] {
            assert_eq!(parse_segment_sequence(name), None, "{name}");
        }
    }
}
