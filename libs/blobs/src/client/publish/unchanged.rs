//! Finds the files that need not be read: the stat cache knows their chunks, and the store has them.

use std::collections::HashSet;
use std::sync::Arc;

use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;

use crate::chunk::Chunk;
use crate::client::chunk_batch::{ChunkBatch, TreeNodes};
use crate::client::reader::ChunkedFile;
use crate::client::{RemoteStore, TransferError};
use crate::files::{FileListing, StatCache};
use crate::tree::ContentBuilder;

/// The number of chunks that are looked up in the store together.
const LOOKUP_CHUNKS: usize = 1 << 16;

/// Returns the unchanged files in the listing's order, and adds their chunk lists to `nodes`.
pub(super) async fn find_unchanged(
    remote: &RemoteStore,
    listing: Arc<FileListing>,
    cache: Arc<StatCache>,
    nodes: Arc<TreeNodes>,
    chunks_tx: mpsc::Sender<Vec<Chunk>>,
) -> Result<Vec<ChunkedFile>, TransferError> {
    let (lookups_tx, mut lookups_rx) = mpsc::channel(1);
    let read = move || read_cached(&listing, &cache, &nodes, &chunks_tx, &lookups_tx);
    let reading = async { blocking(read).await? };

    let looking_up = async move {
        let mut incomplete: HashSet<usize> = HashSet::new();
        while let Some(chunks) = lookups_rx.recv().await {
            let mut ids: Vec<Digest> = chunks.iter().map(|(id, _)| *id).collect();
            ids.dedup();
            let missing: HashSet<Digest> = remote.find_missing(&ids).await?.into_iter().collect();
            incomplete.extend(chunks.iter().filter(|(id, _)| missing.contains(id)).map(|it| it.1));
        }
        Ok::<_, TransferError>(incomplete)
    };

    // A failed lookup comes first, because it also aborts the reading.
    let (incomplete, mut files) = futures::try_join!(looking_up, reading)?;
    files.retain(|file| !incomplete.contains(&file.index));
    Ok(files)
}

/// Returns the files that `cache` knows. Sends their chunks to `lookups_tx` in sorted batches, each
/// chunk with its file's position.
fn read_cached(
    listing: &FileListing,
    cache: &StatCache,
    nodes: &TreeNodes,
    chunks_tx: &mpsc::Sender<Vec<Chunk>>,
    lookups_tx: &mpsc::Sender<Vec<(Digest, usize)>>,
) -> Result<Vec<ChunkedFile>, TransferError> {
    let look_up = |mut chunks: Vec<(Digest, usize)>| {
        chunks.sort_unstable_by_key(|(id, _)| *id);
        lookups_tx.blocking_send(chunks).map_err(|_| TransferError::Aborted)
    };
    let mut batch = ChunkBatch::new(chunks_tx);
    let (mut files, mut unchecked, mut lists) = (Vec::new(), Vec::new(), Vec::new());

    'files: for (index, scanned) in listing.files.iter().enumerate() {
        let Some(parts) = cache.get(&scanned.path, &scanned.stat) else { continue };
        let mut builder = ContentBuilder::default();
        for chunks in parts {
            let Some(chunks) = chunks else { continue 'files };
            builder.extend(&chunks, &mut lists);
            nodes.add(&mut lists, &mut batch)?;

            unchecked.extend(chunks.iter().map(|chunk| (chunk.id, index)));
            if unchecked.len() >= LOOKUP_CHUNKS {
                look_up(std::mem::take(&mut unchecked))?;
            }
        }
        files.push(ChunkedFile { index, content: builder.finish(&mut lists)? });
        nodes.add(&mut lists, &mut batch)?;
    }

    look_up(unchecked)?;
    Ok(files)
}
