//! Persists the highest version of the desired set (the leader's list of this node's workers) that
//! the agent has applied.
//!
//! The version changes with every desired set, up to hundreds of times per second, so it is written
//! in place rather than through a temporary file. Writes alternate between two checksummed records
//! in separate sectors, so a write torn by a power failure loses at most the newer one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use runyard_agent_core::DesiredSetVersion;

/// File offsets of the two records.
const RECORD_OFFSETS: [u64; 2] = [0, 512];
/// Size of a record, `GENERATION INDEX CHECKSUM\n`, with zero-padded numbers.
const RECORD_BYTES: usize = 20 + 1 + 20 + 1 + 8 + 1;

/// The position file and a cached copy of its value.
#[derive(Debug)]
pub(crate) struct PositionFile {
    file: File,
    stored: Mutex<StoredPosition>,
}

#[derive(Debug)]
struct StoredPosition {
    version: DesiredSetVersion,
    /// The record to write next, which is never the record holding `version`.
    next_record: usize,
}

impl PositionFile {
    /// Opens or creates the file. Invalid contents are treated as the initial version.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).open(path)?;

        let mut bytes = vec![0; RECORD_OFFSETS[1] as usize + RECORD_BYTES];
        let mut len = 0;
        while len < bytes.len() {
            match file.read_at(&mut bytes[len..], len as u64)? {
                0 => break,
                count => len += count,
            }
        }
        bytes.truncate(len);

        let records = RECORD_OFFSETS.map(|offset| bytes.get(offset as usize..).and_then(decode));
        let newest = usize::from(records[1] > records[0]);
        let stored = match records[newest] {
            Some(version) => StoredPosition { version, next_record: 1 - newest },
            // Accept the format of earlier versions, `GENERATION INDEX\n`, only in a file shorter
            // than a record. A corrupt number that is too high would make the agent ignore all
            // desired sets.
            None => {
                let plain = if len < RECORD_BYTES { decode_plain(&bytes) } else { None };
                StoredPosition { version: plain.unwrap_or_default(), next_record: 1 }
            }
        };
        Ok(Self { file, stored: Mutex::new(stored) })
    }

    /// Returns the highest version recorded.
    pub(crate) fn get(&self) -> DesiredSetVersion {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner).version
    }

    /// Records a version, unless a higher one is recorded. There is no fsync: losing the write in a
    /// power failure only lets an older set through, which can neither stop nor repeat a worker.
    pub(crate) fn set(&self, version: DesiredSetVersion) -> io::Result<()> {
        let mut stored = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        if version <= stored.version {
            return Ok(());
        }

        // Update memory first, so that this process rejects older sets even if the write fails.
        stored.version = version;
        self.file.write_all_at(&encode(version), RECORD_OFFSETS[stored.next_record])?;
        stored.next_record = 1 - stored.next_record;
        Ok(())
    }
}

fn encode(version: DesiredSetVersion) -> Vec<u8> {
    let numbers = format!("{:020} {:020}", version.generation, version.index);
    let checksum = crc32c::crc32c(numbers.as_bytes());
    format!("{numbers} {checksum:08x}\n").into_bytes()
}

fn decode(bytes: &[u8]) -> Option<DesiredSetVersion> {
    let text = std::str::from_utf8(bytes.get(..RECORD_BYTES)?).ok()?;
    let (numbers, checksum) = text.strip_suffix('\n')?.rsplit_once(' ')?;
    let checksum = u32::from_str_radix(checksum, 16).ok()?;
    (crc32c::crc32c(numbers.as_bytes()) == checksum).then(|| decode_plain(numbers.as_bytes()))?
}

fn decode_plain(bytes: &[u8]) -> Option<DesiredSetVersion> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut words = text.split_ascii_whitespace().map(str::parse::<u64>);
    match (words.next(), words.next()) {
        (Some(Ok(generation)), Some(Ok(index))) => Some(DesiredSetVersion { generation, index }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(generation: u64, index: u64) -> DesiredSetVersion {
        DesiredSetVersion { generation, index }
    }

    #[test]
    fn f28_persisted_desired_set_version_never_decreases() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("position");
        let file = PositionFile::open(&path).expect("opened");
        assert_eq!(file.get(), DesiredSetVersion::default());
        for index in 1..=9 {
            file.set(at(2, index)).expect("written");
            assert_eq!(PositionFile::open(&path).expect("opened").get(), at(2, index));
        }
        for older in [at(2, 3), at(1, 100), at(0, 0), at(2, 9)] {
            file.set(older).expect("passed over");
            assert_eq!(file.get(), at(2, 9));
            assert_eq!(PositionFile::open(&path).expect("opened").get(), at(2, 9));
        }
        file.set(at(3, 0)).expect("written");
        assert_eq!(PositionFile::open(&path).expect("opened").get(), at(3, 0));
        let largest = at(u64::MAX, u64::MAX);
        file.set(largest).expect("written");
        assert_eq!(PositionFile::open(&path).expect("opened").get(), largest);
        let size = path.metadata().expect("there").len();
        assert_eq!(size, RECORD_OFFSETS[1] + RECORD_BYTES as u64, "it grows");
    }

    #[test]
    fn f28_torn_position_record_loses_at_most_the_latest_version() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("position");
        let file = PositionFile::open(&path).expect("opened");
        for index in 1..=4 {
            file.set(at(7, index)).expect("written");
        }
        let intact_bytes = std::fs::read(&path).expect("read");
        for from in RECORD_OFFSETS {
            for byte in from as usize..from as usize + RECORD_BYTES - 1 {
                let mut torn = intact_bytes.clone();
                torn[byte] ^= 0x15;
                std::fs::write(&path, &torn).expect("written");
                let again = PositionFile::open(&path).expect("opened");
                assert!([at(7, 3), at(7, 4)].contains(&again.get()), "{:?}", again.get());
                // The next write goes to the other record, leaving the valid one intact.
                again.set(at(7, 5)).expect("written");
                assert_eq!(PositionFile::open(&path).expect("opened").get(), at(7, 5));
            }
        }
        for cut in [0, 10, RECORD_BYTES, 300, 520] {
            std::fs::write(&path, &intact_bytes[..cut]).expect("written");
            let got = PositionFile::open(&path).expect("opened").get();
            assert!(got == DesiredSetVersion::default() || got.generation == 7, "{got:?}");
        }
    }

    #[test]
    fn position_file_reads_legacy_format_and_defaults_on_garbage() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("position");
        std::fs::write(&path, "2 77\n").expect("written");
        let file = PositionFile::open(&path).expect("opened");
        assert_eq!(file.get(), at(2, 77));
        file.set(at(2, 78)).expect("written");
        assert_eq!(PositionFile::open(&path).expect("opened").get(), at(2, 78));
        file.set(at(2, 79)).expect("written");
        assert_eq!(PositionFile::open(&path).expect("opened").get(), at(2, 79));
        for rubbish in [&b"torn"[..], b"\xff\xfe 1", b"1", b""] {
            std::fs::write(&path, rubbish).expect("written");
            assert_eq!(
                PositionFile::open(&path).expect("opened").get(),
                DesiredSetVersion::default()
            );
        }
    }
}
