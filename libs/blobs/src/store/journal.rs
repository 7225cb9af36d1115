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
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use bytes::Bytes;
use fs_err::{self as fs, File};
use runyard_transport::task::panic_text;
use runyard_types::Digest;

use super::StoreError;
use super::durable::sync_dir;
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{ChunkCompressor, ChunkEncoding, PackEntry};

const HEADER_BYTES: usize = 4 + 32 + 4 + 4 + 1 + 4;
const VERSION: u8 = 1;
const MAGIC: &[u8; 8] = b"RYJRNL\x01\x00";

/// Batches concurrent puts, and lets one caller at a time write a batch.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    state: Mutex<GroupCommitState>,
    batch_finished: Condvar,
}

#[derive(Debug, Default)]
struct GroupCommitState {
    waiting: Vec<(Vec<Chunk>, CommitResultSlot)>,
    is_writing: bool,
}

type CommitResultSlot = Arc<Mutex<Option<Result<(), Arc<StoreError>>>>>;

/// Approximate maximum size of one batch.
const BATCH_BYTES: usize = 16 << 20;

impl GroupCommit {
    /// Adds `chunks` to the next batch and blocks until `write` has made that batch durable.
    /// If `write` fails or panics, every caller in the batch gets an error.
    pub(super) fn commit(
        &self,
        chunks: Vec<Chunk>,
        write: impl Fn(&[Chunk]) -> Result<(), StoreError>,
    ) -> Result<(), Arc<StoreError>> {
        let slot = CommitResultSlot::default();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.waiting.push((chunks, slot.clone()));

        loop {
            let outcome = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(result) = outcome {
                return result;
            }
            if state.is_writing {
                state = self.batch_finished.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }

            state.is_writing = true;
            let (batch, slots) = take_batch(&mut state.waiting);
            drop(state);
            let result = catch_unwind(AssertUnwindSafe(|| write(&batch)))
                .unwrap_or_else(|panic| {
                    let cause = io::Error::other(format!("panicked: {}", panic_text(&*panic)));
                    Err(StoreError::io("write", "a batch of chunks")(cause))
                })
                .map_err(Arc::new);

            state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            state.is_writing = false;
            for slot in slots {
                *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(result.clone());
            }
            self.batch_finished.notify_all();
        }
    }
}

fn take_batch(
    waiting: &mut Vec<(Vec<Chunk>, CommitResultSlot)>,
) -> (Vec<Chunk>, Vec<CommitResultSlot>) {
    let mut bytes = 0;
    let count = waiting
        .iter()
        .take_while(|(chunks, _)| {
            let fits = bytes < BATCH_BYTES;
            bytes += chunks.iter().map(|chunk| chunk.data.len()).sum::<usize>();
            fits
        })
        .count();

    let (mut batch, mut slots) = (Vec::new(), Vec::new());
    for (chunks, slot) in waiting.drain(..count) {
        batch.extend(chunks);
        slots.push(slot);
    }
    (batch, slots)
}

/// A journal that is open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    file: File,
    compressor: ChunkCompressor,
    pub(super) len: u64,
    pub(super) entries: Vec<PackEntry>,
}

pub(super) const JOURNAL_SUFFIX: &str = ".journal";

pub(super) fn journal_name(number: u64) -> String {
    format!("{number}{JOURNAL_SUFFIX}")
}

impl Journal {
    /// Creates a journal in the writer's directory `work_dir` and fsyncs the directory.
    pub(super) fn create(work_dir: &Path, number: u64) -> Result<Self, StoreError> {
        let path = work_dir.join(journal_name(number));
        let create_error = StoreError::io("create", &path);
        let file = (|| {
            let file = File::create_new(&path)?;
            file.file().write_all_at(MAGIC, 0)?;
            let compressor = ChunkCompressor::new()?;
            Ok((file, compressor))
        })();
        let (file, compressor) = file.map_err(create_error)?;
        sync_dir(work_dir)?;

        let len = MAGIC.len() as u64;
        Ok(Self { number, path, file, compressor, len, entries: Vec::new() })
    }

