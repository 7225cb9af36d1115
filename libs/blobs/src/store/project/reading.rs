//! Reads a project's chunks, singly or in spans of adjacent chunks.

use bytes::Bytes;
use runyard_types::Digest;

use super::ProjectStore;
use crate::pack::{PackEntry, decode_stored_chunk};
use crate::store::StoreError;
use crate::store::backend::PackReadError;
use crate::store::index::ChunkFile;
use crate::store::journal::journal_name;

/// Maximum size of a span's chunks after decompression, unless it has only one.
const SPAN_RAW_BYTES_MAX: u64 = 16 << 20;

impl ProjectStore {
    /// Reads and verifies a chunk, trusting the index to be current.
    pub(in crate::store) fn read(&self, id: &Digest) -> Result<Bytes, StoreError> {
        self.read_refreshing(id, &|| Ok(()))
    }

    /// Reads and verifies a chunk. If that fails, calls `refresh` to make sure that the index is
    /// current, and tries again.
    ///
    /// If the chunk is corrupt, searches other packs for a copy, and removes it from the index if
    /// there is none. An I/O failure (such as running out of file descriptors, or an unreachable
    /// store) does not imply corruption, and is reported as transient
    /// ([`StoreError::is_transient`]).
    pub(in crate::store) fn read_refreshing(
        &self,
        id: &Digest,
        refresh: &dyn Fn() -> Result<(), StoreError>,
    ) -> Result<Bytes, StoreError> {
        let mut last_failed_file = None;
        let file = loop {
            let (file, entry) = self.locate(id)?.ok_or(StoreError::NotFound(*id))?;
            let failure = match self.read_at(file, &entry) {
                Ok(data) => return Ok(data),
                Err(failure) => failure,
            };

            self.drop_cached_file(file);
            let is_repeated = last_failed_file.replace(file) == Some(file);
            match failure {
                // The client of a bucket has already retried.
                PackReadError::Unavailable(error) if is_repeated || self.files.is_bucket() => {
                    return Err(error);
                }
                PackReadError::Damaged(error)
                    if is_repeated
                        && self.locate(id)?.is_some_and(|(current, _)| current == file) =>
                {
                    let path = self.files.location().display_path(&self.file_name(file));
                    tracing::error!(chunk = %id, path = %path.display(), %error, "stored chunk is corrupt");
                    break file;
                }
                // Since the lookup, the journal may have been converted to a pack, or the pack
                // compacted or replaced.
                _ => self.check_reachable().and_then(|()| refresh())?,
            }
        };

        self.read_other_copy(id, file)
    }

    /// Fails if the packs are unreachable, for example because their directory is not mounted. They
    /// then appear to be missing but are not lost.
    pub(in crate::store) fn check_reachable(&self) -> Result<(), StoreError> {
        self.files.backend.check_reachable(&self.packs_dir)
    }

    /// Reads and verifies the first of `ids` and the following ones that are close to it in the
    /// same file, with one read. Returns at least one result unless `ids` is empty.
    ///
    /// Falls back to `read_one`, which logs corruption and searches for another copy.
    pub(in crate::store) fn read_adjacent_chunks(
        &self,
        ids: &[Digest],
        read_one: impl Fn(&Digest) -> Result<Bytes, StoreError>,
    ) -> Vec<Result<Bytes, StoreError>> {
        let read_only_first = || ids.first().map(&read_one).into_iter().collect();
        let span = self.locate_span(ids);
        let [(file, first), .., (_, last)] = span.as_slice() else { return read_only_first() };

        let range = first.offset..last.offset + last.stored_len;
        let stored_bytes = match self.files.backend.read_range(&self.file_name(*file), range) {
            Ok(stored_bytes) => stored_bytes,
            Err(PackReadError::Unavailable(error @ StoreError::Bucket(_))) => {
                return vec![Err(error)];
            }
            Err(_) => return read_only_first(),
        };

        let decode = |(_, entry): &(ChunkFile, PackEntry)| {
            let start = (entry.offset - first.offset) as usize;
            let data = stored_bytes.slice(start..start + entry.stored_len as usize);
            decode_stored_chunk(entry, data).or_else(|_| read_one(&entry.id))
        };
        span.iter().map(decode).collect()
    }

