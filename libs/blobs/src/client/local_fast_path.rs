//! The local fast path: a client on the coordinator's machine reads and writes the store's files
//! directly, at a fraction of the cost of a connection.
//!
//! This grants no extra trust. Writing a pack requires file system permission on the store's
//! directory, and the store verifies the pack like one received over the network. The client
//! verifies the data that it reads. File paths come from the coordinator, so the client opens them
//! defensively.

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
use crate::pack::{
    COALESCED_READ_BYTES_MAX, Pack, PackEntry, can_coalesce_read, decode_index,
    decode_unverified_chunk,
};
use crate::store::partial_upload_path;

/// Maximum number of free blocks retained for reuse.
const FREE_BLOCKS: usize = 4;

/// Writes a pack into the file that the store created for it. Fails if the file does not exist on
/// this machine, is not empty, or lacks the name expected for this pack.
pub(super) fn write_pack(file: &Path, pack: &Pack) -> io::Result<()> {
    if file.file_name() != partial_upload_path(Path::new(""), pack.id).file_name() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut file = open(file, File::options().write(true))?;
    if file.metadata()?.len() != 0 {
        return Err(io::ErrorKind::AlreadyExists.into());
    }

    write_slices(&mut file, &pack.buffers)?;
    // Start writeback now, so that it overlaps with the store's verification.
    start_writeback(&file, 0, pack.size);
    Ok(())
}

/// Opens `path` only if it is a regular file, not a symlink, FIFO or device.
fn open(path: &Path, options: &mut std::fs::OpenOptions) -> io::Result<File> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = options.custom_flags(flags.bits()).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

/// The locations of chunks in the store's files.
#[derive(Debug)]
pub(super) struct ChunkLocations {
    files: Vec<String>,
    /// For each chunk, its index into `files` and its pack entry.
    chunks: Vec<(usize, PackEntry)>,
}

impl ChunkLocations {
    /// Parses a response that locates a prefix of `requested`. Returns `None` if it does not match
    /// the request.
    pub(super) fn from_response(
        response: LocateChunksResponse,
        requested: &[Digest],
    ) -> Option<Self> {
        let entries = decode_index(&response.entries).ok()?;
        let matches_request = entries.len() == response.file_of.len()
            && entries.len() <= requested.len()
            && entries.iter().zip(requested).all(|(entry, id)| entry.id == *id);

        let files = response.file_of.iter().map(|&file| file as usize);
        let chunks: Vec<_> = files.zip(entries).collect();
        let are_files_listed = chunks.iter().all(|(file, _)| *file < response.files.len());
        (matches_request && are_files_listed).then_some(Self { files: response.files, chunks })
    }

    /// Returns whether this process can read the first chunk's file.
    pub(super) fn can_read(&self) -> bool {
        self.chunks.first().is_some_and(|(file, _)| self.open(*file).is_ok())
    }

    fn open(&self, file: usize) -> io::Result<File> {
        open(Path::new(&self.files[file]), File::options().read(true))
    }

    /// Sends the chunks' unverified data until a read fails or the receiver is dropped. Returns the
    /// number of chunks sent.
    pub(super) fn read(&self, chunks_tx: &mpsc::Sender<Bytes>) -> usize {
        let blocks = BlockPool::new(COALESCED_READ_BYTES_MAX as usize, FREE_BLOCKS);
        let mut open_file = None;
        let mut sent = 0;
        while let Some((file_index, _)) = self.chunks.get(sent) {
            let file = match open_file.take() {
                Some((open_index, file)) if open_index == *file_index => Ok(file),
                _ => self.open(*file_index),
            };
            let Ok(mut file) = file else { break };
            let span = self.span_from(sent);
            let Ok(stored) = read_span(&mut file, span, &blocks) else { break };
            open_file = Some((*file_index, file));

            let (_, first_entry) = &span[0];
            for (_, entry) in span {
                let begin = (entry.offset - first_entry.offset) as usize;
                let stored = stored.slice(begin..begin + entry.stored_len as usize);
                let Ok(data) = decode_unverified_chunk(entry, stored) else { return sent };
                if chunks_tx.blocking_send(data).is_err() {
                    return sent;
                }
                sent += 1;
            }
        }
        sent
    }

    /// Returns the chunk at index `start` and the following chunks that the same read can cover.
    fn span_from(&self, start: usize) -> &[(usize, PackEntry)] {
        let rest = &self.chunks[start..];
        let joined_count =
            (1..rest.len()).take_while(|&n| can_coalesce_read(&rest[..n], &rest[n])).count();
        &rest[..=joined_count]
    }
}

fn read_span(
    file: &mut File,
    span: &[(usize, PackEntry)],
    blocks: &BlockPool,
) -> io::Result<Bytes> {
    let len: u64 = span.iter().map(|(_, entry)| u64::from(entry.stored_len)).sum();
    let (_, first_entry) = &span[0];
    file.seek(SeekFrom::Start(u64::from(first_entry.offset)))?;
    let mut stored = blocks.take(usize::try_from(len).expect("a span is far below 4 GiB"));
    file.take(len).read_to_end(&mut stored)?;
    if stored.len() as u64 == len {
        Ok(blocks.freeze(stored))
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Chunk;
    use crate::pack::PackBuilder;

    #[test]
    fn local_upload_writes_only_to_the_packs_own_part_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut builder = PackBuilder::new().expect("zstd has memory");
        assert!(builder.push(&Chunk::new(b"bytes".to_vec().into())));
        let pack = builder.finish();
        let part_path = partial_upload_path(dir.path(), pack.id);
        let other = dir.path().join("authorized_keys");
        assert!(write_pack(&part_path, &pack).is_err(), "it is not made");
        fs_err::write(&other, "").expect("writes");
        assert!(write_pack(&other, &pack).is_err(), "of another name");
        fs_err::os::unix::fs::symlink(&other, &part_path).expect("links");
        assert!(write_pack(&part_path, &pack).is_err(), "a link");
        fs_err::remove_file(&part_path).expect("removes");
        nix::unistd::mkfifo(&part_path, nix::sys::stat::Mode::S_IRWXU).expect("makes a pipe");
        assert!(write_pack(&part_path, &pack).is_err(), "a pipe");
        fs_err::remove_file(&part_path).expect("removes");
        fs_err::write(&part_path, "mine").expect("writes");
        assert!(write_pack(&part_path, &pack).is_err(), "not empty");
        assert_eq!(fs_err::read(&part_path).expect("reads"), b"mine");
        assert_eq!(fs_err::read(&other).expect("reads"), b"");
        fs_err::write(&part_path, "").expect("writes");
        write_pack(&part_path, &pack).expect("the store's own");
        assert_eq!(fs_err::read(&part_path).expect("reads"), pack.buffers.concat());
    }
}
