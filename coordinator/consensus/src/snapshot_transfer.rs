//! Resumable transfer of snapshots between peers, in chunks of any size.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    core::RaftInput,
    disk::{Disk, DiskFile},
    snapshot::{self, SnapshotMeta},
};

/// Read size for verifying a file, in bytes.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// A local snapshot opened for another peer to download. It stays readable even if newer snapshots
/// replace it.
#[derive(Debug)]
pub struct SnapshotFile {
    file: Box<dyn DiskFile>,
    body_offset: u64,
    bytes: u64,
}

impl SnapshotFile {
    /// Opens the snapshot described by `requested`, if this peer still has it intact. Verifies the
    /// whole file first, because the receiver would detect corruption only after a complete
    /// download.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, requested: &SnapshotMeta) -> io::Result<Self> {
        // To the requester, every snapshot is a received one. This peer may have taken it itself or
        // received it too, and the file's name and header depend on which.
        for received in [false, true] {
            let meta = SnapshotMeta { is_from_peer: received, ..requested.clone() };
            let header = snapshot::header(&meta);
            let Ok(file) = disk.open(&dir.join(meta.file_name())) else { continue };
            let mut stored_header = vec![0; header.len()];
            if file.read_at(0, &mut stored_header).is_ok() && stored_header == header {
                let snapshot_file =
                    Self { file, body_offset: header.len() as u64, bytes: meta.bytes };
                if snapshot_file.digest()? == meta.digest {
                    return Ok(snapshot_file);
                }
            }
        }

        let message = format!("the snapshot at index {} is missing or corrupt", requested.index);
        Err(io::Error::new(io::ErrorKind::NotFound, message))
    }

    fn digest(&self) -> io::Result<[u8; 32]> {
        let mut hasher = blake3::Hasher::new();
        let mut offset = 0;
        while offset < self.bytes {
            let chunk = self.read(offset, READ_CHUNK_BYTES)?;
            hasher.update(&chunk);
            offset += chunk.len() as u64;
        }
        Ok(*hasher.finalize().as_bytes())
    }

    /// Reads up to `count` bytes at `offset`. Returns no bytes at the end of the snapshot.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The data read is verified by the receiver.
    pub fn read(&self, offset: u64, count: usize) -> io::Result<Vec<u8>> {
        let remaining = self.bytes.saturating_sub(offset);
        let count = usize::try_from(remaining).map_or(count, |remaining| remaining.min(count));
        let mut bytes = vec![0; count];
        self.file.read_at(self.body_offset + offset, &mut bytes)?;
        Ok(bytes)
    }
}

/// Reports the result of a download to the core.
pub(crate) type InputCallback = Box<dyn Fn(RaftInput) + Send + Sync>;

/// A download of a snapshot that was offered to this peer.
///
/// If it is dropped before `finish`, it is reported as failed and the leader offers a snapshot
/// again. The partial file is kept, so a download of the same snapshot can [resume](Self::resume),
/// even after a restart.
pub struct SnapshotDownload {
    meta: SnapshotMeta,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    body_offset: u64,
    received_bytes: u64,
    hasher: blake3::Hasher,
    send_input: InputCallback,
    is_finished: bool,
    /// Whether the partial file is unusable or in the way, and must be deleted on drop.
    discard_on_drop: bool,
}

impl fmt::Debug for SnapshotDownload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDownload")
            .field("meta", &self.meta)
            .field("received_bytes", &self.received_bytes)
            .finish_non_exhaustive()
    }
}

/// The reason that a snapshot download failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// Writing the file failed.
    #[error("failed to write the snapshot at index {index}")]
    Io {
        /// The snapshot's index.
        index: u64,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The data does not match the size or digest that the leader offered.
    #[error("the downloaded snapshot at index {index} is corrupt or truncated")]
    Damaged {
        /// The snapshot's index.
        index: u64,
    },
}

impl SnapshotDownload {
    pub(crate) fn new(
        meta: SnapshotMeta,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        send_input: InputCallback,
    ) -> Self {
        Self {
            meta,
            disk,
            dir,
            file: None,
            body_offset: 0,
            received_bytes: 0,
            hasher: blake3::Hasher::new(),
            send_input,
            is_finished: false,
            discard_on_drop: false,
        }
    }

