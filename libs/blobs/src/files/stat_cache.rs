//! Caches the chunks of previously read files. A file whose inode, size and timestamps are
//! unchanged is assumed to have the same chunks.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _, Bytes};
use nix::sys::stat::FileStat as RawStat;

use crate::chunk::ChunkRef;
use crate::tree::RelPath;

/// The metadata used to detect changes to a file without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStat {
    pub dev: u64,
    pub ino: u64,
    /// Size in bytes.
    pub size: u64,
    /// Modification time (mtime), in nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// Inode change time (ctime), in nanoseconds since the Unix epoch. Unlike the mtime, a process
    /// cannot set it back.
    pub changed_ns: i64,
}

impl FileStat {
    pub(super) fn from_raw(stat: &RawStat) -> Self {
        let nanos = |secs: i64, ns: i64| secs.saturating_mul(1_000_000_000).saturating_add(ns);
        Self {
            // The type differs between systems.
            dev: stat.st_dev as _,
            ino: stat.st_ino,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            modified_ns: nanos(stat.st_mtime, stat.st_mtime_nsec),
            changed_ns: nanos(stat.st_ctime, stat.st_ctime_nsec),
        }
    }

    /// Returns the metadata of an open file.
    pub(crate) fn stat_open_file(file: &std::fs::File) -> std::io::Result<Self> {
        Ok(Self::from_raw(&nix::sys::stat::fstat(file)?))
    }

    /// Returns whether a change after `read_at` would be detected, because the file system's clock
    /// has ticked since the last change.
    pub(crate) fn would_show_changes_after(&self, read_at: SystemTime) -> bool {
        has_ticked(self.modified_ns.max(self.changed_ns), read_at)
    }

    fn to_bytes(self) -> [u8; STAT_BYTES] {
        let mut bytes = [0; STAT_BYTES];
        let mut out = bytes.as_mut_slice();
        [self.dev, self.ino, self.size].into_iter().for_each(|field| out.put_u64_le(field));
        [self.modified_ns, self.changed_ns].into_iter().for_each(|field| out.put_i64_le(field));
        bytes
    }
}

fn has_ticked(changed_at_ns: i64, read_at: SystemTime) -> bool {
    let read_at = read_at.duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_nanos());
    // Timestamps without a fraction indicate a file system with a resolution of up to two seconds.
    let tick_ns: i64 = if changed_at_ns % 1_000_000_000 == 0 { 2_000_000_000 } else { 20_000_000 };
    i64::try_from(read_at).is_ok_and(|read_at| changed_at_ns < read_at.saturating_sub(tick_ns))
}

/// The metadata and chunks of previously read files below one root.
///
/// The entries stay encoded, which takes half the memory of a map. The file is the magic number, the
/// entries sorted by path, and their CRC-32C.
///
/// ```text
/// entry = path_len:u32 body_len:u32 path body
/// body  = stat:40 (digest:32 len:u32)*
/// ```
#[derive(Debug, Clone, Default)]
pub struct StatCache {
    bytes: Vec<u8>,
    /// Offsets in `bytes` of the entries from the file, sorted by path.
    loaded: Vec<usize>,
    /// Offsets of the entries that were recorded since.
    recorded: Vec<usize>,
}

const MAGIC: &[u8; 8] = b"RYSTAT\x02\x00";
const STAT_BYTES: usize = 40;

/// The parts of an encoded entry.
struct EncodedEntry<'a> {
    encoded: &'a [u8],
    path: &'a [u8],
    body: &'a [u8],
}

impl<'a> EncodedEntry<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        let (path_len, body_len) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
        let (path, rest) = rest.split_at_checked(path_len as usize)?;
        let (body, rest) = rest.split_at_checked(body_len as usize)?;
        Some(Self { encoded: &bytes[..bytes.len() - rest.len()], path, body })
    }

    fn at(bytes: &'a [u8], offset: usize) -> Self {
        Self::parse(&bytes[offset..]).expect("entries are checked when they are loaded")
    }
}

impl StatCache {
    /// Loads a cache file. Returns an empty cache if the file is missing, corrupt or of another
    /// version.
    pub fn load(path: &Path) -> Self {
        fs_err::read(path).ok().and_then(Self::decode).unwrap_or_default()
    }

    fn decode(mut bytes: Vec<u8>) -> Option<Self> {
        let (entries, crc) = bytes.strip_prefix(MAGIC)?.split_last_chunk::<4>()?;
        if *crc != crc32c::crc32c(entries).to_le_bytes() {
            return None;
        }
        bytes.truncate(bytes.len() - 4);

        let mut loaded = Vec::new();
        let mut offset = MAGIC.len();
        while offset < bytes.len() {
            loaded.push(offset);
            offset += EncodedEntry::parse(&bytes[offset..])?.encoded.len();
        }
        Some(Self { bytes, loaded, recorded: Vec::new() })
    }

