//! Where a client shares a machine with the coordinator, bytes move through the store's own files, which costs
//! a fraction of what a connection does.
//!
//! Nothing is trusted more for it. Only who may write in the store's folder by the system's own rules can write a
//! pack there, and the store verifies it like one that came over the wire; what is read there is verified by
//! whoever asked for it. The coordinator names the files, so those are opened with care.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;
use nix::fcntl::OFlag;
use runyard_proto::v1::LocateChunksResponse;
use runyard_types::Digest;
use tokio::sync::mpsc;

use crate::blocks::BlockPool;
use crate::files::{start_writeback, write_slices};
use crate::pack::{Pack, PackEntry, RUN_BYTES, decode_index, joins, unpack};
use crate::store::part_path;

/// Blocks kept for the next reading.
const FREE_BLOCKS: usize = 4;

/// Writes a pack into the file that the store made for it; an error if that is not here, or not empty, or has
/// another name than such a file has.
pub(super) fn write_pack(file: &Path, pack: &Pack) -> io::Result<()> {
    if file.file_name() != part_path(Path::new(""), pack.id).file_name() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut file = open(file, File::options().write(true))?;
    if file.metadata()?.len() != 0 {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    write_slices(&mut file, &pack.parts)?;
    // The disk works while the store reads and verifies.
    start_writeback(&file, 0, pack.size);
    Ok(())
}

/// Opens a regular file, and nothing else that may have its name.
fn open(path: &Path, options: &mut std::fs::OpenOptions) -> io::Result<File> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = options.custom_flags(flags.bits()).open(path)?;
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Where chunks lie in the store's files.
#[derive(Debug)]
pub(super) struct ChunkLocations {
    files: Vec<String>,
    /// Of each chunk, its file among those.
    chunks: Vec<(usize, PackEntry)>,
}

impl ChunkLocations {
    /// The places of the first of `asked`; `None` if the answer is not one to that question.
    pub(super) fn of(answer: LocateChunksResponse, asked: &[Digest]) -> Option<Self> {
        let entries = decode_index(&answer.entries).ok()?;
        let fits = entries.len() == answer.file_of.len()
            && entries.len() <= asked.len()
            && entries.iter().zip(asked).all(|(entry, id)| entry.id == *id);
        let files = answer.file_of.iter().map(|&file| file as usize);
        let chunks: Vec<_> = files.zip(entries).collect();
        let known = chunks.iter().all(|(file, _)| *file < answer.files.len());
        (fits && known).then_some(Self { files: answer.files, chunks })
    }

    /// Whether the first chunk's file can be read from here.
    pub(super) fn can_read(&self) -> bool {
        self.chunks.first().is_some_and(|(file, _)| self.open(*file).is_ok())
    }

    fn open(&self, file: usize) -> io::Result<File> {
        open(Path::new(&self.files[file]), File::options().read(true))
    }

    /// Sends the chunks' bytes, unverified, until one cannot be read or nobody receives them; answers with how
    /// many were sent.
    pub(super) fn read(&self, answers: &mpsc::Sender<Bytes>) -> usize {
        let blocks = BlockPool::new(RUN_BYTES as usize, FREE_BLOCKS);
        let (mut opened, mut sent) = (None, 0);
        while let Some((at, _)) = self.chunks.get(sent) {
            let file = match opened.take() {
                Some((known, file)) if known == *at => Ok(file),
                _ => self.open(*at),
            };
            let Ok(mut file) = file else { break };
            let run = self.run(sent);
            let Ok(stored) = read_run(&mut file, run, &blocks) else { break };
            opened = Some((*at, file));
            for (_, entry) in run {
                let begin = (entry.offset - run[0].1.offset) as usize;
                let stored = stored.slice(begin..begin + entry.stored as usize);
                let Ok(data) = unpack(entry, stored) else { return sent };
                if answers.blocking_send(data).is_err() {
                    return sent;
                }
                sent += 1;
            }
        }
        sent
    }

    /// The chunk at `from`, and those behind it that are read with it.
    fn run(&self, from: usize) -> &[(usize, PackEntry)] {
        let rest = &self.chunks[from..];
        let joined = (1..rest.len()).take_while(|&n| joins(&rest[..n], &rest[n])).count();
        &rest[..=joined]
    }
}

fn read_run(file: &mut File, run: &[(usize, PackEntry)], blocks: &BlockPool) -> io::Result<Bytes> {
    let len: u64 = run.iter().map(|(_, entry)| u64::from(entry.stored)).sum();
    file.seek(SeekFrom::Start(u64::from(run[0].1.offset)))?;
    let mut stored = blocks.take(usize::try_from(len).expect("a run is far below 4 GiB"));
    file.take(len).read_to_end(&mut stored)?;
    match stored.len() as u64 == len {
        true => Ok(blocks.share(stored)),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Chunk;
    use crate::pack::PackBuilder;

    #[test]
    fn a_coordinator_cannot_have_any_other_file_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut builder = PackBuilder::new().expect("zstd has memory");
        assert!(builder.push(&Chunk::new(b"bytes".to_vec().into())));
        let pack = builder.finish();
        let own = part_path(dir.path(), pack.id);
        let other = dir.path().join("authorized_keys");
        assert!(write_pack(&own, &pack).is_err(), "it is not made");
        fs_err::write(&other, "").expect("writes");
        assert!(write_pack(&other, &pack).is_err(), "of another name");
        fs_err::os::unix::fs::symlink(&other, &own).expect("links");
        assert!(write_pack(&own, &pack).is_err(), "a link");
        fs_err::remove_file(&own).expect("removes");
        nix::unistd::mkfifo(&own, nix::sys::stat::Mode::S_IRWXU).expect("makes a pipe");
        assert!(write_pack(&own, &pack).is_err(), "a pipe");
        fs_err::remove_file(&own).expect("removes");
        fs_err::write(&own, "mine").expect("writes");
        assert!(write_pack(&own, &pack).is_err(), "not empty");
        assert_eq!(fs_err::read(&own).expect("reads"), b"mine");
        assert_eq!(fs_err::read(&other).expect("reads"), b"");
        fs_err::write(&own, "").expect("writes");
        write_pack(&own, &pack).expect("the store's own");
        assert_eq!(fs_err::read(&own).expect("reads"), pack.parts.concat());
    }
}
