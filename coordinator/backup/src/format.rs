//! The backup file format: parts protected by a running checksum, which locates corruption,
//! followed by a digest of the whole content and a MAC of that digest under the cluster's
//! encryption key.
//!
//! The file starts with `RUNYBACK` and the format version. Each part then consists of its length,
//! its checksum and its bytes. The first part is the [`BackupHeader`] as JSON, and the others hold
//! the state in snapshot encoding. An empty part marks the end.

use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use runyard_encryption::EncryptionKey;

use crate::error::BackupError;
use crate::header::{BackupHeader, BackupSummary};

const MAGIC: &[u8; 8] = b"RUNYBACK";
/// The format version. Increment it when older binaries could not read what this one writes.
const FORMAT: u32 = 1;
/// Bytes of state in one part.
const PART_BYTES: usize = 256 << 10;
/// Maximum length of a part. A longer part is treated as corruption.
const PART_BYTES_MAX: usize = 4 << 20;

/// Writes a backup file. Bytes passed to its `Write` implementation are the encoded state.
pub(crate) struct BackupWriter<W> {
    out: W,
    crc: u32,
    digest: blake3::Hasher,
    part: Vec<u8>,
}

impl<W: Write> BackupWriter<W> {
    pub(crate) fn begin(out: W, header: &BackupHeader) -> io::Result<Self> {
        let part = Vec::with_capacity(PART_BYTES);
        let mut writer = Self { out, crc: 0, digest: blake3::Hasher::new(), part };

        let start = [MAGIC.as_slice(), &FORMAT.to_le_bytes()].concat();
        writer.digest.update(&start);
        writer.out.write_all(&start)?;
        writer.write_part(&serde_json::to_vec(header)?)?;
        Ok(writer)
    }

    fn write_part(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        // Write the part in a single call, because the receiver may send each write as it arrives.
        let part =
            [length.to_le_bytes().as_slice(), self.crc.to_le_bytes().as_slice(), bytes].concat();
        self.digest.update(&part);
        self.out.write_all(&part)
    }

    fn flush_part(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.part);
        let result = if part.is_empty() { Ok(()) } else { self.write_part(&part) };
        self.part = part;
        self.part.clear();
        result
    }

    /// Finishes the file with the digest and its MAC under `key`.
    pub(crate) fn finish(mut self, key: &EncryptionKey) -> io::Result<()> {
        self.flush_part()?;
        self.write_part(&[])?;
        let digest = self.digest.finalize();
        self.out.write_all(&[*digest.as_bytes(), *key.compute_mac(&digest).as_bytes()].concat())?;
        self.out.flush()
    }
}

impl<W: Write> Write for BackupWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        if self.part.len() == PART_BYTES {
            self.flush_part()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a backup part by part.
pub(crate) struct BackupReader {
    pub(crate) path: PathBuf,
    source: Box<dyn Read>,
    offset: u64,
    crc: u32,
    digest: blake3::Hasher,
}

/// The digest and MAC at the end of an intact backup.
pub(crate) struct BackupTrailer {
    digest: blake3::Hash,
    mac: blake3::Hash,
}

impl BackupTrailer {
    /// Verifies the MAC: returns whether a holder of `key` wrote exactly this file.
    pub(crate) fn verify_backup_mac(&self, key: &EncryptionKey) -> bool {
        // Comparison of `blake3::Hash` values is constant-time.
        key.compute_mac(&self.digest) == self.mac
    }
}

/// A part of the encoded state, or the trailer that ends the file.
pub(crate) enum BackupPart {
    State(Vec<u8>),
    End(BackupTrailer),
}

impl BackupReader {
    pub(crate) fn open(path: &Path) -> Result<(BackupHeader, Self), BackupError> {
        let file = fs_err::File::open(path).map_err(BackupError::io(path))?;
        Self::from_reader(path, Box::new(BufReader::with_capacity(64 << 10, file)))
    }

    /// Reads a backup from `source`. `path` is for error messages.
    pub(crate) fn from_reader(
        path: &Path,
        source: Box<dyn Read>,
    ) -> Result<(BackupHeader, Self), BackupError> {
        let mut reader = Self {
            path: path.to_owned(),
            source,
            offset: 0,
            crc: 0,
            digest: blake3::Hasher::new(),
        };

        let not_a_backup = || BackupError::NotABackup { path: path.to_owned() };
        let mut magic = [0; 8];
        match reader.source.read_exact(&mut magic) {
            Ok(()) if magic == *MAGIC => {}
            Ok(()) => return Err(not_a_backup()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(not_a_backup());
            }
            Err(error) => return Err(BackupError::io(path)(error)),
        }
        reader.digest.update(&magic);
        reader.offset = magic.len() as u64;

        let format = u32::from_le_bytes(reader.read_array()?);
        if format != FORMAT {
            return Err(BackupError::UnsupportedFormat {
                path: path.to_owned(),
                found: format,
                supported: FORMAT,
            });
        }

        let offset = reader.offset;
        let header = serde_json::from_slice(&reader.read_part()?)
            .map_err(|error| reader.damaged(offset, format!("invalid header ({error})")))?;
        Ok((header, reader))
    }

