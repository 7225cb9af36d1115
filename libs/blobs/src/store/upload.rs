//! Resumable pack uploads. Data is appended in order and verified on arrival, and the pack becomes
//! visible only when it is complete.
//!
//! The *write claim* is this process's right to write to the store. It is *fenced* once another
//! writer has taken over.

use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fs_err::{self as fs, File};

use super::project::{ProjectStore, ProjectWriter};
use super::{PackName, StoreError};
use crate::pack::{PACK_BYTES_MAX, PackEntry, PackError, PackId, PackVerifier};

/// Writeback is started each time this many bytes have arrived.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// Free space is checked each time this many bytes have arrived. On NFS, a check is a round trip.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// Buffer size for re-verifying the existing data when an upload resumes.
const RESUME_READ_BYTES: usize = 256 << 10;

/// The upload status of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackStatus {
    /// Whether the pack is verified, durable and readable.
    pub complete: bool,
    /// Number of bytes received, which is the offset at which an upload resumes.
    pub received_bytes: u64,
}

/// A partially received pack, shared by all clients that upload it.
#[derive(Debug)]
pub(super) struct PartialPack {
    path: PathBuf,
    file: Option<File>,
    verifier: PackVerifier,
}

/// One client's handle on a pack upload. Several clients may upload the same pack; each byte is
/// written only once.
#[derive(Debug)]
pub struct PackUpload {
    project: Arc<ProjectStore>,
    writer: Arc<ProjectWriter>,
    pack: PackId,
    partial: Arc<Mutex<PartialPack>>,
}

/// Validates a pack's size and checks its index against its ID. Returns a verifier for its data.
pub(super) fn new_verifier(
    pack: PackId,
    index: &[u8],
    size: u64,
) -> Result<PackVerifier, StoreError> {
    let rejection = |reason: String, source| StoreError::BadPack { pack, reason, source };
    check_size(pack, size)?;
    if PackId::for_pack_index(index) != pack {
        return Err(rejection("its ID does not match the BLAKE3 digest of its index".into(), None));
    }
    PackVerifier::new(index, size)
        .map_err(|source| rejection("no data was accepted".into(), Some(source)))
}

pub(super) fn check_size(pack: PackId, size: u64) -> Result<(), StoreError> {
    if size > PACK_BYTES_MAX {
        let reason = format!("its size of {size} bytes exceeds the limit of {PACK_BYTES_MAX}");
        return Err(StoreError::BadPack { pack, reason, source: None });
    }
    Ok(())
}

impl PartialPack {
    pub(super) fn new(path: PathBuf, verifier: PackVerifier) -> Self {
        Self { path, file: None, verifier }
    }

    /// Opens the file if necessary, re-verifying any data received earlier.
    fn open_file(&mut self) -> Result<&File, StoreError> {
        if self.file.is_none() {
            let open = || {
                File::options().read(true).write(true).create(true).truncate(false).open(&self.path)
            };
            let mut file = open().map_err(StoreError::io("open", &self.path))?;

            let mut buffer = vec![0; RESUME_READ_BYTES];
            loop {
                let read_len =
                    file.read(&mut buffer).map_err(StoreError::io("read", &self.path))?;
                if read_len == 0 {
                    break;
                }
                if self.verifier.push(&buffer[..read_len]).is_err() {
                    // The data was corrupted on disk, so restart the upload.
                    file.set_len(0).map_err(StoreError::io("empty", &self.path))?;
                    self.verifier.reset();
                    break;
                }
            }
            self.file = Some(file);
        }
        Ok(self.file.as_ref().expect("the file was opened above"))
    }

    fn received(&mut self) -> Result<u64, StoreError> {
        self.open_file()?;
        Ok(self.verifier.consumed_bytes())
    }

    fn append(
        &mut self,
        data: &[u8],
        will_sync: bool,
    ) -> Result<Result<(), PackError>, StoreError> {
        let offset = self.received()?;
        let written = self.open_file()?.file().write_all_at(data, offset);
        if let Err(source) = written {
            // Anything that the failed write left past the verified length is overwritten when the
            // upload resumes.
            return Err(StoreError::io("append to", &self.path)(source));
        }
        if let Err(damage) = self.verifier.push(data) {
            return Ok(Err(damage));
        }

        // Overlap writeback with the rest of the transfer.
        let start = offset / WRITEBACK_BYTES * WRITEBACK_BYTES;
        let end = self.verifier.consumed_bytes() / WRITEBACK_BYTES * WRITEBACK_BYTES;
        if will_sync && end > start {
            crate::files::start_writeback(self.open_file()?.file(), start, end - start);
        }
        Ok(Ok(()))
    }

