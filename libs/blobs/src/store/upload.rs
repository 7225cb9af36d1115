//! A pack that is arriving: appended in order, checked as it comes, resumed where it stopped, visible only
//! when it is whole.

use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fs_err::{self as fs, File};

use super::StoreError;
use super::durable::{rename, sync_dir};
use super::project::{ProjectStore, ProjectWriter};
use crate::pack::{PACK_BYTES_MAX, PackEntry, PackError, PackId, PackVerifier};

/// Writing back is started whenever so many bytes have arrived.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// What is there already is read again in pieces of this size.
const RESUME_READ_BYTES: usize = 256 << 10;

/// How much of a pack is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackStatus {
    /// It is verified, durable and readable.
    pub complete: bool,
    /// Bytes of it that have arrived; an upload goes on there.
    pub received_bytes: u64,
}

/// The arriving bytes, shared by all who send the same pack.
#[derive(Debug)]
pub(super) struct PartialPack {
    path: PathBuf,
    file: Option<File>,
    check: PackVerifier,
    /// Its number of chunks, once it is a pack.
    done: Option<u64>,
}

/// One sender's hold on an arriving pack. Several may send the same one: each byte is taken once.
#[derive(Debug)]
pub struct PackUpload {
    project: Arc<ProjectStore>,
    writer: Arc<ProjectWriter>,
    pack: PackId,
    part: Arc<Mutex<PartialPack>>,
}

/// The check of a pack of `size` bytes, by the index that it is named for.
pub(super) fn check(pack: PackId, index: &[u8], size: u64) -> Result<PackVerifier, StoreError> {
    let refused = |why: String, source| StoreError::BadPack { pack, why, source };
    if size > PACK_BYTES_MAX {
        let why = format!("{size} bytes; a pack has at most {PACK_BYTES_MAX}");
        return Err(refused(why, None));
    }
    if PackId::of_index(index) != pack {
        return Err(refused("its index does not have its BLAKE3 digest".into(), None));
    }
    PackVerifier::new(index, size)
        .map_err(|source| refused("nothing of it was taken".into(), Some(source)))
}

impl PartialPack {
    pub(super) fn new(path: PathBuf, check: PackVerifier) -> Self {
        Self { path, file: None, check, done: None }
    }

    /// Opens the file, taking up what an earlier process received.
    fn ready(&mut self) -> Result<&File, StoreError> {
        if self.file.is_none() {
            let open = || {
                File::options().read(true).write(true).create(true).truncate(false).open(&self.path)
            };
            let mut file = open().map_err(StoreError::io("open", &self.path))?;
            let mut buffer = vec![0; RESUME_READ_BYTES];
            loop {
                let got = file.read(&mut buffer).map_err(StoreError::io("read", &self.path))?;
                if got == 0 {
                    break;
                }
                if self.check.push(&buffer[..got]).is_err() {
                    // Damaged while it lay: it is sent anew.
                    file.set_len(0).map_err(StoreError::io("empty", &self.path))?;
                    self.check.reset();
                    break;
                }
            }
            self.file = Some(file);
        }
        Ok(self.file.as_ref().expect("it was opened above"))
    }

    fn received(&mut self) -> Result<u64, StoreError> {
        self.ready()?;
        Ok(self.check.seen())
    }

    fn append(&mut self, data: &[u8]) -> Result<Result<(), PackError>, StoreError> {
        let at = self.received()?;
        let written = self.ready()?.file().write_all_at(data, at);
        if let Err(source) = written {
            // What a failed write left behind its known end is written over when the upload goes on.
            return Err(StoreError::io("append to", &self.path)(source));
        }
        if let Err(damage) = self.check.push(data) {
            return Ok(Err(damage));
        }
        // The disk works while the rest is on its way.
        let (before, now) = (at / WRITEBACK_BYTES, self.check.seen() / WRITEBACK_BYTES);
        if now > before {
            let (from, len) = (before * WRITEBACK_BYTES, (now - before) * WRITEBACK_BYTES);
            crate::files::start_writeback(self.ready()?.file(), from, len);
        }
        Ok(Ok(()))
    }

