//! Reads and validates a pack's header, footer and index.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;

use super::{
    END_MAGIC, ENTRY_BYTES, FOOTER_BYTES, HEADER_BYTES, MAGIC, PACK_BYTES_MAX, PackEntry,
    PackError, PackId, PackVerifier, VERSION,
};

struct PackFooter {
    index_offset: usize,
    count: usize,
    crc: u32,
}

/// Reads the index of a pack file of `len` bytes. Chunks are verified later, when they are read.
pub fn read_index(file: &File, len: u64) -> Result<Vec<PackEntry>, PackError> {
    let len = checked_size(len)?;
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    let mut footer = [0; FOOTER_BYTES];
    file.read_exact_at(&mut footer, (len - FOOTER_BYTES) as u64)?;
    check_versions(&header, &footer)?;

    let footer = parse_footer(&footer, len)?;
    let mut index = vec![0; footer.count * ENTRY_BYTES];
    file.read_exact_at(&mut index, footer.index_offset as u64)?;
    parse_index(&footer, &index)
}

/// Reads the index of a pack of `len` bytes with `read`, which returns exactly the given range. It
/// reads the header only if the footer is not in the current format.
pub(crate) fn read_index_via_ranges<E: From<PackError>>(
    len: u64,
    mut read: impl FnMut(Range<usize>) -> Result<Bytes, E>,
) -> Result<Vec<PackEntry>, E> {
    let len = checked_size(len)?;
    let too_short = |_| PackError::Malformed("file is too short");
    let footer: [u8; FOOTER_BYTES] =
        read(len - FOOTER_BYTES..len)?[..].try_into().map_err(too_short)?;
    if footer[12..14] != VERSION.to_le_bytes() {
        let header: [u8; HEADER_BYTES] =
            read(0..HEADER_BYTES)?[..].try_into().map_err(too_short)?;
        check_versions(&header, &footer)?;
    }

    let footer = parse_footer(&footer, len)?;
    Ok(parse_index(&footer, &read(footer.index_offset..len - FOOTER_BYTES)?)?)
}

/// Checks every byte of `pack` against `id`, and returns its entries.
pub(crate) fn verify_pack(pack: &[u8], id: PackId) -> Result<Vec<PackEntry>, PackError> {
    let copy = |range: Range<usize>| Ok::<_, PackError>(Bytes::copy_from_slice(&pack[range]));
    let entries = read_index_via_ranges(pack.len() as u64, copy)?;
    let index = super::encode_index(&entries);
    if PackId::for_pack_index(&index) != id {
        return Err(PackError::Malformed("index does not match the pack's name"));
    }
    PackVerifier::new(&index, pack.len() as u64)?.push(pack)?;
    Ok(entries)
}

fn checked_size(len: u64) -> Result<usize, PackError> {
    let len = usize::try_from(len).ok().filter(|&len| len as u64 <= PACK_BYTES_MAX);
    let len = len.ok_or(PackError::Malformed("file exceeds the maximum pack size"))?;
    if len < HEADER_BYTES + FOOTER_BYTES {
        return Err(PackError::Malformed("file is too short"));
    }
    Ok(len)
}

/// Decodes the output of [`super::encode_index`], without checking entries against a file size.
pub(crate) fn decode_index(index: &[u8]) -> Result<Vec<PackEntry>, PackError> {
    parse_entries(index, usize::MAX)
}

/// Parses index entries and checks that each chunk lies between the header and `index_offset`.
pub(super) fn parse_entries(
    index: &[u8],
    index_offset: usize,
) -> Result<Vec<PackEntry>, PackError> {
    let (entries, rest) = index.as_chunks::<ENTRY_BYTES>();
    if !rest.is_empty() {
        return Err(PackError::Malformed("index is truncated"));
    }

    entries
        .iter()
        .map(|bytes| {
            let entry = PackEntry::read(bytes)?;
            let end = entry.offset as usize + entry.stored_len as usize;
            if (entry.offset as usize) < HEADER_BYTES || end > index_offset {
                return Err(PackError::Malformed("an entry is out of bounds"));
            }
            Ok(entry)
        })
        .collect()
}

/// Checks the format version. Both header and footer contain it, so that a flipped bit is not
/// mistaken for a newer format.
fn check_versions(
    header: &[u8; HEADER_BYTES],
    footer: &[u8; FOOTER_BYTES],
) -> Result<(), PackError> {
    if &header[..6] != MAGIC {
        return Err(PackError::Malformed("bad magic number"));
    }

    let version = u16::from_le_bytes([header[6], header[7]]);
    let has_end_marker = &footer[14..] == END_MAGIC;
    let footer_version = u16::from_le_bytes([footer[12], footer[13]]);
    match (version == VERSION, footer_version == VERSION) {
        (true, true) => Ok(()),
        (true, false) | (false, true) if has_end_marker => {
            Err(PackError::Malformed("header and footer have different format versions"))
        }
        // A pack without the end marker is torn; [`parse_footer`] reports that.
        (true, _) => Ok(()),
        (false, _) => Err(PackError::Version(version)),
    }
}

