//! Reads the members of a zip archive in memory. Archives and members must be below 2 GiB.

use std::collections::BTreeMap;
use std::io::Read;

use flate2::Crc;
use flate2::bufread::DeflateDecoder;

use crate::compression::decompress_exactly;
use crate::error::TableError;

const DIRECTORY_END_BYTES: usize = 22;
const DIRECTORY_ENTRY_BYTES: usize = 46;
const LOCAL_HEADER_BYTES: usize = 30;

const STORED: usize = 0;
const DEFLATE: usize = 8;
const ZSTD: usize = 93;

/// A file in a zip archive.
#[derive(Debug, Clone, Copy)]
pub struct ZipMember<'a> {
    compressed: &'a [u8],
    method: usize,
    checksum: usize,
    size: usize,
}

/// Lists the members by name. Of several with one name, the last one counts.
///
/// # Errors
/// Fails if the archive is truncated or damaged.
pub fn zip_members(archive: &[u8]) -> Result<BTreeMap<String, ZipMember<'_>>, TableError> {
    read_directory(archive).ok_or_else(damaged)
}

impl ZipMember<'_> {
    /// Returns the size of the contents, in bytes.
    pub fn size(&self) -> u64 {
        self.size as u64
    }

    /// Returns the contents.
    ///
    /// # Errors
    /// Fails if they are damaged, or larger than `bytes_max`.
    pub fn decompress(&self, bytes_max: u64) -> Result<Vec<u8>, TableError> {
        if self.size as u64 > bytes_max {
            return Err(TableError::DecompressedTooLarge { bytes_max });
        }
        let decoder: Box<dyn Read + '_> = match self.method {
            STORED => Box::new(self.compressed),
            DEFLATE => Box::new(DeflateDecoder::new(self.compressed)),
            ZSTD => Box::new(zstd::Decoder::with_buffer(self.compressed)?),
            _ => return Err(TableError::in_file("unknown zip compression; use deflate or zstd")),
        };

        let mut bytes = Vec::new();
        decompress_exactly(decoder, self.size, &mut bytes).ok_or_else(damaged)?;
        let mut checksum = Crc::new();
        checksum.update(&bytes);
        if checksum.sum() as usize == self.checksum { Ok(bytes) } else { Err(damaged()) }
    }
}

/// The offsets are those of PKWARE's APPNOTE, section 4.3.
fn read_directory(archive: &[u8]) -> Option<BTreeMap<String, ZipMember<'_>>> {
    let end = archive.windows(DIRECTORY_END_BYTES).rfind(|end| end.starts_with(b"PK\x05\x06"))?;
    // The directory's size ends the loop, because the count of its entries stops at 65,535.
    let mut directory = archive.get(number(end, 16, 4)?..)?.get(..number(end, 12, 4)?)?;

    let mut members = BTreeMap::new();
    // Members that overlap could have the same bytes decoded any number of times.
    let mut unclaimed_bytes = archive.len();
    while directory.starts_with(b"PK\x01\x02") {
        let (entry, rest) = directory.split_at_checked(DIRECTORY_ENTRY_BYTES)?;
        let (name, rest) = rest.split_at_checked(number(entry, 28, 2)?)?;
        let extra_and_comment_bytes = number(entry, 30, 2)? + number(entry, 32, 2)?;
        directory = rest.get(extra_and_comment_bytes..)?;

        let local = archive.get(number(entry, 42, 4)?..)?;
        // No checksum covers the name, but the local header repeats it.
        local.get(LOCAL_HEADER_BYTES..)?.strip_prefix(name)?;
        let data_start = LOCAL_HEADER_BYTES + number(local, 26, 2)? + number(local, 28, 2)?;
        let member = ZipMember {
            compressed: local.get(data_start..)?.get(..number(entry, 20, 4)?)?,
            method: number(entry, 10, 2)?,
            checksum: number(entry, 16, 4)?,
            size: number(entry, 24, 4)?,
        };
        unclaimed_bytes = unclaimed_bytes.checked_sub(member.compressed.len())?;
        members.insert(String::from_utf8_lossy(name).into_owned(), member);
    }
    directory.is_empty().then_some(members)
}

/// Reads a little-endian number of `width` bytes.
fn number(bytes: &[u8], offset: usize, width: usize) -> Option<usize> {
    let digits = bytes.get(offset..offset + width)?;
    Some(digits.iter().rfold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

fn damaged() -> TableError {
    TableError::in_file("the zip archive is truncated or damaged; write the file again")
}