    /// Returns the locations of the first of `ids` and of the following ones that can be read with
    /// it.
    fn locate_span(&self, ids: &[Digest]) -> Vec<(ChunkFile, PackEntry)> {
        let span_limits = self.files.backend.run_limits();

        let mut span: Vec<(ChunkFile, PackEntry)> = Vec::new();
        let mut raw_bytes = 0_u64;
        // A failed lookup ends the span. The read of that chunk alone then reports it.
        for (file, entry) in ids.iter().map_while(|id| self.locate(id).ok()?) {
            raw_bytes += u64::from(entry.raw_len);
            if let (Some((span_file, first)), Some((_, last))) = (span.first(), span.last()) {
                let gap = entry.offset.checked_sub(last.offset + last.stored_len);
                let extends_span = file == *span_file
                    && gap.is_some_and(|gap| gap <= span_limits.gap_bytes)
                    && entry.offset + entry.stored_len - first.offset <= span_limits.bytes
                    && raw_bytes <= SPAN_RAW_BYTES_MAX;
                if !extends_span {
                    break;
                }
            }
            span.push((file, entry));
        }
        span
    }

    /// Reads and verifies a chunk if it is in a bucket's cache.
    pub(in crate::store) fn read_cached(
        &self,
        file: ChunkFile,
        entry: &PackEntry,
    ) -> Option<Bytes> {
        let range = entry.offset..entry.offset + entry.stored_len;
        let stored = self.files.backend.as_bucket()?.read_cached(&self.file_name(file), range)?;
        decode_stored_chunk(entry, stored).ok()
    }

    fn read_at(&self, file: ChunkFile, entry: &PackEntry) -> Result<Bytes, PackReadError> {
        let range = entry.offset..entry.offset + entry.stored_len;
        let stored = self.files.backend.read_range(&self.file_name(file), range)?;
        Ok(decode_stored_chunk(entry, stored)?)
    }

    /// Reads a chunk that is corrupt in `corrupt_file` from another pack, and removes the corrupt
    /// copies from the index.
    fn read_other_copy(&self, id: &Digest, corrupt_file: ChunkFile) -> Result<Bytes, StoreError> {
        let mut corrupt_files = vec![corrupt_file];
        let mut intact_copy = Ok(None);
        let copies = self.index.copies(id)?.into_iter();
        for (pack, entry) in copies.filter(|(pack, _)| ChunkFile::Pack(*pack) != corrupt_file) {
            match self.read_at(ChunkFile::Pack(pack), &entry) {
                Ok(data) => {
                    self.index.restore_copy(id, pack);
                    intact_copy = Ok(Some(data));
                    break;
                }
                Err(PackReadError::Damaged(_)) => corrupt_files.push(ChunkFile::Pack(pack)),
                // One unreadable file says nothing about the others, but an unreachable bucket does.
                Err(PackReadError::Unavailable(error @ StoreError::Bucket(_))) => {
                    return Err(error);
                }
                Err(PackReadError::Unavailable(error)) => intact_copy = Err(error),
            }
        }

        // The chunk is not known to be lost while a copy or the whole store is unreadable.
        let intact_copy = intact_copy?;
        self.check_reachable()?;
        corrupt_files.into_iter().for_each(|file| self.index.remove_corrupt_chunk(id, file));
        intact_copy.ok_or(StoreError::Corrupt(*id))
    }

    /// Drops the cached file handle or blocks, so that the next read goes to the file itself.
    pub(in crate::store) fn drop_cached_file(&self, file: ChunkFile) {
        self.files.backend.close(&self.file_name(file));
    }

    /// Returns the name of a pack or journal, relative to the store.
    pub(in crate::store) fn file_name(&self, file: ChunkFile) -> String {
        match file {
            ChunkFile::Pack(pack) => self.pack_file(pack),
            ChunkFile::Journal { term, number } => {
                format!("{}/{}", self.work_dir_name(term), journal_name(number))
            }
        }
    }
}
