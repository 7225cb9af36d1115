//! Sorts more records than fit in memory, so that building the index writes each page once.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use fs_err as fs;

use super::record::{RECORD_BYTES, Record};

pub(super) const PARTITIONS_DIR: &str = "partitions";
const BUFFER_BYTES: usize = 1_024 * RECORD_BYTES;

/// Records in one file for each first byte of a digest. A file holds about 2 MB per stored terabyte,
/// and is deleted when it is read, so a build needs little more disk space than its result.
#[derive(Debug)]
pub(super) struct Partitions {
    dir: PathBuf,
    /// The checksum of each file that exists, and the records that follow its end.
    parts: Vec<(Option<u32>, Vec<u8>)>,
}

impl Partitions {
    pub(super) fn new(index_dir: &Path) -> io::Result<Self> {
        let dir = index_dir.join(PARTITIONS_DIR);
        fs::create_dir_all(&dir)?;
        Ok(Self { dir, parts: vec![(None, Vec::new()); 256] })
    }

    pub(super) fn add(&mut self, records: impl Iterator<Item = Record>) -> io::Result<()> {
        for record in records {
            let number = usize::from(record.id().as_bytes()[0]);
            let (checksum, buffer) = &mut self.parts[number];
            buffer.extend_from_slice(&record.0);
            if buffer.len() >= BUFFER_BYTES {
                let path = self.dir.join(number.to_string());
                fs::OpenOptions::new().create(true).append(true).open(path)?.write_all(buffer)?;
                *checksum = Some(crc32c::crc32c_append(checksum.unwrap_or(0), buffer));
                buffer.clear();
            }
        }
        Ok(())
    }

    /// Returns the sorted records of one partition after the other.
    pub(super) fn sorted(&self) -> impl Iterator<Item = io::Result<Vec<Record>>> {
        self.parts.iter().enumerate().map(|(number, (checksum, buffer))| {
            let path = self.dir.join(number.to_string());
            let mut bytes = if checksum.is_none() { Vec::new() } else { fs::read(&path)? };
            if checksum.is_some_and(|checksum| checksum != crc32c::crc32c(&bytes)) {
                return Err(io::Error::other(format!("{} is damaged", path.display())));
            }
            let _ = fs::remove_file(path);

            bytes.extend_from_slice(buffer);
            let mut records = Record::decode_all(&bytes);
            records.sort_unstable_by(|a, b| a.key().cmp(&b.key()).then_with(|| a.cmp(b)));
            Ok(records)
        })
    }
}

impl Drop for Partitions {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}
