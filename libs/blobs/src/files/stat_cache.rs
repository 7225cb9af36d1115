//! Caches the chunks of previously read files. A file whose inode, size and timestamps are
//! unchanged is assumed to have the same chunks.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read as _, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _};
use crc32c::{Crc32cReader, Crc32cWriter};
use nix::sys::stat::FileStat as RawStat;
use runyard_types::Digest;
use tempfile::SpooledTempFile;

use crate::chunk::ChunkRef;
use crate::tree::{LIST_ENTRIES_MAX, REF_BYTES, RelPath, decode_refs, encode_refs};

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
    pub(crate) fn from_raw(stat: &RawStat) -> Self {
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
/// The chunks stay on disk, because a terabyte has ten million. The file is the magic number, the
/// entries, and their CRC-32C. A large file has several entries, in order. Their paths end with a NUL,
/// so that earlier releases never take one of them for the whole file.
///
/// ```text
/// entry = path_len:u32 body_len:u32 path body
/// body  = stat:40 (digest:32 len:u32)*
/// ```
#[derive(Debug)]
pub(crate) struct StatCache {
    path: PathBuf,
    /// The file as it was loaded, and its parts, sorted by key and offset.
    loaded: Option<(File, Vec<PartLocation>)>,
    /// The entries that were recorded since, or why they were lost.
    recorded: Mutex<Result<BufWriter<SpooledTempFile>, ErrorKind>>,
}

const MAGIC: &[u8; 8] = b"RYSTAT\x02\x00";
const STAT_BYTES: usize = 40;
/// The size above which recorded entries move to an unnamed file.
const RECORDED_BYTES_MAX: usize = 8 << 20;

/// Up to [`LIST_ENTRIES_MAX`] consecutive chunks of a file, encoded.
struct FilePart<'a> {
    path: &'a [u8],
    stat: [u8; STAT_BYTES],
    chunks: &'a [u8],
}

/// Where the chunks of a [`FilePart`] are in the cache file.
#[derive(Debug)]
struct PartLocation {
    key: Digest,
    offset: u64,
    len: usize,
    data_bytes: u64,
}

impl FilePart<'_> {
    fn key(&self) -> Digest {
        Digest::of(&[self.path, &self.stat].concat())
    }

    fn data_bytes(&self) -> u64 {
        let (chunks, _) = self.chunks.as_chunks::<REF_BYTES>();
        chunks.iter().map(|&[.., a, b, c, d]| u64::from(u32::from_le_bytes([a, b, c, d]))).sum()
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let file_size = (&self.stat[16..]).get_u64_le();
        let suffix: &[u8] = if self.data_bytes() == file_size { b"" } else { b"\0" };
        for len in [self.path.len() + suffix.len(), STAT_BYTES + self.chunks.len()] {
            out.write_all(&(len as u32).to_le_bytes())?;
        }
        [self.path, suffix, &self.stat, self.chunks].iter().try_for_each(|it| out.write_all(it))
    }
}

impl StatCache {
    /// Opens a cache file. The cache is empty if the file is missing, corrupt or of another version.
    pub(crate) fn load(path: &Path) -> Self {
        let loaded = File::open(path).and_then(|file| {
            let mut parts = Vec::new();
            read_parts(&file, |part, offset| {
                let (len, data_bytes) = (part.chunks.len(), part.data_bytes());
                parts.push(PartLocation { key: part.key(), offset, len, data_bytes });
                Ok(())
            })?;
            parts.sort_unstable_by_key(|part| (part.key, part.offset));
            Ok((file, parts))
        });

        let dir = path.parent().unwrap_or(Path::new("."));
        let recorded = fs_err::create_dir_all(dir)
            .map(|()| BufWriter::new(tempfile::spooled_tempfile_in(RECORDED_BYTES_MAX, dir)))
            .map_err(|error| error.kind());
        Self { path: path.to_owned(), loaded: loaded.ok(), recorded: Mutex::new(recorded) }
    }

