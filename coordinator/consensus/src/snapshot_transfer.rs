//! A snapshot's way from one peer to another, in pieces of any size.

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

/// Bytes that are read at once to verify a file.
const PIECE: usize = 1 << 20;

/// A snapshot of this peer that another one fetches. It can be read to its end even if newer ones take its
/// place meanwhile.
#[derive(Debug)]
pub struct SnapshotFile {
    file: Box<dyn DiskFile>,
    body: u64,
    bytes: u64,
}

impl SnapshotFile {
    /// The one that `wanted` names, if this peer still has it as it was saved. It is read once for that: what has rotted
    /// here would be refused only when all of it is there.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, wanted: &SnapshotMeta) -> io::Result<Self> {
        // Its reader knows it as received; here it may be either.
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
        let what = format!("the snapshot of entry {} is not here, or is damaged", wanted.index);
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

    /// At most `count` bytes from `offset` on; none at the end.
    ///
    /// # Errors
    ///
    /// If the disk refuses. What it gives is verified by the receiver.
    pub fn read(&self, offset: u64, count: usize) -> io::Result<Vec<u8>> {
        let left = self.bytes.saturating_sub(offset);
        let count = usize::try_from(left).map_or(count, |left| left.min(count));
        let mut bytes = vec![0; count];
        self.file.read_at(self.body + offset, &mut bytes)?;
        Ok(bytes)
    }
}

/// What becomes of a download is told to the core.
pub(crate) type InputCallback = Box<dyn Fn(RaftInput) + Send + Sync>;

/// A snapshot that this peer was offered and has to fetch. Dropped before it is [finished](Self::finish), it
/// counts as lost, and the leader offers one again. What has arrived stays: if it is the same one, also after a restart,
/// that download [goes on](Self::take_up) from there.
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
    /// What has arrived is of no use, or in the way.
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

/// Why a download came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The disk refused.
    #[error("the snapshot of entry {index} cannot be written")]
    Io {
        /// Its index.
        index: u64,
        /// The disk's answer.
        #[source]
        source: io::Error,
    },
    /// The bytes are not those that the leader named.
    #[error("the snapshot of entry {index} came damaged or cut short")]
    Damaged {
        /// Its index.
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

    /// Goes on from what arrived before of this snapshot, if anything did; what arrived of others goes. Blocks for the disk,
    /// which may have lost some of it: that shows at the end, and then all is fetched again.
    ///
    /// # Errors
    ///
    /// If the disk refuses. Then it begins anew.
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

    /// What is to be fetched.
    pub fn mark(&self) -> &SnapshotMeta {
        &self.mark
    }

    /// How many bytes are here: a transfer that broke off goes on from there.
    pub fn arrived(&self) -> u64 {
        self.arrived
    }

    /// Whether nothing is missing.
    pub fn is_whole(&self) -> bool {
        self.arrived >= self.mark.bytes
    }

    /// Takes the next bytes. Blocks for the disk.
    ///
    /// # Errors
    ///
    /// If there are too many, or the disk refuses.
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

    /// All is here: verifies it, makes it durable and hands it to the core. Blocks for the disk.
    ///
    /// # Errors
    ///
    /// If it is not what was named, or the disk refuses.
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
        // A state may have no bytes at all.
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
                // Best effort: a leftover goes with the next download.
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
        let mark = SnapshotMeta::of(40, 3, Members::of_voters(vec![1, 2]), &bytes);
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
    fn f19_a_snapshot_goes_over_in_pieces_and_is_the_same() {
        let (disk, dir, mark, bytes) = setting();
        snapshot::save(&disk, &dir, &mark, &bytes).expect("saved");
        let to = PathBuf::from("/other");
        disk.create_dir(&to).expect("a directory");
        let (mut incoming, told) = download(&disk, &to, &mark);
        while !incoming.is_whole() {
            // Each piece as if the connection had broken before it.
            let file = SnapshotFile::open(&disk, &dir, incoming.mark()).expect("it is there");
            let piece = file.read(incoming.arrived(), 3_000).expect("read");
            assert!(!piece.is_empty());
            incoming.write(&piece).expect("written");
        }
        let received = incoming.mark().clone();
        incoming.finish().expect("whole");
        assert_eq!(*told.lock().expect("no panic"), ["SnapshotReceived { index: 40 }"]);
        assert_eq!(snapshot::load(&disk, &to, &received).expect("it loads"), bytes);
        // And it can be handed on.
        let again = SnapshotFile::open(&disk, &to, &mark).expect("it is there");
        assert_eq!(again.read(9_990, 3_000).expect("read"), bytes[9_990..]);
        assert!(again.read(10_000, 10).expect("read").is_empty());
    }

    #[test]
    fn f19_what_arrived_before_a_transfer_broke_off_is_not_fetched_again() {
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
    fn f19_what_is_damaged_cut_or_too_long_is_lost_and_leaves_nothing() {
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