fn parse_footer(bytes: &[u8; FOOTER_BYTES], len: usize) -> Result<PackFooter, PackError> {
    let u32_at = |position: usize| {
        u32::from_le_bytes(
            bytes[position..position + 4].try_into().expect("the slice is 4 bytes long"),
        )
    };
    if &bytes[14..] != END_MAGIC {
        return Err(PackError::Malformed("end marker is missing"));
    }

    let index_offset = u32_at(0) as usize;
    let count = u32_at(4) as usize;
    let crc = u32_at(8);
    let end = count.checked_mul(ENTRY_BYTES).and_then(|size| size.checked_add(index_offset));
    if index_offset < HEADER_BYTES || end != Some(len - FOOTER_BYTES) {
        return Err(PackError::Malformed("index is out of bounds"));
    }
    Ok(PackFooter { index_offset, count, crc })
}

fn parse_index(footer: &PackFooter, index: &[u8]) -> Result<Vec<PackEntry>, PackError> {
    if crc32c::crc32c(index) != footer.crc {
        return Err(PackError::Malformed("index checksum mismatch"));
    }
    parse_entries(index, footer.index_offset)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::*;
    use crate::chunk::Chunk;
    use crate::pack::{ChunkEncoding, Pack, PackBuilder, decode_stored_chunk};
    use crate::testing::noise;

    fn pack_of(chunks: &[Chunk]) -> Pack {
        let mut builder = PackBuilder::new().expect("zstd has memory");
        assert!(chunks.iter().all(|chunk| builder.push(chunk)));
        builder.finish()
    }

    /// Writes `pack` to a file and reads all its chunks back.
    fn read_all(pack: &[u8]) -> Result<Vec<Chunk>, PackError> {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(pack).expect("writes");
        read_index(&file, pack.len() as u64)?
            .iter()
            .map(|e| {
                let at = e.offset as usize;
                let stored = Bytes::copy_from_slice(&pack[at..at + e.stored_len as usize]);
                Ok(Chunk { id: e.id, data: decode_stored_chunk(e, stored)? })
            })
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn pack_round_trips_chunks(sizes in prop::collection::vec((1usize..90_000, any::<bool>()), 0..12)) {
            let chunks: Vec<Chunk> = sizes.iter().enumerate().map(|(n, &(len, dull))| {
                Chunk::new(if dull { vec![n as u8; len] } else { noise(n as u64, len) }.into())
            }).collect();
            let pack = pack_of(&chunks);
            prop_assert_eq!(PackId::for_pack_index(&pack.index), pack.id);
            prop_assert_eq!(read_all(&pack.buffers.concat()).expect("reads"), chunks);
        }

        #[test]
        fn a37_pack_parser_never_panics_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = read_all(&bytes);
        }
    }

    #[test]
    fn f41_pack_reader_detects_bit_flips() {
        let chunks = [Chunk::new(noise(1, 300).into()), Chunk::new(vec![b'a'; 400].into())];
        let pack = pack_of(&chunks);
        assert_eq!(pack.entries[1].encoding, ChunkEncoding::Zstd);
        let bytes = pack.buffers.concat();
        let mut harmless = 0;
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            match read_all(&bad) {
                Err(_) => {}
                // zstd frames have a few bits that the decoder ignores.
                Ok(same) if same == chunks => harmless += 1,
                Ok(_) => panic!("bit {bit} gave other bytes"),
            }
        }
        assert!(harmless <= 8, "{harmless} flips went unnoticed");
    }

    #[test]
    fn f41_pack_reader_detects_every_truncation() {
        let bytes = pack_of(&[Chunk::new(noise(1, 300).into())]).buffers.concat();
        for len in 0..bytes.len() {
            assert!(read_all(&bytes[..len]).is_err(), "a pack cut at {len} was read");
        }
    }

    #[test]
    fn full_pack_rejects_more_chunks() {
        let mut builder = PackBuilder::new().expect("zstd has memory");
        let chunk = Chunk::new(noise(9, 8 << 20).into());
        let taken = (0..9).take_while(|_| builder.push(&chunk)).count();
        assert_eq!(taken, 7);
        assert!(builder.finish().size <= PACK_BYTES_MAX);
    }
}