    /// Discards the received data, so that the next upload starts from the beginning.
    fn discard(&mut self) {
        self.verifier.reset();
        self.file = None;
        let _ = fs::remove_file(&self.path);
    }
}

impl PackUpload {
    pub(super) fn new(
        project: Arc<ProjectStore>,
        writer: Arc<ProjectWriter>,
        pack: PackId,
        partial: Arc<Mutex<PartialPack>>,
    ) -> Self {
        Self { project, writer, pack, partial }
    }

    fn lock(&self) -> MutexGuard<'_, PartialPack> {
        self.partial.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rejection(&self, reason: String, source: Option<PackError>) -> StoreError {
        StoreError::BadPack { pack: self.pack, reason, source }
    }

    /// Returns how much of the pack has been received.
    pub fn status(&self) -> Result<PackStatus, StoreError> {
        let mut partial = self.lock();
        if self.project.pack_chunk_count(self.pack)?.is_some() {
            return Ok(PackStatus { complete: true, received_bytes: partial.verifier.size() });
        }
        Ok(PackStatus { complete: false, received_bytes: partial.received()? })
    }

    /// Writes `data` at `offset`, skipping bytes that were already received.
    pub fn append(&self, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        self.append_new_bytes(offset, data)
            .map_err(|error| self.writer.write_claim.prefer_fenced_error(error))
    }

    fn append_new_bytes(&self, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        let mut partial = self.lock();
        if self.project.has_pack(self.pack) {
            return Ok(());
        }

        let received = partial.received()?;
        if offset > received {
            return Err(StoreError::UploadGap { pack: self.pack, received, offset });
        }

        let duplicate_len =
            usize::try_from(received - offset).unwrap_or(usize::MAX).min(data.len());
        let new_data = &data[duplicate_len..];
        let size = partial.verifier.size();
        if received + new_data.len() as u64 > size {
            let reason = format!("it exceeds its declared size of {size} bytes");
            return Err(self.rejection(reason, None));
        }
        if new_data.is_empty() {
            return Ok(());
        }

        if received.next_multiple_of(SPACE_CHECK_BYTES) < received + new_data.len() as u64 {
            self.project.files.check_space_for_upload(size - received)?;
        }

        let will_sync = !self.project.files.is_bucket();
        partial.append(new_data, will_sync)?.map_err(|damage| {
            partial.discard();
            self.rejection(format!("{damage}; the upload was discarded"), None)
        })
    }

    /// Makes the complete pack durable and visible, and returns its number of chunks. Idempotent.
    pub fn finish(&self) -> Result<u64, StoreError> {
        let mut partial = self.lock();
        if let Some(chunks) = self.project.pack_chunk_count(self.pack)? {
            self.writer.write_claim.check_not_fenced()?;
            return Ok(chunks);
        }

        let prefer_fenced = |error| self.writer.write_claim.prefer_fenced_error(error);
        let received = partial.received().map_err(prefer_fenced)?;
        let Some(entries) = partial.verifier.finish().map(<[PackEntry]>::to_vec) else {
            let offset = partial.verifier.size();
            return Err(prefer_fenced(StoreError::UploadGap { pack: self.pack, received, offset }));
        };

        self.project.index.wait_for_capacity()?;
        let _naming = self.writer.write_claim.lock_pack_naming();
        let name = self.writer.write_claim.name_pack(self.pack);
        self.writer.write_claim.unless_fenced(self.persist(&mut partial, name))?;
        self.project.index_written_pack(name, &entries);
        Ok(entries.len() as u64)
    }

    /// Moves the received data durably into the pack file `name`.
    fn persist(&self, partial: &mut PartialPack, name: PackName) -> Result<(), StoreError> {
        let backend = &self.project.files.backend;
        if !self.project.files.is_bucket()
            && let Err(error) = partial.open_file()?.sync_data()
        {
            let error = StoreError::io("sync", &partial.path)(error);
            // After a failed fsync, the page cache may still serve data that never reached the
            // disk, and a second fsync would falsely succeed.
            partial.discard();
            return Err(error);
        }

        let adopted = backend.adopt_upload(&self.project.pack_file(name), self.pack, &partial.path);
        // The file is gone, or else it is verified again and the client resumes at its end.
        partial.file = None;
        partial.verifier.reset();
        adopted
    }
}

impl Drop for PackUpload {
    fn drop(&mut self) {
        self.writer.leave_upload(self.pack);
    }
}
