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
const PIECE: usize = 1 << 20;

/// A local snapshot opened for another peer to download. It stays readable even if newer snapshots
/// replace it.
#[derive(Debug)]
pub struct SnapshotFile {
    file: Box<dyn DiskFile>,
    body: u64,
    bytes: u64,
}

impl SnapshotFile {
    /// Opens the snapshot described by `wanted`, if this peer still has it intact. Verifies the
    /// whole file first, because the receiver would detect corruption only after a complete
    /// download.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, wanted: &SnapshotMeta) -> io::Result<Self> {
        // The requester's metadata always has `received` set, but the local file may be of either
        // kind.
        for received in [false, true] {
            let mark = SnapshotMeta { received, ..wanted.clone() };
            let header = snapshot::header(&mark);
            let Ok(file) = disk.open(&dir.join(mark.file_name())) else { continue };
            let mut found = vec![0; header.len()];
            if file.read_at(0, &mut found).is_ok() && found == header {
                let opened = Self { file, body: header.len() as u64, bytes: mark.bytes };
                if opened.digest()? == mark.digest {
                    return Ok(opened);
                }
            }
        }
        let what = format!("the snapshot at index {} is missing or corrupt", wanted.index);
        Err(io::Error::new(io::ErrorKind::NotFound, what))
    }

    fn digest(&self) -> io::Result<[u8; 32]> {
        let (mut hasher, mut at) = (blake3::Hasher::new(), 0);
        while at < self.bytes {
            let piece = self.read(at, PIECE)?;
            hasher.update(&piece);
            at += piece.len() as u64;
        }
        Ok(*hasher.finalize().as_bytes())
    }

    /// Reads up to `count` bytes at `offset`. Returns no bytes at the end of the snapshot.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The data read is verified by the receiver.
    pub fn read(&self, offset: u64, count: usize) -> io::Result<Vec<u8>> {
        let left = self.bytes.saturating_sub(offset);
        let count = usize::try_from(left).map_or(count, |left| left.min(count));
        let mut bytes = vec![0; count];
        self.file.read_at(self.body + offset, &mut bytes)?;
        Ok(bytes)
    }
}

/// Reports the result of a download to the core.
pub(crate) type InputCallback = Box<dyn Fn(RaftInput) + Send + Sync>;

/// A download of a snapshot that was offered to this peer.
///
/// If it is dropped before `finish`, it is reported as lost and the leader offers a snapshot again.
/// The partial file is kept, so a download of the same snapshot can [resume](Self::take_up), even
/// after a restart.
pub struct SnapshotDownload {
    mark: SnapshotMeta,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    body: u64,
    arrived: u64,
    digest: blake3::Hasher,
    tell: InputCallback,
    is_over: bool,
    /// Whether the partial file is unusable or in the way, and must be deleted on drop.
    is_broken: bool,
}

impl fmt::Debug for SnapshotDownload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDownload")
            .field("mark", &self.mark)
            .field("arrived", &self.arrived)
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
        mark: SnapshotMeta,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        tell: InputCallback,
    ) -> Self {
        let (file, digest) = (None, blake3::Hasher::new());
        let (is_over, is_broken) = (false, false);
        Self { mark, disk, dir, file, body: 0, arrived: 0, digest, tell, is_over, is_broken }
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
    pub fn take_up(&mut self) -> io::Result<()> {
        let (disk, own) = (self.disk.as_ref(), self.temp());
        for part in snapshot::parts(disk, &self.dir)?.into_iter().filter(|part| *part != own) {
            disk.remove(&part)?;
        }
        let Ok(file) = disk.open(&own) else { return Ok(()) };
        let header = snapshot::header(&self.mark);
        let mut found = vec![0; header.len()];
        if file.read_at(0, &mut found).is_err() || found != header {
            return Ok(());
        }
        let body = header.len() as u64;
        let there = (file.size()? - body).min(self.mark.bytes);
        let (mut digest, mut read) = (blake3::Hasher::new(), 0);
        while read < there {
            let count = usize::try_from(there - read).map_or(PIECE, |left| left.min(PIECE));
            let mut piece = vec![0; count];
            file.read_at(body + read, &mut piece)?;
            digest.update(&piece);
            read += count as u64;
        }
        (self.file, self.body, self.arrived, self.digest) = (Some(file), body, there, digest);
        Ok(())
    }

    /// Returns the metadata of the snapshot to download.
    pub fn mark(&self) -> &SnapshotMeta {
        &self.mark
    }

    /// Returns the number of bytes received, which is the offset at which an interrupted transfer
    /// resumes.
    pub fn arrived(&self) -> u64 {
        self.arrived
    }

    /// Returns whether all bytes have been received.
    pub fn is_whole(&self) -> bool {
        self.arrived >= self.mark.bytes
    }

    /// Appends the next chunk. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the data exceeds the snapshot's size, or on an I/O error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), DownloadError> {
        let index = self.mark.index;
        let written = match self.arrived + bytes.len() as u64 > self.mark.bytes {
            true => Err(DownloadError::Damaged { index }),
            false => self.write_file(bytes).map_err(|source| DownloadError::Io { index, source }),
        };
        self.is_broken = written.is_err();
        written
    }

    fn write_file(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let header = snapshot::header(&self.mark);
                let file = self.disk.create(&self.temp())?;
                file.write_at(0, &header)?;
                self.body = header.len() as u64;
                self.file.insert(file)
            }
        };
        file.write_at(self.body + self.arrived, bytes)?;
        self.digest.update(bytes);
        self.arrived += bytes.len() as u64;
        Ok(())
    }

    /// Verifies the completed download, makes it durable and reports it to the core. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if the size or digest does not match, or on an I/O error.
    pub fn finish(mut self) -> Result<(), DownloadError> {
        let index = self.mark.index;
        self.is_broken = true;
        if !self.is_whole() || *self.digest.finalize().as_bytes() != self.mark.digest {
            return Err(DownloadError::Damaged { index });
        }
        self.keep().map_err(|source| DownloadError::Io { index, source })?;
        self.is_over = true;
        (self.tell)(RaftInput::SnapshotReceived { index });
        Ok(())
    }

    fn keep(&mut self) -> io::Result<()> {
        // Create the file even if the state is empty.
        self.write_file(&[])?;
        if let Some(file) = &self.file {
            file.sync()?;
        }
        self.disk.rename(&self.temp(), &self.dir.join(self.mark.file_name()))?;
        self.disk.sync_dir(&self.dir)
    }

    fn temp(&self) -> PathBuf {
        self.dir.join(self.mark.file_name()).with_extension("tmp")
    }
}