    /// Resumes from an earlier partial download of this snapshot, if there is one, and deletes
    /// those of other snapshots. Blocks on disk I/O.
    ///
    /// If the disk has lost part of the data, the final digest check fails and the whole snapshot
    /// is downloaded again.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The download then starts from the beginning.
    pub fn resume(&mut self) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let partial_path = self.temp_path();
        for path in snapshot::partial_downloads(disk, &self.dir)?
            .into_iter()
            .filter(|path| *path != partial_path)
        {
            disk.remove(&path)?;
        }

        let Ok(file) = disk.open(&partial_path) else { return Ok(()) };
        let header = snapshot::header(&self.meta);
        let mut stored_header = vec![0; header.len()];
        if file.read_at(0, &mut stored_header).is_err() || stored_header != header {
            return Ok(());
        }

        let body_offset = header.len() as u64;
        let stored_bytes = (file.size()? - body_offset).min(self.meta.bytes);
        let mut hasher = blake3::Hasher::new();
        let mut offset = 0;
        while offset < stored_bytes {
            let count = usize::try_from(stored_bytes - offset)
                .map_or(READ_CHUNK_BYTES, |remaining| remaining.min(READ_CHUNK_BYTES));
            let mut chunk = vec![0; count];
            file.read_at(body_offset + offset, &mut chunk)?;
            hasher.update(&chunk);
            offset += count as u64;
        }

        self.file = Some(file);
        self.body_offset = body_offset;
        self.received_bytes = stored_bytes;
        self.hasher = hasher;
        Ok(())
    }

    /// Returns the metadata of the snapshot to download.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of bytes received, which is the offset at which an interrupted transfer
    /// resumes.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Returns whether all bytes have been received.
    pub fn is_complete(&self) -> bool {
        self.received_bytes >= self.meta.bytes
    }

    /// Appends the next chunk. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the data exceeds the snapshot's size, or on an I/O error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), DownloadError> {
        let index = self.meta.index;
        let result = if self.received_bytes + bytes.len() as u64 > self.meta.bytes {
            Err(DownloadError::Damaged { index })
        } else {
            self.write_file(bytes).map_err(|source| DownloadError::Io { index, source })
        };
        self.discard_on_drop = result.is_err();
        result
    }

    fn write_file(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let header = snapshot::header(&self.meta);
                let file = self.disk.create(&self.temp_path())?;
                file.write_at(0, &header)?;
                self.body_offset = header.len() as u64;
                self.file.insert(file)
            }
        };

        file.write_at(self.body_offset + self.received_bytes, bytes)?;
        self.hasher.update(bytes);
        self.received_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Verifies the completed download, makes it durable and reports it to the core. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if the size or digest does not match, or on an I/O error.
    pub fn finish(mut self) -> Result<(), DownloadError> {
        let index = self.meta.index;
        self.discard_on_drop = true;
        if !self.is_complete() || *self.hasher.finalize().as_bytes() != self.meta.digest {
            return Err(DownloadError::Damaged { index });
        }

        self.persist().map_err(|source| DownloadError::Io { index, source })?;
        self.is_finished = true;
        (self.send_input)(RaftInput::SnapshotReceived { index });
        Ok(())
    }

    fn persist(&mut self) -> io::Result<()> {
        // Create the file even if the state is empty.
        self.write_file(&[])?;
        if let Some(file) = &self.file {
            file.sync()?;
        }
        self.disk.rename(&self.temp_path(), &self.dir.join(self.meta.file_name()))?;
        self.disk.sync_dir(&self.dir)
    }

    fn temp_path(&self) -> PathBuf {
        self.dir.join(self.meta.file_name()).with_extension("tmp")
    }
}