    /// Returns a file's chunks in parts, if the cache file had them for the same `stat`. A part is
    /// `None` if it cannot be read.
    pub(crate) fn get(
        &self,
        path: &RelPath,
        stat: &FileStat,
    ) -> Option<impl Iterator<Item = Option<Vec<ChunkRef>>>> {
        let (file, parts) = self.loaded.as_ref()?;
        let key =
            FilePart { path: path.as_str().as_bytes(), stat: stat.to_bytes(), chunks: &[] }.key();
        let parts = &parts[parts.partition_point(|part| part.key < key)..];
        let parts = &parts[..parts.iter().take_while(|part| part.key == key).count()];

        let data_bytes = parts.iter().fold(0, |sum: u64, part| sum.saturating_add(part.data_bytes));
        let read = move |part: &PartLocation| {
            let mut chunks = vec![0; part.len];
            file.read_exact_at(&mut chunks, part.offset).ok()?;
            decode_refs(&chunks.into())
        };
        (!parts.is_empty() && data_bytes == stat.size).then(|| parts.iter().map(read))
    }

    /// Returns whether the cache file had exactly `chunks` for a file.
    pub(crate) fn has(&self, path: &RelPath, stat: &FileStat, chunks: &[ChunkRef]) -> bool {
        let rest = self.get(path, stat).and_then(|mut parts| {
            parts.try_fold(chunks, |rest, part| rest.strip_prefix(part?.as_slice()))
        });
        rest.is_some_and(|rest| rest.is_empty())
    }

    /// Records a file's next chunks for `save`. They count only if all of its chunks get recorded. The
    /// caller must have checked that a later change to the file would also change `stat`.
    pub(crate) fn record(&self, path: &RelPath, stat: FileStat, chunks: &[ChunkRef]) {
        let (path, stat) = (path.as_str().as_bytes(), stat.to_bytes());
        let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        for chunks in chunks.chunks(LIST_ENTRIES_MAX).chain(chunks.is_empty().then_some(chunks)) {
            let Ok(out) = &mut *recorded else { return };
            if let Err(error) = (FilePart { path, stat, chunks: &encode_refs(chunks) }).write(out) {
                *recorded = Err(error.kind());
            }
        }
    }

    /// Replaces the cache file atomically with the recorded files, and the loaded ones for whose paths
    /// `is_kept` is true. A failure is only logged: the files are then read again.
    pub(crate) fn save(&self, is_kept: impl Fn(&str) -> bool) {
        let temp = self.path.with_extension(format!("tmp-{}", std::process::id()));
        let write = || -> io::Result<()> {
            let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
            let recorded = recorded.as_mut().map_err(|kind| *kind)?;
            let mut file = BufWriter::new(fs_err::File::create(&temp)?);
            file.write_all(MAGIC)?;

            let mut entries = Crc32cWriter::new(&mut file);
            if let Some((loaded, _)) = &self.loaded {
                read_parts(loaded, |part, _| match str::from_utf8(part.path) {
                    Ok(path) if is_kept(path) => part.write(&mut entries),
                    _ => Ok(()),
                })?;
            }
            recorded.rewind()?;
            io::copy(recorded.get_mut(), &mut entries)?;

            let crc = entries.crc32c();
            file.write_all(&crc.to_le_bytes())?;
            file.flush()?;
            fs_err::rename(&temp, &self.path)
        };

        if let Err(error) = write() {
            drop(fs_err::remove_file(&temp));
            tracing::warn!(path = %self.path.display(), %error, "failed to write stat cache");
        }
    }
}