    /// Throws the bytes away, so that the next sender begins anew.
    fn discard(&mut self) {
        self.check.reset();
        self.file = None;
        let _ = fs::remove_file(&self.path);
    }
}

impl PackUpload {
    pub(super) fn new(
        project: Arc<ProjectStore>,
        writer: Arc<ProjectWriter>,
        pack: PackId,
        part: Arc<Mutex<PartialPack>>,
    ) -> Self {
        Self { project, writer, pack, part }
    }

    fn lock(&self) -> MutexGuard<'_, PartialPack> {
        self.part.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its number of chunks, if it is a pack by now.
    fn complete(&self, part: &PartialPack) -> Result<Option<u64>, StoreError> {
        match part.done {
            None if self.project.has_pack(self.pack) => self.project.chunks_in(self.pack).map(Some),
            done => Ok(done),
        }
    }

    fn refused(&self, why: String, source: Option<PackError>) -> StoreError {
        StoreError::BadPack { pack: self.pack, why, source }
    }

    /// How much has arrived.
    pub fn status(&self) -> Result<PackStatus, StoreError> {
        let mut part = self.lock();
        if self.complete(&part)?.is_some() {
            return Ok(PackStatus { complete: true, received_bytes: part.check.size() });
        }
        Ok(PackStatus { complete: false, received_bytes: part.received()? })
    }

    /// Takes the bytes at `offset`; those that are there already are passed over.
    pub fn append(&self, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        self.take(offset, data).map_err(|error| self.writer.claim.explain(error))
    }

    fn take(&self, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        let mut part = self.lock();
        if part.done.is_some() || self.project.has_pack(self.pack) {
            return Ok(());
        }
        let received = part.received()?;
        if offset > received {
            return Err(StoreError::Gap { pack: self.pack, received, offset });
        }
        let known = usize::try_from(received - offset).unwrap_or(usize::MAX).min(data.len());
        let fresh = &data[known..];
        let size = part.check.size();
        if received + fresh.len() as u64 > size {
            let why = format!("it is longer than the {size} bytes it was said to have");
            return Err(self.refused(why, None));
        }
        if fresh.is_empty() {
            return Ok(());
        }
        part.append(fresh)?.map_err(|damage| {
            part.discard();
            self.refused(format!("{damage}; it was thrown away"), None)
        })
    }

    /// Makes the whole pack durable and visible; answers with its number of chunks. Done twice it answers the
    /// same.
    pub fn finish(&self) -> Result<u64, StoreError> {
        let mut part = self.lock();
        if let Some(chunks) = self.complete(&part)? {
            self.writer.claim.confirm()?;
            return Ok(chunks);
        }
        let received = part.received()?;
        let Some(entries) = part.check.finish().map(<[PackEntry]>::to_vec) else {
            return Err(StoreError::Gap { pack: self.pack, received, offset: part.check.size() });
        };
        self.writer.claim.judge(self.keep(&mut part))?;
        self.project.renew_pack(self.pack, &entries);
        part.file = None;
        part.done = Some(entries.len() as u64);
        Ok(entries.len() as u64)
    }

    /// Makes what has arrived a pack: durable first, then visible.
    fn keep(&self, part: &mut PartialPack) -> Result<(), StoreError> {
        if let Err(error) = part.ready()?.sync_data() {
            let error = StoreError::io("sync", &part.path)(error);
            // What did not reach the disk may still be read from memory, and a second sync would say that all is well.
            part.discard();
            return Err(error);
        }
        let path = self.project.pack_path(self.pack);
        rename(&part.path, &path).map_err(StoreError::io("rename", &part.path))?;
        sync_dir(&self.project.packs)
    }
}

impl Drop for PackUpload {
    fn drop(&mut self) {
        self.writer.leave(self.pack);
    }
}
