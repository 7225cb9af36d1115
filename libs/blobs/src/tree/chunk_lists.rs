//! Reads the chunk lists of files, one list at a time.

use std::collections::HashMap;

use bytes::Bytes;
use runyard_types::Digest;

use super::content::decode_chunk_list;
use super::walk::{malformed, supplied_chunk};
use super::{ContentRef, FileEntry, LIST_ENTRIES_MAX, TreeError, TreeFile};
use crate::chunk::ChunkRef;

/// A synchronous source of verified chunks.
pub trait ChunkSource {
    /// The error returned when a chunk cannot be read.
    type Error: From<TreeError>;
    /// Returns a chunk's data.
    fn chunk(&self, id: &Digest) -> Result<Bytes, Self::Error>;
}

impl ChunkSource for HashMap<Digest, Bytes> {
    type Error = TreeError;

    fn chunk(&self, id: &Digest) -> Result<Bytes, TreeError> {
        supplied_chunk(self, *id)
    }
}

/// Limits the list entries that are read, because a few lists can refer to billions of chunks.
#[derive(Debug, Clone)]
pub struct ChunkBudget {
    limit: u64,
    used: u64,
}

impl ChunkBudget {
    pub fn new(limit: u64) -> Self {
        Self { limit, used: 0 }
    }

    pub(crate) fn spend(&mut self, entries: usize) -> Result<(), TreeError> {
        self.used = self.used.saturating_add(entries as u64);
        if self.used > self.limit {
            let unit = "chunks that this host holds in memory";
            return Err(TreeError::TooLarge { unit, limit: self.limit });
        }
        Ok(())
    }
}

/// Passes the chunks of `content` to `visit` in order, one list at a time.
pub fn for_each_chunk_list<S: ChunkSource>(
    source: &S,
    content: ContentRef,
    budget: &mut ChunkBudget,
    mut visit: impl FnMut(&[ChunkRef]),
) -> Result<(), S::Error> {
    let invalid = malformed(content.id);
    if content.list_levels == 0 {
        match u32::try_from(content.size) {
            Ok(0) => {}
            Ok(len) => visit(&[ChunkRef { id: content.id, len }]),
            Err(_) => return Err(invalid("size is too large for a single chunk").into()),
        }
        return Ok(());
    }

    let (mut unread, mut size) = (vec![(content.id, content.list_levels)], 0_u64);
    while let Some((id, list_levels)) = unread.pop() {
        let parts = decode_chunk_list(&source.chunk(&id)?).map_err(malformed(id))?;
        // Only a file's last list has a reason to be short. This bounds the number of reads.
        budget.spend(parts.len().max(if unread.is_empty() { 0 } else { LIST_ENTRIES_MAX }))?;
        if list_levels > 1 {
            unread.extend(parts.iter().rev().map(|part| (part.id, list_levels - 1)));
        } else {
            size = size.saturating_add(parts.iter().map(|part| u64::from(part.len)).sum());
            visit(&parts);
        }
    }

    if size != content.size {
        return Err(invalid("chunk lengths do not add up to the size").into());
    }
    Ok(())
}

impl FileEntry {
    /// Returns the file with its chunks, which are read from its lists.
    pub fn expand<S: ChunkSource>(
        &self,
        source: &S,
        budget: &mut ChunkBudget,
    ) -> Result<TreeFile, S::Error> {
        let mut chunks = Vec::new();
        for_each_chunk_list(source, self.chunks, budget, |list| chunks.extend_from_slice(list))?;
        chunks.shrink_to_fit();
        Ok(TreeFile {
            path: self.path.clone(),
            executable: self.executable,
            size: self.size,
            chunks,
        })
    }
}