/// Passes each part of a cache file to `visit`, with the offset of its chunks. The parts are valid
/// only if this succeeds.
fn read_parts(
    mut file: &File,
    mut visit: impl FnMut(FilePart<'_>, u64) -> io::Result<()>,
) -> io::Result<()> {
    let invalid = || io::Error::from(ErrorKind::InvalidData);
    let end = file.metadata()?.len().saturating_sub(4);
    let (mut magic, mut crc) = ([0; 8], [0; 4]);
    file.read_exact_at(&mut crc, end)?;
    file.rewind()?;
    file.read_exact(&mut magic)?;

    let mut entries = Crc32cReader::new(BufReader::new(file));
    let mut offset = MAGIC.len() as u64;
    while offset < end {
        let (mut lengths, mut stat) = ([0; 8], [0; STAT_BYTES]);
        entries.read_exact(&mut lengths)?;
        let path_len = u16::try_from((&lengths[..]).get_u32_le()).map_err(|_| invalid())?;
        let body_len = (&lengths[4..]).get_u32_le() as usize;
        let mut path = vec![0; path_len.into()];
        entries.read_exact(&mut path)?;
        entries.read_exact(&mut stat)?;
        offset += (lengths.len() + path.len() + STAT_BYTES) as u64;

        // Earlier releases wrote a file of any size as one entry.
        let path = path.strip_suffix(b"\0").unwrap_or(&path);
        let mut unread = body_len.checked_sub(STAT_BYTES).ok_or_else(invalid)?;
        loop {
            let mut chunks = vec![0; unread.min(LIST_ENTRIES_MAX * REF_BYTES)];
            entries.read_exact(&mut chunks)?;
            visit(FilePart { path, stat, chunks: &chunks }, offset)?;
            offset += chunks.len() as u64;
            unread -= chunks.len();
            if unread == 0 {
                break;
            }
        }
    }

    let is_valid = magic == *MAGIC && offset == end && entries.crc32c().to_le_bytes() == crc;
    if is_valid { Ok(()) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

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
        let [large, partial, empty] =
            ["a/b", "c", "d"].map(|it| RelPath::parse(it).expect("a path"));
        let (stat, chunks) = large_file();
        let empty_stat = FileStat { size: 0, ..stat };

        let cache = StatCache::load(&file);
        cache.record(&large, stat, &chunks[..10]);
        cache.record(&partial, stat, &chunks[..10]);
        cache.record(&empty, empty_stat, &[]);
        cache.record(&large, stat, &chunks[10..]);
        cache.save(|_| true);

        let cache = StatCache::load(&file);
        assert!(cache.has(&large, &stat, &chunks) && cache.has(&empty, &empty_stat, &[]));
        assert!(!cache.has(&large, &FileStat { ino: 9, ..stat }, &chunks));
        assert!(cache.get(&partial, &stat).is_none());
        cache.save(|path| path == "a/b");
        let cache = StatCache::load(&file);
        assert!(cache.has(&large, &stat, &chunks) && !cache.has(&empty, &empty_stat, &[]));

        let bytes = fs_err::read(&file).expect("reads");
        assert_eq!(&bytes[16..20], b"a/b\0", "earlier releases must not find a part");
        for position in [0, 11, 15, 100, bytes.len() - 1] {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1;
            for damaged in [&flipped[..], &bytes[..position]] {
                fs_err::write(&file, damaged).expect("writes");
                assert!(StatCache::load(&file).get(&large, &stat).is_none(), "{position}");
            }
        }
    }

    #[test]
    fn large_entry_of_an_earlier_release_is_read_in_parts() {
        let (stat, chunks) = large_file();
        let body = [&stat.to_bytes()[..], &encode_refs(&chunks)].concat();
        let entry = [&[1, 0, 0, 0][..], &(body.len() as u32).to_le_bytes(), b"a", &body].concat();
        let file = tempfile::NamedTempFile::new().expect("a file");
        let crc = crc32c::crc32c(&entry).to_le_bytes();
        fs_err::write(file.path(), [&MAGIC[..], &entry, &crc].concat()).expect("writes");

        let (cache, path) = (StatCache::load(file.path()), RelPath::parse("a").expect("a path"));
        assert!(cache.has(&path, &stat, &chunks));
        assert_eq!(cache.get(&path, &stat).map(Iterator::count), Some(2));
    }

    fn large_file() -> (FileStat, Vec<ChunkRef>) {
        let chunks = (0..5_000_u32).map(|n| ChunkRef { id: Digest::of(&n.to_le_bytes()), len: 1 });
        (FileStat { dev: 1, ino: 2, size: 5_000, modified_ns: 4, changed_ns: 5 }, chunks.collect())
    }
}
