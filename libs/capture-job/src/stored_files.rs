//! Edits a stored tree, and transfers only the files that are read or written.

use std::collections::BTreeMap;

use bytes::Bytes;
use runyard_blobs::chunk::split_into_chunks;
use runyard_blobs::tree::{
    ChunkBudget, ChunkSource, ContentRef, TreeBuilder, TreeError, TreeLimits, for_each_chunk_list,
    read_listing,
};
use runyard_blobs::{Chunk, RelPath};
use runyard_capture::CaptureError;
use runyard_types::Digest;
use tonic::{Code, Status};

/// Maximum number of chunks in one read, which holds them all in memory.
const READ_CHUNKS_MAX: u64 = 20_000;

/// A project's chunks. Its calls block.
pub trait ChunkStore {
    /// Returns the verified data of each chunk.
    ///
    /// # Errors
    /// Fails with `NOT_FOUND` or `DATA_LOSS` only if a chunk is lost for good.
    fn get(&self, ids: &[Digest]) -> Result<Vec<Bytes>, Status>;

    /// Returns once the chunks are durable.
    fn put(&self, chunks: Vec<Chunk>) -> Result<(), Status>;
}

pub(crate) struct StoredFiles<'a> {
    store: &'a dyn ChunkStore,
    pub(crate) entries: BTreeMap<String, ContentRef>,
    /// The chunks written since the last read. They are stored in one call.
    unsent: Vec<Chunk>,
}

impl<'a> StoredFiles<'a> {
    pub(crate) fn open(store: &'a dyn ChunkStore, root: Option<Digest>) -> Result<Self, Status> {
        let listing = root.map(|root| read_listing(&Nodes(store), root, TreeLimits::default()));
        let listing = listing.transpose().map_err(|error| error.0)?;
        let files = listing.into_iter().flat_map(|listing| listing.files);
        let entries = files.map(|file| (file.path.as_str().to_owned(), file.chunks)).collect();
        Ok(Self { store, entries, unsent: Vec::new() })
    }

    pub(crate) fn read(&mut self, name: &str) -> Result<Vec<u8>, Status> {
        Ok(self.read_many(&[name.to_owned()])?.pop().unwrap_or_default())
    }

    /// Reads the data of several files with one request.
    pub(crate) fn read_many(&mut self, names: &[String]) -> Result<Vec<Vec<u8>>, Status> {
        self.flush()?;
        let (mut ids, mut ranges) = (Vec::new(), Vec::new());
        let mut budget = ChunkBudget::new(READ_CHUNKS_MAX);
        for name in names {
            let content = self.entries.get(name).ok_or_else(|| Status::not_found(name.as_str()))?;
            let start = ids.len();
            for_each_chunk_list(&Nodes(self.store), *content, &mut budget, |list| {
                ids.extend(list.iter().map(|chunk| chunk.id));
            })
            .map_err(|error| error.0)?;
            ranges.push(start..ids.len());
        }

        let chunks = self.store.get(&ids)?;
        Ok(ranges.into_iter().map(|range| chunks[range].concat()).collect())
    }

    pub(crate) fn write(&mut self, name: &str, bytes: Vec<u8>) -> Result<(), Status> {
        let mut chunks = split_into_chunks(bytes.into());
        let references = Vec::from_iter(chunks.iter().map(Chunk::reference));
        let content = ContentRef::from_chunks(&references, &mut chunks).map_err(internal)?;
        self.unsent.extend(chunks);
        self.entries.insert(name.to_owned(), content);
        Ok(())
    }

    /// Stores the tree, and returns its root.
    pub(crate) fn finish(&mut self) -> Result<Digest, Status> {
        let (mut builder, is_executable) = (TreeBuilder::new(), false);
        for (name, content) in &self.entries {
            let path = RelPath::parse(name).map_err(internal)?;
            builder.add_content(&path, is_executable, *content).map_err(internal)?;
        }

        let tree = builder.finish().map_err(internal)?;
        self.unsent.extend(tree.chunks);
        self.flush()?;
        Ok(tree.root)
    }

    fn flush(&mut self) -> Result<(), Status> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        // A failed write must not be reported as a lost file, which a job would skip.
        let stored = self.store.put(std::mem::take(&mut self.unsent));
        stored.map_err(|status| if is_loss(&status) { internal(status.message()) } else { status })
    }
}

/// Reads directories and chunk lists.
struct Nodes<'a>(&'a dyn ChunkStore);

struct NodeError(Status);

impl From<TreeError> for NodeError {
    fn from(error: TreeError) -> Self {
        Self(Status::data_loss(error.to_string()))
    }
}

impl ChunkSource for Nodes<'_> {
    type Error = NodeError;

    fn chunk(&self, id: &Digest) -> Result<Bytes, NodeError> {
        Ok(self.0.get(&[*id]).map_err(NodeError)?.pop().unwrap_or_default())
    }
}

pub(crate) fn is_loss(status: &Status) -> bool {
    matches!(status.code(), Code::NotFound | Code::DataLoss)
}

/// Returns `None` for data that is lost, and fails for data that may be readable later.
pub(crate) fn unless_lost<T>(read: Result<T, Status>) -> Result<Option<T>, Status> {
    match read {
        Err(status) if is_loss(&status) => Ok(None),
        read => read.map(Some),
    }
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

pub(crate) fn capture_status(error: CaptureError) -> Status {
    if error.is_bad_input() {
        Status::invalid_argument(error.to_string())
    } else {
        Status::data_loss(error.to_string())
    }
}