    /// Appends chunks and fsyncs them. After an error, the journal must not be written again.
    pub(super) fn append(&mut self, chunks: &[Chunk]) -> Result<Vec<PackEntry>, StoreError> {
        let mut out = Vec::new();
        let mut entries = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let (encoding, stored) = self.compressor.compress_if_smaller(&chunk.data);
            let to_u32 = |n: usize| u32::try_from(n).expect("chunks are far below 4 GiB");
            let offset = to_u32(self.len as usize + out.len() + HEADER_BYTES);
            let (stored_len, raw_len) = (to_u32(stored.len()), to_u32(chunk.data.len()));
            let entry = PackEntry { id: chunk.id, offset, stored_len, raw_len, encoding };
            out.extend_from_slice(&encode_header(&entry, &stored));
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

fn encode_header(entry: &PackEntry, stored: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[4..36].copy_from_slice(entry.id.as_bytes());
    header[36..40].copy_from_slice(&entry.stored_len.to_le_bytes());
    header[40..44].copy_from_slice(&entry.raw_len.to_le_bytes());
    header[44] = u8::from(entry.encoding == ChunkEncoding::Zstd);
    header[45..49].copy_from_slice(&crc32c::crc32c(stored).to_le_bytes());
    let crc = crc32c::crc32c(&header[4..]);
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header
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
pub(super) fn read_journal(path: &Path) -> Result<RecoveredJournal, StoreError> {
    parse_journal(path, &fs::read(path).map_err(StoreError::io("read", path))?.into())
}

/// Like [`read_journal`], with the contents of `path`.
pub(super) fn parse_journal(path: &Path, bytes: &Bytes) -> Result<RecoveredJournal, StoreError> {
    check_version(path, bytes)?;

    let mut recovered = RecoveredJournal {
        chunks: Vec::new(),
        entries: Vec::new(),
        torn_bytes: 0,
        damaged_bytes: 0,
    };
    let mut position = MAGIC.len().min(bytes.len());
    // Unparsable bytes since the last valid record.
    let mut unparsable_bytes = if bytes.starts_with(MAGIC) { 0 } else { position };
    while position < bytes.len() {
        let (len_to_skip, chunk) = parse_record(bytes, position).unwrap_or((1, None));
        match chunk {
            None => unparsable_bytes += len_to_skip,
            Some((entry, chunk)) => {
                recovered.damaged_bytes += unparsable_bytes as u64;
                recovered.entries.push(entry);
                recovered.chunks.push(chunk);
                unparsable_bytes = 0;
            }
        }
        position += len_to_skip;
    }

    recovered.torn_bytes = unparsable_bytes as u64;
    Ok(recovered)
}

/// Returns whether `error` means that the file was deleted, possibly while it was being read from a
/// file server.
pub(super) fn is_file_deleted(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
}

/// Rejects a journal in a newer format, because recovering it with this version could lose data.
pub(super) fn reject_newer_journal_format(path: &Path) -> Result<(), StoreError> {
    let read_magic = || {
        let mut magic = Vec::new();
        File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        Ok(magic)
    };
    match read_magic() {
        Ok(magic) => check_version(path, &magic),
        Err(error) if is_file_deleted(&error) => Ok(()),
        Err(source) => Err(StoreError::Unreadable { path: path.to_owned(), source }),
    }
}

fn check_version(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    match bytes.strip_prefix(&MAGIC[..6]) {
        Some([version, 0, ..]) if *version > VERSION => {
            Err(StoreError::NewerFormat { path: path.to_owned(), version: u16::from(*version) })
        }
        _ => Ok(()),
    }
}

/// Parses the record at `position`, if there is one. Returns its length, and its chunk if that
/// passes verification.
fn parse_record(bytes: &Bytes, position: usize) -> Option<(usize, Option<(PackEntry, Chunk)>)> {
    let entry = parse_header(&bytes[position..], position)?;
    let start = entry.offset as usize;
    let end = start + entry.stored_len as usize;
    if end > bytes.len() {
        return None;
    }
    let data = crate::pack::decode_stored_chunk(&entry, bytes.slice(start..end)).ok();
    Some((end - position, data.map(|data| (entry, Chunk { id: entry.id, data }))))
}

fn parse_header(bytes: &[u8], position: usize) -> Option<PackEntry> {
    let header: &[u8; HEADER_BYTES] = bytes.get(..HEADER_BYTES)?.try_into().ok()?;
    let u32_at = |position: usize| {
        u32::from_le_bytes(
            header[position..position + 4].try_into().expect("the slice is 4 bytes long"),
        )
    };
    let (stored_len, raw_len) = (u32_at(36), u32_at(40));

    // Do the cheap checks first: after corruption, this runs at every byte offset.
    let encoding = match header[44] {
        0 => ChunkEncoding::Raw,
        1 => ChunkEncoding::Zstd,
        _ => return None,
    };
    if raw_len == 0
        || raw_len as usize > CHUNK_BYTES_MAX
        || u32_at(0) != crc32c::crc32c(&header[4..])
    {
        return None;
    }

    let offset = u32::try_from(position + HEADER_BYTES).ok()?;
    let id = Digest::from_slice(&header[4..36]).ok()?;
    Some(PackEntry { id, offset, stored_len, raw_len, encoding })
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use runyard_testkit::wait_for;

    use super::*;

    #[test]
    fn panic_fails_every_put_of_its_batch_and_no_later_one() {
        const TIMEOUT: Duration = Duration::from_secs(20);
        let group = Arc::new(GroupCommit::default());
        let chunks = || vec![Chunk::new(Bytes::from_static(b"data"))];

        // Two puts queue up during a first write, so that they share the second batch.
        let puts = Mutex::new(Vec::new());
        let first = group.commit(chunks(), |_| {
            for group in [group.clone(), group.clone()] {
                let put = move || group.commit(chunks(), |batch| panic!("{} chunks", batch.len()));
                puts.lock().unwrap().push(thread::spawn(put));
            }
            wait_for("two waiting puts", TIMEOUT, || {
                let count = group.state.lock().unwrap().waiting.len();
                (count == 2).then_some(()).ok_or_else(|| count.to_string())
            });
            Ok(())
        });
        first.expect("the first batch is written");

        for put in puts.into_inner().unwrap() {
            wait_for("the put to end", TIMEOUT, || {
                put.is_finished().then_some(()).ok_or_else(String::new)
            });
            let error = put.join().expect("no panic").expect_err("nothing was written");
            assert!(format!("{error:?}").contains("panicked: 2 chunks"), "{error:?}");
        }
        group.commit(chunks(), |_| Ok(())).expect("a later put is written");
    }
}