    fn damaged(&self, offset: u64, reason: impl Into<String>) -> BackupError {
        BackupError::Damaged { path: self.path.clone(), offset, reason: reason.into() }
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.source.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(self.offset, "unexpected end of file"),
            _ => BackupError::io(&self.path)(error),
        })?;
        self.digest.update(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn read_part(&mut self) -> Result<Vec<u8>, BackupError> {
        let offset = self.offset;
        let length = u32::from_le_bytes(self.read_array()?) as usize;
        let crc = u32::from_le_bytes(self.read_array()?);
        if length > PART_BYTES_MAX {
            return Err(self.damaged(offset, "invalid part length"));
        }

        let mut bytes = vec![0; length];
        self.read_exact(&mut bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        if crc != self.crc {
            let reason = format!("checksum mismatch in a part of {length} bytes");
            return Err(self.damaged(offset, reason));
        }
        Ok(bytes)
    }

    /// Verifies the checksums and digest of the rest of the file.
    pub(crate) fn skip_to_end(mut self) -> Result<(), BackupError> {
        while let BackupPart::State(_) = self.next_part()? {}
        Ok(())
    }

    pub(crate) fn next_part(&mut self) -> Result<BackupPart, BackupError> {
        let part = self.read_part()?;
        if !part.is_empty() {
            return Ok(BackupPart::State(part));
        }

        let offset = self.offset;
        let digest = self.digest.finalize();
        let stored_digest = self.read_array::<32>()?;
        let mac = self.read_array::<32>()?;
        if digest != stored_digest {
            return Err(self.damaged(offset, "the digest does not match the contents"));
        }

        let trailing_bytes = self.source.read(&mut [0]).map_err(BackupError::io(&self.path))?;
        if trailing_bytes > 0 {
            return Err(self.damaged(self.offset, "unexpected data after the end of the backup"));
        }
        Ok(BackupPart::End(BackupTrailer { digest, mac: mac.into() }))
    }
}

/// Reads a whole backup to verify its checksums and digest, without keeping the state in memory.
/// Fails if the file is corrupt or truncated.
pub fn verify_backup_file(path: &Path) -> Result<BackupSummary, BackupError> {
    let (header, reader) = BackupReader::open(path)?;
    reader.skip_to_end().map(|()| header.summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::header::StoreSummary;

    fn header() -> BackupHeader {
        let store = StoreSummary { dir: "/blobs".into(), shared: false, blob_references: 3 };
        let summary = BackupSummary {
            cluster_id: "G".into(),
            generation: 1,
            peer: "07".into(),
            log_index: 9,
            saved_ms: 5,
            staleness_ms: 0,
            state_version: 1,
            version: "0.1.0".into(),
            runs: 1,
            tasks: 2,
            nodes: 3,
            models: 4,
            deployments: 5,
            store,
            sealing_key_id: "k".into(),
        };
        BackupHeader { summary, ca_pem: "pem".into(), ca_key: "00".into() }
    }

    fn read(path: &Path, key: &EncryptionKey) -> Result<(Vec<u8>, bool), BackupError> {
        let (_, mut reader) = BackupReader::open(path)?;
        let mut state = Vec::new();
        loop {
            match reader.next_part()? {
                BackupPart::State(part) => state.extend(part),
                BackupPart::End(ending) => return Ok((state, ending.verify_backup_mac(key))),
            }
        }
    }

    #[test]
    fn a44_damaged_truncated_reordered_or_forged_backup_is_rejected_with_location() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("backup");
        let key = EncryptionKey::generate().expect("random bytes");
        let state: Vec<u8> = (0..PART_BYTES as u32 * 2 + 77).map(|n| (n / 7) as u8).collect();
        let mut bytes = Vec::new();
        let mut writer = BackupWriter::begin(&mut bytes, &header()).expect("written");
        // Writes need not align with parts.
        state.chunks(100_003).for_each(|piece| writer.write_all(piece).expect("written"));
        writer.finish(&key).expect("written");
        let written = |bytes: &[u8]| fs_err::write(&path, bytes).expect("written");

        written(&bytes);
        assert_eq!(read(&path, &key).expect("whole"), (state, true));
        assert_eq!(verify_backup_file(&path).expect("whole"), header().summary);
        let other = EncryptionKey::generate().expect("random bytes");
        assert!(!read(&path, &other).expect("whole").1, "another's seal is none");

        for at in (0..bytes.len()).step_by(9_973).chain(bytes.len() - 65..bytes.len() - 32) {
            let mut wrong = bytes.clone();
            wrong[at] ^= 4;
            written(&wrong);
            match verify_backup_file(&path) {
                Err(BackupError::Damaged { offset, .. }) => {
                    let near = (at as u64).abs_diff(offset) <= PART_BYTES as u64 + 8;
                    assert!(near, "a flip at {at} is told as {offset}");
                }
                Err(BackupError::NotABackup { .. } | BackupError::UnsupportedFormat { .. })
                    if at < 12 => {}
                other => panic!("a flip at {at}: {other:?}"),
            }
        }
        for length in [0, 7, 12, 400, bytes.len() / 2, bytes.len() - 1] {
            written(&bytes[..length]);
            assert!(verify_backup_file(&path).is_err(), "cut at {length}");
        }
        written(&[bytes.as_slice(), b"x"].concat());
        assert!(verify_backup_file(&path).is_err(), "something follows");
        // An attacker can recompute the checksums, but not the MAC.
        let mut forged = Vec::new();
        let mut writer = BackupWriter::begin(&mut forged, &header()).expect("written");
        writer.write_all(b"another state").expect("written");
        writer.finish(&other).expect("written");
        written(&forged);
        assert_eq!(read(&path, &key).expect("whole"), (b"another state".to_vec(), false));
    }
}
