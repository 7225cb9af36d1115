//! Snapshot files, which are saved atomically and verified when loaded.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    codec::{FieldReader, MalformedRecord, put_bytes, put_u32, put_u64},
    disk::{self, Disk},
    members::Members,
};

/// Snapshot format version. Increment it when older binaries cannot read what this one writes.
const FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"RUNYSNAP";
/// Size of the fixed prefix: magic, format version, length of the header fields and checksum.
const PREFIX_BYTES: usize = 8 + 4 + 4 + 4;
/// Offset of the checksum, which ends the prefix.
const CRC_OFFSET: usize = PREFIX_BYTES - 4;

/// A snapshot's metadata, as recorded in the WAL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last entry that the snapshot includes.
    pub index: u64,
    /// Term of the last entry that the snapshot includes.
    pub term: u64,
    /// Size of the serialized state, in bytes.
    pub bytes: u64,
    /// BLAKE3 digest of the serialized state.
    pub digest: [u8; 32],
    /// The cluster's members at `index`.
    pub members: Members,
    /// Whether the snapshot came from another peer. If so, the log restarts after it.
    pub is_from_peer: bool,
}

impl SnapshotMeta {
    /// Encodes the metadata for sending to another peer.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes). Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(&mut FieldReader::new(bytes)).ok()
    }

    pub(crate) fn for_state(index: u64, term: u64, members: Members, bytes: &[u8]) -> Self {
        let digest = *blake3::hash(bytes).as_bytes();
        Self { index, term, bytes: bytes.len() as u64, digest, members, is_from_peer: false }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.index);
        put_u64(out, self.term);
        put_u64(out, self.bytes);
        out.extend_from_slice(&self.digest);
        self.members.encode(out);
        out.push(u8::from(self.is_from_peer));
    }

    pub(crate) fn decode(reader: &mut FieldReader<'_>) -> Result<Self, MalformedRecord> {
        Ok(Self {
            index: reader.u64()?,
            term: reader.u64()?,
            bytes: reader.u64()?,
            digest: reader.array()?,
            members: Members::decode(reader)?,
            is_from_peer: reader.u8()? != 0,
        })
    }

    /// Returns the snapshot's file name. Received snapshots have a different prefix: a leftover one
    /// without a WAL record is harmless, whereas a local snapshot beyond the end of the log proves
    /// that entries were lost.
    pub(crate) fn file_name(&self) -> String {
        let kind = if self.is_from_peer { RECEIVED } else { LOCAL };
        format!("{kind}-{:016}.snap", self.index)
    }
}

const LOCAL: &str = "own";
const RECEIVED: &str = "received";

/// Parses a snapshot's file name into (received, index).
pub(crate) fn parse_name(name: &str) -> Option<(bool, u64)> {
    let (kind, digits) = name.strip_suffix(".snap")?.split_once('-')?;
    let index = digits.parse().ok()?;
    match kind {
        LOCAL => Some((false, index)),
        RECEIVED => Some((true, index)),
        _ => None,
    }
}

/// Returns the snapshot's index if `name` is a partial download.
pub(crate) fn partial_snapshot_index(name: &str) -> Option<u64> {
    let final_name = format!("{}.snap", name.strip_suffix(".tmp")?);
    parse_name(&final_name).filter(|(received, _)| *received).map(|(_, index)| index)
}

/// Returns the paths of the partial downloads in `dir`.
pub(crate) fn partial_downloads(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let names = disk.list(dir)?.into_iter();
    Ok(names
        .filter(|name| partial_snapshot_index(name).is_some())
        .map(|name| dir.join(name))
        .collect())
}

/// Encodes the file header that precedes the serialized state.
pub(crate) fn header(meta: &SnapshotMeta) -> Vec<u8> {
    let mut fields = Vec::new();
    meta.encode(&mut fields);
    let mut header = MAGIC.to_vec();
    put_u32(&mut header, FORMAT);
    put_bytes(&mut header, &fields);

    // The checksum covers the whole header and is inserted before the fields.
    let crc = crc32c::crc32c(&header);
    header.splice(CRC_OFFSET..CRC_OFFSET, crc.to_le_bytes());
    header
}

/// Saves a snapshot atomically: writes a temporary file, syncs it, renames it and syncs the
/// directory. An error leaves no partial file that could be mistaken for a snapshot.
pub(crate) fn save(
    disk: &dyn Disk,
    dir: &Path,
    meta: &SnapshotMeta,
    bytes: &[u8],
) -> io::Result<()> {
    let path = dir.join(meta.file_name());
    let temp = path.with_extension("tmp");
    let header = header(meta);

    let write = || {
        let file = disk.create(&temp)?;
        file.write_at(0, &header)?;
        file.write_at(header.len() as u64, bytes)?;
        file.sync()
    };
    if let Err(error) = write() {
        // Best effort: a leftover is removed at the next start.
        let _ = disk.remove(&temp);
        return Err(error);
    }

    disk.rename(&temp, &path)?;
    disk.sync_dir(dir)
}