impl Drop for SnapshotDownload {
    fn drop(&mut self) {
        if !self.is_finished {
            if self.file.take().is_some() && self.discard_on_drop {
                // Best effort: the next download removes any leftover.
                let _ = self.disk.remove(&self.temp_path());
            }
            (self.send_input)(RaftInput::SnapshotDownloadFailed { index: self.meta.index });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::{members::Members, sim::SimDisk};

    type Told = Arc<Mutex<Vec<String>>>;

    fn setting() -> (SimDisk, PathBuf, SnapshotMeta, Vec<u8>) {
        let (disk, dir) = (SimDisk::new(), PathBuf::from("/peer"));
        disk.create_dir(&dir).expect("a directory");
        let bytes: Vec<u8> = (0..10_000_u32).map(|n| (n * 7) as u8).collect();
        let meta = SnapshotMeta::for_state(40, 3, Members::with_only_voters(vec![1, 2]), &bytes);
        (disk, dir, meta, bytes)
    }

    fn download(disk: &SimDisk, dir: &Path, meta: &SnapshotMeta) -> (SnapshotDownload, Told) {
        let (told, meta) = (Told::default(), SnapshotMeta { is_from_peer: true, ..meta.clone() });
        let inputs = told.clone();
        let tell = Box::new(move |input: RaftInput| {
            inputs.lock().expect("no panic").push(format!("{input:?}"));
        });
        (SnapshotDownload::new(meta, Arc::new(disk.clone()), dir.to_owned(), tell), told)
    }

    #[test]
    fn f19_snapshot_transfers_intact_in_chunks() {
        let (disk, dir, meta, bytes) = setting();
        snapshot::save(&disk, &dir, &meta, &bytes).expect("saved");
        let to = PathBuf::from("/other");
        disk.create_dir(&to).expect("a directory");
        let (mut incoming, told) = download(&disk, &to, &meta);
        while !incoming.is_complete() {
            // Reopen the file for each chunk, as if the connection had been lost.
            let file = SnapshotFile::open(&disk, &dir, incoming.meta()).expect("it is there");
            let piece = file.read(incoming.received_bytes(), 3_000).expect("read");
            assert!(!piece.is_empty());
            incoming.write(&piece).expect("written");
        }
        let received = incoming.meta().clone();
        incoming.finish().expect("whole");
        assert_eq!(*told.lock().expect("no panic"), ["SnapshotReceived { index: 40 }"]);
        assert_eq!(snapshot::load(&disk, &to, &received).expect("it loads"), bytes);
        // A received snapshot can be served to other peers.
        let again = SnapshotFile::open(&disk, &to, &meta).expect("it is there");
        assert_eq!(again.read(9_990, 3_000).expect("read"), bytes[9_990..]);
        assert!(again.read(10_000, 10).expect("read").is_empty());
    }

    #[test]
    fn f19_interrupted_snapshot_transfer_resumes() {
        let (disk, dir, meta, bytes) = setting();
        let older = SnapshotMeta { index: 30, ..meta.clone() };
        for (meta, count) in [(&older, 500), (&meta, 6_000)] {
            let (mut incoming, told) = download(&disk, &dir, meta);
            incoming.resume().expect("the disk works");
            incoming.write(&bytes[..count]).expect("written");
            drop(incoming);
            assert_eq!(told.lock().expect("no panic").len(), 1, "it is lost");
        }
        assert_eq!(disk.files().len(), 1, "the part of the older one is gone");

        let rotten = disk.crash(&crate::sim::CrashMode::KeepAll);
        let part = rotten.files().remove(0).0;
        rotten.flip_bit(&part, 5_000, 1).expect("it is that long");
        for (disk, is_whole) in [(disk, true), (rotten, false)] {
            let (mut incoming, _) = download(&disk, &dir, &meta);
            incoming.resume().expect("the disk works");
            assert_eq!(incoming.received_bytes(), 6_000);
            incoming.write(&bytes[6_000..]).expect("written");
            let received = incoming.meta().clone();
            assert_eq!(incoming.finish().is_ok(), is_whole);
            assert_eq!(snapshot::load(&disk, &dir, &received).is_ok(), is_whole);
            assert_eq!(disk.files().len(), usize::from(is_whole), "the next one begins anew");
        }
    }

    #[test]
    fn f19_damaged_truncated_or_oversized_snapshot_download_is_discarded() {
        let (disk, dir, meta, bytes) = setting();
        let mut wrong = bytes.clone();
        wrong[77] ^= 1;
        for (pieces, is_refused_early) in [
            (vec![wrong], false),
            (vec![bytes[..9_999].to_vec()], false),
            (vec![bytes, vec![0]], true),
        ] {
            let (mut incoming, told) = download(&disk, &dir, &meta);
            let written: Result<Vec<()>, _> =
                pieces.iter().map(|piece| incoming.write(piece)).collect();
            assert_eq!(written.is_err(), is_refused_early);
            if is_refused_early {
                drop(incoming);
            } else {
                assert!(matches!(incoming.finish(), Err(DownloadError::Damaged { index: 40 })));
            }
            assert_eq!(*told.lock().expect("no panic"), ["SnapshotDownloadFailed { index: 40 }"]);
            assert!(disk.files().is_empty(), "{:?}", disk.files());
        }
    }
}
