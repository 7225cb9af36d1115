//! Reading chunks back, alone or by the run.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use fs_err::File;
use runyard_types::Digest;

use super::ProjectStore;
use super::opening::read_footer;
use crate::pack::{PackEntry, PackError, PackId, RUN_BYTES, joins, open_stored};
use crate::store::StoreError;
use crate::store::index::ChunkFile;
use crate::store::journal::journal_path;

/// Files of packs that are kept open for reading.
const OPEN_FILES_MAX: usize = 32;
impl ProjectStore {
    /// A chunk's verified bytes. Other packs are searched for one that is damaged, and if none has it, it is
    /// forgotten; when the operating system fails (no file can be opened any more, or the folder of all is out of
    /// reach, say), a copy may well be good, and the error says so ([`StoreError::is_transient`]).
    pub(in crate::store) fn read(&self, id: &Digest) -> Result<Bytes, StoreError> {
        let (home, entry) = self.locate(id).ok_or(StoreError::NotFound(*id))?;
        if let Ok(data) = self.read_at(home, &entry) {
            return Ok(data);
        }
        // A journal may have become a pack since the look-up, or a damaged pack have been sent anew.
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
                tracing::error!(chunk = %id, path = %path.display(), %error, "a chunk is damaged on disk");
            }
        }
        // First the search: as long as another pack cannot be read now, nobody knows that the chunk is lost.
        let another = self.another_copy(id, home)?;
        // The folder may have gone meanwhile.
        self.reach()?;
        self.index.write().unwrap_or_else(PoisonError::into_inner).forget(id, home);
        let (pack, entry, data) = another.ok_or(StoreError::Corrupt(*id))?;
        self.add(ChunkFile::Pack(pack), &[entry]);
        Ok(data)
    }

    /// An error where the folder of packs is out of sight, as when its file system is not mounted: none of its files is lost
    /// by that, though none is found.
    pub(super) fn reach(&self) -> Result<(), StoreError> {
        let seen = fs_err::metadata(&self.packs);
        seen.map(drop).map_err(StoreError::io("find", &self.packs))
    }

    /// The first of `ids`, and those behind it that lie behind it in the same pack, verified: of one reading
    /// of at most [`RUN_BYTES`]. At least one answer, if there are ids.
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
            // What is damaged is told, and searched for elsewhere, as for a chunk by itself.
            open_stored(entry, data).or_else(|_| self.read(&entry.id))
        };
        run.iter().map(open).collect()
    }

    /// Where the first of `ids` lies, and those of the next ones that lie right behind.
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
        open_stored(entry, stored.into())
    }

    /// Searches the footers of all packs: slow, and only after damage.
    fn another_copy(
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

    /// Has the file opened anew when it is read next.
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

/// Whether it is the file itself that is gone or cut short, and not the reading of it that failed.
pub(super) fn is_damage(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}