/// The reason that a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotLoadError {
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error("is corrupt at byte {offset}: {reason}")]
    Damaged { offset: u64, reason: &'static str },
    #[error("was written by a newer version (format {0})")]
    NewerFormat(u32),
}

/// Loads and verifies the snapshot described by `meta`, and returns its serialized state.
pub(crate) fn load(
    disk: &dyn Disk,
    dir: &Path,
    meta: &SnapshotMeta,
) -> Result<Vec<u8>, SnapshotLoadError> {
    let damaged =
        |offset: usize, reason| SnapshotLoadError::Damaged { offset: offset as u64, reason };
    let file = disk.open(&dir.join(meta.file_name()))?;
    let mut bytes = disk::read_all(file.as_ref())?;

    let mut reader = FieldReader::new(&bytes);
    if reader.take(MAGIC.len()) != Ok(MAGIC) {
        return Err(damaged(0, "invalid snapshot magic number"));
    }

    let malformed = |MalformedRecord(reason)| damaged(0, reason);
    let format = reader.u32().map_err(malformed)?;
    let length = reader.u32().map_err(malformed)? as usize;
    let crc = reader.u32().map_err(malformed)?;
    let fields = reader.take(length).map_err(malformed)?;

    let expected = crc32c::crc32c_append(crc32c::crc32c(&bytes[..CRC_OFFSET]), fields);
    if crc != expected {
        return Err(damaged(CRC_OFFSET, "header checksum mismatch"));
    }
    if format != FORMAT {
        return Err(SnapshotLoadError::NewerFormat(format));
    }

    let stored = SnapshotMeta::decode(&mut FieldReader::new(fields)).map_err(malformed)?;
    if stored != *meta {
        return Err(damaged(PREFIX_BYTES, "the metadata does not match the WAL"));
    }

    let body_offset = PREFIX_BYTES + length;
    if bytes.len() as u64 != body_offset as u64 + meta.bytes {
        return Err(damaged(bytes.len(), "the size does not match the WAL"));
    }
    if *blake3::hash(&bytes[body_offset..]).as_bytes() != meta.digest {
        return Err(damaged(body_offset, "the digest of the contents does not match the WAL"));
    }

    bytes.drain(..body_offset);
    Ok(bytes)
}

/// Lists the snapshot files in `dir` as (path, received, index).
pub(crate) fn files(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(PathBuf, bool, u64)>> {
    let names = disk.list(dir)?;
    let parsed = names.into_iter().filter_map(|name| Some((dir.join(&name), parse_name(&name)?)));
    Ok(parsed.map(|(path, (received, index))| (path, received, index)).collect())
}

/// Which snapshot files to delete, among those not recorded in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PruneMode {
    /// All such files. Only safe when no snapshot is about to be recorded.
    Unrecorded,
    /// Only files older than the newest recorded snapshot. A newer one may have just been saved and
    /// be about to be recorded.
    UnrecordedAndOlder,
}

/// Deletes snapshot files that are not in `recorded`, which is ordered oldest first.
pub(crate) fn prune(
    disk: &dyn Disk,
    dir: &Path,
    recorded: &[SnapshotMeta],
    mode: PruneMode,
) -> io::Result<()> {
    let newest_index = recorded.last().map_or(0, |meta| meta.index);
    for (path, received, index) in files(disk, dir)? {
        let is_recorded =
            recorded.iter().any(|meta| (meta.is_from_peer, meta.index) == (received, index));
        if !is_recorded && (mode == PruneMode::Unrecorded || index < newest_index) {
            disk.remove(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;

    #[test]
    fn prune_keeps_snapshot_saved_but_not_yet_recorded_in_wal() {
        let (disk, dir) = (SimDisk::new(), Path::new("/peer"));
        disk.create_dir(dir).expect("a directory");
        let marks: Vec<SnapshotMeta> = [10, 20, 30, 40]
            .map(|index| {
                SnapshotMeta::for_state(index, 1, Members::with_only_voters(vec![7]), b"state")
            })
            .into();
        for meta in &marks {
            save(&disk, dir, meta, b"state").expect("saved");
        }
        let remaining_indices = || {
            let found = files(&disk, dir).expect("listed");
            found.into_iter().map(|(_, _, index)| index).collect::<Vec<_>>()
        };
        // The WAL records the third snapshot. The fourth is saved but not yet recorded.
        prune(&disk, dir, &marks[1..3], PruneMode::UnrecordedAndOlder).expect("pruned");
        assert_eq!(remaining_indices(), [20, 30, 40]);
        assert_eq!(load(&disk, dir, &marks[3]).expect("it is there"), b"state");
        // At startup, no snapshot is about to be recorded.
        prune(&disk, dir, &marks[1..3], PruneMode::Unrecorded).expect("pruned");
        assert_eq!(remaining_indices(), [20, 30]);
    }
}