impl Drop for SnapshotDownload {
    fn drop(&mut self) {
        if !self.is_over {
            if self.file.take().is_some() && self.is_broken {
                // Best effort: the next download removes any leftover.
                let _ = self.disk.remove(&self.temp());
            }
            (self.tell)(RaftInput::SnapshotLost { index: self.mark.index });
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
        let mark = SnapshotMeta::of(40, 3, Members::with_only_voters(vec![1, 2]), &bytes);
        (disk, dir, mark, bytes)
    }

    fn download(disk: &SimDisk, dir: &Path, mark: &SnapshotMeta) -> (SnapshotDownload, Told) {
        let (told, mark) = (Told::default(), SnapshotMeta { received: true, ..mark.clone() });
        let inputs = told.clone();
        let tell = Box::new(move |input: RaftInput| {
            inputs.lock().expect("no panic").push(format!("{input:?}"));
        });
        (SnapshotDownload::new(mark, Arc::new(disk.clone()), dir.to_owned(), tell), told)
    }

    #[test]
    fn f19_snapshot_transfers_intact_in_chunks() {
        let (disk, dir, mark, bytes) = setting();
        snapshot::save(&disk, &dir, &mark, &bytes).expect("saved");
        let to = PathBuf::from("/other");
        disk.create_dir(&to).expect("a directory");
        let (mut incoming, told) = download(&disk, &to, &mark);
        while !incoming.is_whole() {
            // Reopen the file for each chunk, as if the connection had been lost.
            let file = SnapshotFile::open(&disk, &dir, incoming.mark()).expect("it is there");
            let piece = file.read(incoming.arrived(), 3_000).expect("read");
            assert!(!piece.is_empty());
            incoming.write(&piece).expect("written");
        }
        let received = incoming.mark().clone();
        incoming.finish().expect("whole");
        assert_eq!(*told.lock().expect("no panic"), ["SnapshotReceived { index: 40 }"]);
        assert_eq!(snapshot::load(&disk, &to, &received).expect("it loads"), bytes);
        // A received snapshot can be served to other peers.
        let again = SnapshotFile::open(&disk, &to, &mark).expect("it is there");
        assert_eq!(again.read(9_990, 3_000).expect("read"), bytes[9_990..]);
        assert!(again.read(10_000, 10).expect("read").is_empty());
    }

    #[test]
    fn f19_interrupted_snapshot_transfer_resumes() {
        let (disk, dir, mark, bytes) = setting();
        let older = SnapshotMeta { index: 30, ..mark.clone() };
        for (mark, count) in [(&older, 500), (&mark, 6_000)] {
            let (mut incoming, told) = download(&disk, &dir, mark);
            incoming.take_up().expect("the disk works");
            incoming.write(&bytes[..count]).expect("written");
            drop(incoming);
            assert_eq!(told.lock().expect("no panic").len(), 1, "it is lost");
        }
        assert_eq!(disk.files().len(), 1, "the part of the older one is gone");

        let rotten = disk.crash(&crate::sim::CrashMode::KeepAll);
        let part = rotten.files().remove(0).0;
        rotten.flip(&part, 5_000, 1).expect("it is that long");
        for (disk, is_whole) in [(disk, true), (rotten, false)] {
            let (mut incoming, _) = download(&disk, &dir, &mark);
            incoming.take_up().expect("the disk works");
            assert_eq!(incoming.arrived(), 6_000);
            incoming.write(&bytes[6_000..]).expect("written");
            let received = incoming.mark().clone();
            assert_eq!(incoming.finish().is_ok(), is_whole);
            assert_eq!(snapshot::load(&disk, &dir, &received).is_ok(), is_whole);
            assert_eq!(disk.files().len(), usize::from(is_whole), "the next one begins anew");
        }
    }

    #[test]
    fn f19_damaged_truncated_or_oversized_snapshot_download_is_discarded() {
        let (disk, dir, mark, bytes) = setting();
        let mut wrong = bytes.clone();
        wrong[77] ^= 1;
        for (pieces, is_refused_early) in [
            (vec![wrong], false),
            (vec![bytes[..9_999].to_vec()], false),
            (vec![bytes, vec![0]], true),
        ] {
            let (mut incoming, told) = download(&disk, &dir, &mark);
            let written: Result<Vec<()>, _> =
                pieces.iter().map(|piece| incoming.write(piece)).collect();
            assert_eq!(written.is_err(), is_refused_early);
            if is_refused_early {
                drop(incoming);
            } else {
                assert!(matches!(incoming.finish(), Err(DownloadError::Damaged { index: 40 })));
            }
            assert_eq!(*told.lock().expect("no panic"), ["SnapshotLost { index: 40 }"]);
            assert!(disk.files().is_empty(), "{:?}", disk.files());
        }
    }
}
