//! The journal: a write-ahead log (WAL) that holds small puts until there are enough for a pack.
//!
//! Concurrent puts use group commit: the first caller writes for all waiting callers, with one
//! write and one fdatasync. When a store is opened, its journals are converted to packs. A torn
//! tail was never acknowledged.
//!
//! A file begins with `"RYJRNL" version:u8 0`. A record is
//! `head_crc:u32 digest:32 stored:u32 raw:u32 encoding:u8 data_crc:u32 data`.

use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use bytes::Bytes;
use fs_err::{self as fs, File};
use runyard_types::Digest;

use super::StoreError;
use super::durable::sync_dir;
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{ChunkCompressor, ChunkEncoding, PackEntry};

const HEAD_BYTES: usize = 4 + 32 + 4 + 4 + 1 + 4;
const VERSION: u8 = 1;
const MAGIC: &[u8; 8] = b"RYJRNL\x01\x00";

/// Batches concurrent puts, and lets one caller at a time write a batch.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    state: Mutex<GroupCommitState>,
    turn: Condvar,
}

#[derive(Debug, Default)]
struct GroupCommitState {
    waiting: Vec<(Vec<Chunk>, CommitResultSlot)>,
    writing: bool,
}

type CommitResultSlot = Arc<Mutex<Option<Result<(), Arc<StoreError>>>>>;

/// Approximate maximum size of one batch.
const GROUP_BYTES: usize = 16 << 20;

impl GroupCommit {
    /// Adds `chunks` to the next batch and blocks until `write` has made that batch durable.
    pub(super) fn commit(
        &self,
        chunks: Vec<Chunk>,
        write: impl Fn(&[Chunk]) -> Result<(), StoreError>,
    ) -> Result<(), Arc<StoreError>> {
        let ticket = CommitResultSlot::default();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.waiting.push((chunks, ticket.clone()));
        loop {
            let done = ticket.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(result) = done {
                return result;
            }
            if state.writing {
                state = self.turn.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            state.writing = true;
            let (group, tickets) = take_commit_group(&mut state.waiting);
            drop(state);
            let result = write(&group).map_err(Arc::new);
            state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            state.writing = false;
            for ticket in tickets {
                *ticket.lock().unwrap_or_else(PoisonError::into_inner) = Some(result.clone());
            }
            self.turn.notify_all();
        }
    }
}

fn take_commit_group(
    waiting: &mut Vec<(Vec<Chunk>, CommitResultSlot)>,
) -> (Vec<Chunk>, Vec<CommitResultSlot>) {
    let mut bytes = 0;
    let count = waiting
        .iter()
        .take_while(|(chunks, _)| {
            let fits = bytes < GROUP_BYTES;
            bytes += chunks.iter().map(|chunk| chunk.data.len()).sum::<usize>();
            fits
        })
        .count();
    let (mut group, mut tickets) = (Vec::new(), Vec::new());
    for (chunks, ticket) in waiting.drain(..count) {
        group.extend(chunks);
        tickets.push(ticket);
    }
    (group, tickets)
}

/// A journal that is open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    file: File,
    squeezer: ChunkCompressor,
    pub(super) len: u64,
    pub(super) entries: Vec<PackEntry>,
}

pub(super) const JOURNAL_SUFFIX: &str = ".journal";

pub(super) fn journal_name(number: u64) -> String {
    format!("{number}{JOURNAL_SUFFIX}")
}

impl Journal {
    /// Creates a journal in the writer's directory `making` and fsyncs the directory.
    pub(super) fn create(making: &Path, number: u64) -> Result<Self, StoreError> {
        let path = making.join(journal_name(number));
        let io = StoreError::io("create", &path);
        let file = (|| {
            let file = File::create_new(&path)?;
            file.file().write_all_at(MAGIC, 0)?;
            let squeezer = ChunkCompressor::new()?;
            Ok((file, squeezer))
        })();
        let (file, squeezer) = file.map_err(io)?;
        sync_dir(making)?;
        let len = MAGIC.len() as u64;
        Ok(Self { number, path, file, squeezer, len, entries: Vec::new() })
    }

    /// Appends chunks and fsyncs them. After an error, the journal must not be written again.
    pub(super) fn append(&mut self, chunks: &[Chunk]) -> Result<Vec<PackEntry>, StoreError> {
        let mut out = Vec::new();
        let mut entries = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let (encoding, stored) = self.squeezer.compress_if_smaller(&chunk.data);
            let number = |n: usize| u32::try_from(n).expect("chunks are far below 4 GiB");
            let offset = number(self.len as usize + out.len() + HEAD_BYTES);
            let (stored_len, raw) = (number(stored.len()), number(chunk.data.len()));
            let entry = PackEntry { id: chunk.id, offset, stored: stored_len, raw, encoding };
            out.extend_from_slice(&head(&entry, &stored));
            out.extend_from_slice(&stored);
            entries.push(entry);
        }
        let written = self.file.file().write_all_at(&out, self.len);
        written
            .and_then(|()| self.file.file().sync_data())
            .map_err(StoreError::io("append to", &self.path))?;
        self.len += out.len() as u64;
        self.entries.extend_from_slice(&entries);
        Ok(entries)
    }
}

