//! Passes chunks from blocking threads to an upload.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::TransferError;
use crate::chunk::Chunk;

/// Chunks are forwarded in batches of about this many bytes.
pub(super) const BATCH_BYTES: usize = 1 << 20;
pub(super) const BATCH_CHUNKS: usize = 512;
/// The size above which collected tree nodes are sent.
const UNSENT_NODE_BYTES_MAX: usize = 16 << 20;

pub(super) struct ChunkBatch<'a> {
    out: &'a mpsc::Sender<Vec<Chunk>>,
    chunks: Vec<Chunk>,
    bytes: usize,
}

impl<'a> ChunkBatch<'a> {
    pub(super) fn new(out: &'a mpsc::Sender<Vec<Chunk>>) -> Self {
        Self { out, chunks: Vec::new(), bytes: 0 }
    }

    pub(super) fn push(&mut self, chunk: Chunk) -> Result<(), TransferError> {
        self.bytes += chunk.data.len();
        self.chunks.push(chunk);
        if self.bytes >= BATCH_BYTES || self.chunks.len() >= BATCH_CHUNKS {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), TransferError> {
        self.bytes = 0;
        let chunks = std::mem::take(&mut self.chunks);
        if chunks.is_empty() {
            return Ok(());
        }
        self.out.blocking_send(chunks).map_err(|_| TransferError::Aborted)
    }
}

/// Collects a tree's chunk lists and directory nodes, and sends many at once. They become neighbours
/// in a pack, so reading the tree takes few requests.
#[derive(Debug, Default)]
pub(super) struct TreeNodes {
    keeps_data: bool,
    added: Mutex<HashMap<Digest, Bytes>>,
    /// The nodes that are not sent yet, and their size.
    unsent: Mutex<(Vec<Chunk>, usize)>,
}

impl TreeNodes {
    pub(super) fn new(keeps_data: bool) -> Self {
        Self { keeps_data, ..Self::default() }
    }

    /// Returns all nodes so far. Their data is empty unless it is kept.
    pub(super) fn added(&self) -> MutexGuard<'_, HashMap<Digest, Bytes>> {
        self.added.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the nodes out of `nodes`.
    pub(super) fn add(
        &self,
        nodes: &mut Vec<Chunk>,
        batch: &mut ChunkBatch<'_>,
    ) -> Result<(), TransferError> {
        for node in nodes.drain(..) {
            let data = if self.keeps_data { node.data.clone() } else { Bytes::new() };
            if self.added().insert(node.id, data).is_some() {
                continue;
            }

            let mut unsent = self.unsent.lock().unwrap_or_else(PoisonError::into_inner);
            unsent.1 += node.data.len();
            unsent.0.push(node);
            if unsent.1 > UNSENT_NODE_BYTES_MAX {
                drop(unsent);
                self.flush(batch)?;
            }
        }
        Ok(())
    }

    pub(super) fn flush(&self, batch: &mut ChunkBatch<'_>) -> Result<(), TransferError> {
        let (nodes, _) =
            std::mem::take(&mut *self.unsent.lock().unwrap_or_else(PoisonError::into_inner));
        nodes.into_iter().try_for_each(|node| batch.push(node))?;
        batch.flush()
    }
}