    /// Replaces the cache file atomically. The latest entry for each path is kept.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        let entry = |offset: &usize| EncodedEntry::at(&self.bytes, *offset);
        let mut offsets = [self.loaded.as_slice(), &self.recorded].concat();
        offsets.sort_by_key(|offset| (entry(offset).path, std::cmp::Reverse(*offset)));
        offsets.dedup_by_key(|offset| entry(offset).path);

        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            fs_err::create_dir_all(dir)?;
        }
        let temp = path.with_extension(format!("tmp-{}", std::process::id()));
        let write = || {
            let mut file = BufWriter::new(fs_err::File::create(&temp)?);
            let mut crc = 0;
            file.write_all(MAGIC)?;
            for EncodedEntry { encoded, .. } in offsets.iter().map(entry) {
                crc = crc32c::crc32c_append(crc, encoded);
                file.write_all(encoded)?;
            }
            file.write_all(&crc.to_le_bytes())?;
            file.flush()?;
            fs_err::rename(&temp, path)
        };
        write().inspect_err(|_| drop(fs_err::remove_file(&temp)))
    }

    /// Returns a file's chunks if `stat` matches the metadata that the cache file had for it.
    pub fn get(&self, path: &RelPath, stat: &FileStat) -> Option<Vec<ChunkRef>> {
        let entry = |offset: &usize| EncodedEntry::at(&self.bytes, *offset);
        let path_bytes = path.as_str().as_bytes();
        let index =
            self.loaded.binary_search_by(|offset| entry(offset).path.cmp(path_bytes)).ok()?;
        let chunks = entry(&self.loaded[index]).body.strip_prefix(&stat.to_bytes())?;
        let mut chunks = crate::tree::decode_refs(&Bytes::copy_from_slice(chunks))?;
        chunks.shrink_to_fit();
        Some(chunks)
    }

    /// Records a file for the next `save`. The caller must have checked that a later change to the
    /// file would also change `stat`.
    pub(crate) fn record(&mut self, path: &RelPath, stat: FileStat, chunks: &[ChunkRef]) {
        let path = path.as_str().as_bytes();
        let chunks = crate::tree::encode_refs(chunks);
        let Ok(body_len) = u32::try_from(STAT_BYTES + chunks.len()) else { return };

        self.recorded.push(self.bytes.len());
        self.bytes.put_u32_le(u32::try_from(path.len()).expect("paths are at most 3,000 bytes"));
        self.bytes.put_u32_le(body_len);
        for part in [path, &stat.to_bytes(), &chunks] {
            self.bytes.extend_from_slice(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use runyard_types::Digest;

    #[test]
    fn stat_within_timestamp_granularity_is_not_trusted() {
        let stat = FileStat { dev: 1, ino: 2, size: 3, modified_ns: 5_000_000_001, changed_ns: 0 };
        let coarse = FileStat { modified_ns: 5_000_000_000, ..stat };
        let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        assert!(
            !stat.would_show_changes_after(at(5_010)) && stat.would_show_changes_after(at(5_021))
        );
        assert!(
            !coarse.would_show_changes_after(at(6_999))
                && coarse.would_show_changes_after(at(7_001))
        );
    }

    #[test]
    fn stat_cache_round_trips_and_loads_empty_if_corrupt() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("deep/stat");
        let stat = FileStat { dev: 1, ino: 2, size: 3, modified_ns: 4, changed_ns: 5 };
        let path = RelPath::parse("a/b").expect("a path");
        let chunks = [ChunkRef { id: Digest::of(b"x"), len: 3 }];
        let mut cache = StatCache::default();
        cache.record(&RelPath::parse("z").expect("a path"), stat, &[]);
        cache.record(&path, stat, &[]);
        cache.record(&path, stat, &chunks);
        cache.save(&file).expect("saves");
        let again = StatCache::load(&file);
        assert_eq!(again.get(&path, &stat), Some(chunks.to_vec()));
        assert_eq!(again.get(&path, &FileStat { ino: 9, ..stat }), None);
        let mut bytes = fs_err::read(&file).expect("reads");
        *bytes.last_mut().expect("not empty") ^= 1;
        fs_err::write(&file, bytes).expect("writes");
        assert_eq!(StatCache::load(&file).get(&path, &stat), None);
    }
}