fn head(entry: &PackEntry, stored: &[u8]) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[4..36].copy_from_slice(entry.id.as_bytes());
    head[36..40].copy_from_slice(&entry.stored.to_le_bytes());
    head[40..44].copy_from_slice(&entry.raw.to_le_bytes());
    head[44] = u8::from(entry.encoding == ChunkEncoding::Zstd);
    head[45..49].copy_from_slice(&crc32c::crc32c(stored).to_le_bytes());
    let crc = crc32c::crc32c(&head[4..]);
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head
}

/// The contents of a journal left by an earlier process.
pub(super) struct RecoveredJournal {
    pub(super) chunks: Vec<Chunk>,
    /// The locations of `chunks`, in the same order.
    pub(super) entries: Vec<PackEntry>,
    /// Unparsable bytes after the last valid record: a crash tore a put that was never
    /// acknowledged.
    pub(super) torn_bytes: u64,
    /// Unparsable bytes before a valid record: the disk corrupted puts that may have been
    /// acknowledged.
    pub(super) damaged_bytes: u64,
}

impl RecoveredJournal {
    pub(super) fn is_torn_or_corrupt(&self) -> bool {
        self.torn_bytes > 0 || self.damaged_bytes > 0
    }
}

/// Reads a journal and verifies its chunks. After unparsable data, resumes at the next valid
/// record.
pub(super) fn recover(path: &Path) -> Result<RecoveredJournal, StoreError> {
    let bytes = Bytes::from(fs::read(path).map_err(StoreError::io("read", path))?);
    check_version(path, &bytes)?;
    let (chunks, entries) = (Vec::new(), Vec::new());
    let mut recovered = RecoveredJournal { chunks, entries, torn_bytes: 0, damaged_bytes: 0 };
    let mut at = MAGIC.len().min(bytes.len());
    // Unparsable bytes since the last valid record.
    let mut odd = if bytes.starts_with(MAGIC) { 0 } else { at };
    while at < bytes.len() {
        let (step, chunk) = record(&bytes, at).unwrap_or((1, None));
        match chunk {
            None => odd += step,
            Some((entry, chunk)) => {
                recovered.damaged_bytes += odd as u64;
                recovered.entries.push(entry);
                recovered.chunks.push(chunk);
                odd = 0;
            }
        }
        at += step;
    }
    recovered.torn_bytes = odd as u64;
    Ok(recovered)
}

/// Returns whether `error` means that the file was deleted, possibly while it was being read from a
/// file server.
pub(super) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
}

/// Rejects a journal in a newer format, because recovering it with this version could lose data.
pub(super) fn reject_newer_journal_format(path: &Path) -> Result<(), StoreError> {
    let begin = || {
        let mut begin = Vec::new();
        File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut begin)?;
        Ok(begin)
    };
    match begin() {
        Ok(begin) => check_version(path, &begin),
        Err(error) if is_gone(&error) => Ok(()),
        Err(source) => Err(StoreError::Unreadable { path: path.to_owned(), source }),
    }
}

fn check_version(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    match bytes.strip_prefix(&MAGIC[..6]) {
        Some([version, 0, ..]) if *version > VERSION => {
            Err(StoreError::Newer { path: path.to_owned(), version: u16::from(*version) })
        }
        _ => Ok(()),
    }
}

/// Parses the record at `at`, if there is one. Returns its length, and its chunk if that passes
/// verification.
fn record(bytes: &Bytes, at: usize) -> Option<(usize, Option<(PackEntry, Chunk)>)> {
    let entry = parse_head(&bytes[at..], at)?;
    let begin = entry.offset as usize;
    let end = begin + entry.stored as usize;
    if end > bytes.len() {
        return None;
    }
    let data = crate::pack::decode_stored_chunk(&entry, bytes.slice(begin..end)).ok();
    Some((end - at, data.map(|data| (entry, Chunk { id: entry.id, data }))))
}

fn parse_head(bytes: &[u8], at: usize) -> Option<PackEntry> {
    let head: &[u8; HEAD_BYTES] = bytes.get(..HEAD_BYTES)?.try_into().ok()?;
    let number = |at: usize| {
        u32::from_le_bytes(head[at..at + 4].try_into().expect("the slice is 4 bytes long"))
    };
    let (stored, raw) = (number(36), number(40));
    // Do the cheap checks first: after corruption, this runs at every byte offset.
    let encoding = match head[44] {
        0 => ChunkEncoding::Raw,
        1 => ChunkEncoding::Zstd,
        _ => return None,
    };
    if raw == 0 || raw as usize > CHUNK_BYTES_MAX || number(0) != crc32c::crc32c(&head[4..]) {
        return None;
    }
    let offset = u32::try_from(at + HEAD_BYTES).ok()?;
    let id = Digest::from_slice(&head[4..36]).ok()?;
    Some(PackEntry { id, offset, stored, raw, encoding })
}
