//! Reads a project's chunks, singly or in runs of adjacent chunks.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use fs_err::File;
use runyard_types::Digest;

use super::ProjectStore;
use super::opening::read_footer;
use crate::pack::{PackEntry, PackError, PackId, RUN_BYTES, decode_stored_chunk, joins};
use crate::store::StoreError;
use crate::store::index::ChunkFile;
use crate::store::journal::journal_path;

/// Maximum number of pack and journal files kept open for reading.
const OPEN_FILES_MAX: usize = 32;
impl ProjectStore {
    /// Reads and verifies a chunk.
    ///
    /// If the chunk is corrupt, searches other packs for a copy, and removes it from the index if
    /// there is none. An I/O failure (such as running out of file descriptors, or an unreachable
    /// store directory) does not imply corruption, and is reported as transient
    /// ([`StoreError::is_transient`]).
    pub(in crate::store) fn read(&self, id: &Digest) -> Result<Bytes, StoreError> {
        let (home, entry) = self.locate(id).ok_or(StoreError::NotFound(*id))?;
        if let Ok(data) = self.read_at(home, &entry) {
            return Ok(data);
        }
        // Since the lookup, the journal may have been converted to a pack, or a corrupt pack
        // replaced.
        self.close(home);
        self.reach()?;
        let (home, entry) = self.locate(id).ok_or(StoreError::NotFound(*id))?;
        match self.read_at(home, &entry) {
            Ok(data) => return Ok(data),
            Err(PackError::Io(source)) if !is_damage(&source) => {
                self.close(home);
                return Err(StoreError::io("read", self.path(home))(source));
            }
            Err(error) => {
                let path = self.path(home);
                tracing::error!(chunk = %id, path = %path.display(), %error, "chunk is corrupt on disk");
            }
        }
        // Search before updating the index: the chunk is not known to be lost while another pack is
        // temporarily unreadable.
        let another = self.find_intact_copy(id, home)?;
        // The directory may have become unreachable in the meantime.
        self.reach()?;
        self.index.write().unwrap_or_else(PoisonError::into_inner).forget(id, home);
        let (pack, entry, data) = another.ok_or(StoreError::Corrupt(*id))?;
        self.add(ChunkFile::Pack(pack), &[entry]);
        Ok(data)
    }

    /// Fails if the packs directory is unreachable, for example because it is not mounted. Its
    /// files then appear to be missing but are not lost.
    pub(super) fn reach(&self) -> Result<(), StoreError> {
        let seen = fs_err::metadata(&self.packs);
        seen.map(drop).map_err(StoreError::io("find", &self.packs))
    }

    /// Reads and verifies the first of `ids` and the following ones that are adjacent in the same
    /// file, with one read of at most [`RUN_BYTES`]. Returns at least one result unless `ids` is
    /// empty.
    pub(in crate::store) fn read_run(&self, ids: &[Digest]) -> Vec<Result<Bytes, StoreError>> {
        let run = self.run(ids);
        let stored = match run.as_slice() {
            [(home, first), .., (_, last)] => {
                self.stored(*home, first.offset, last.offset + last.stored).ok()
            }
            _ => None,
        };
        let Some(stored) = stored else {
            return ids.first().map(|id| self.read(id)).into_iter().collect();
        };
        let base = run[0].1.offset;
        let open = |(_, entry): &(ChunkFile, PackEntry)| {
            let at = (entry.offset - base) as usize;
            let data = stored.slice(at..at + entry.stored as usize);
            // Fall back to the single-chunk read, which logs the corruption and searches for
            // another copy.
            decode_stored_chunk(entry, data).or_else(|_| self.read(&entry.id))
        };
        run.iter().map(open).collect()
    }

    /// Returns the locations of the first of `ids` and of the following ones that are adjacent on
    /// disk.
    fn run(&self, ids: &[Digest]) -> Vec<(ChunkFile, PackEntry)> {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let mut run: Vec<(ChunkFile, PackEntry)> = Vec::new();
        for id in ids {
            match index.find(id) {
                Some(next) if joins(&run, &next) => run.push(next),
                _ => break,
            }
        }
        run
    }

    fn stored(&self, home: ChunkFile, from: u32, to: u32) -> std::io::Result<Bytes> {
        use std::os::unix::fs::FileExt as _;
        let mut bytes = self.runs.take(RUN_BYTES as usize);
        bytes.resize((to - from) as usize, 0);
        self.file(home)?.file().read_exact_at(&mut bytes, u64::from(from))?;
        Ok(self.runs.share(bytes))
    }

    fn read_at(&self, home: ChunkFile, entry: &PackEntry) -> Result<Bytes, PackError> {
        use std::os::unix::fs::FileExt as _;
        let file = self.file(home)?;
        let mut stored = vec![0; entry.stored as usize];
        file.file().read_exact_at(&mut stored, u64::from(entry.offset))?;
        decode_stored_chunk(entry, stored.into())
    }

    /// Searches the indexes of all other packs for an intact copy of a chunk. Slow, so it is used
    /// only after corruption is found.
    fn find_intact_copy(
        &self,
        id: &Digest,
        bad: ChunkFile,
    ) -> Result<Option<(PackId, PackEntry, Bytes)>, StoreError> {
        let packs: Vec<PackId> =
            self.index.read().unwrap_or_else(PoisonError::into_inner).packs().collect();
        let mut unread = None;
        for pack in packs.into_iter().filter(|pack| ChunkFile::Pack(*pack) != bad) {
            let path = self.pack_path(pack);
            let copy = read_footer(&path).and_then(|entries| {
                let entry = entries.into_iter().find(|entry| entry.id == *id);
                entry
                    .map(|entry| Ok((entry, self.read_at(ChunkFile::Pack(pack), &entry)?)))
                    .transpose()
            });
            match copy {
                Ok(Some((entry, data))) => return Ok(Some((pack, entry, data))),
                Err(PackError::Io(source)) if !is_damage(&source) => {
                    unread = Some(StoreError::io("read", path)(source));
                }
                Ok(None) | Err(_) => {}
            }
        }
        unread.map_or(Ok(None), Err)
    }

    fn file(&self, home: ChunkFile) -> std::io::Result<Arc<File>> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = files.iter().position(|(known, _)| *known == home) {
            let found = files.remove(at).expect("its position was just found");
            files.push_back(found.clone());
            return Ok(found.1);
        }
        let file = Arc::new(File::open(self.path(home))?);
        if files.len() >= OPEN_FILES_MAX {
            files.pop_front();
        }
        files.push_back((home, file.clone()));
        Ok(file)
    }

    /// Closes the cached file handle, so that the next read reopens the file.
    pub(super) fn close(&self, home: ChunkFile) {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.retain(|(known, _)| *known != home);
    }

    pub(in crate::store) fn path(&self, home: ChunkFile) -> PathBuf {
        match home {
            ChunkFile::Pack(pack) => self.pack_path(pack),
            ChunkFile::Journal { term, number } => journal_path(&self.making(term), number),
        }
    }
}

/// Returns whether the error means that the file is missing or truncated, rather than that the read
/// failed.
pub(super) fn is_damage(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}
