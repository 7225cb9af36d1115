//! Writes the packs of a dataset of terabytes without its file data.
//!
//! Directory nodes and chunk lists are real. The packs of file data are sparse files with a real
//! index, which take 12 KiB of disk each. Their chunks have made-up digests and cannot be read.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use runyard_blobs::pack::{PACK_BYTES_TARGET, PackBuilder, PackId};
use runyard_blobs::tree::{ContentRef, TreeBuilder};
use runyard_blobs::{Chunk, ChunkRef, RelPath};
use runyard_types::Digest;

use crate::BenchError;

/// About the chunker's average for random data, and a whole number of disk blocks.
const CHUNK_BYTES: u32 = 23 * 4096;
/// These make a pack of the usual size, whose index fills two disk blocks.
const PACK_CHUNKS: u64 = 180;
/// These make a file of about 100 MB.
const FILE_PACKS: u64 = 6;
const FILES_PER_DIR: u64 = 1_000;
const LIVE_PACKS_PER_GARBAGE_PACK: u64 = 100;
const PACK_HEADER: &[u8] = b"RYPACK\x01\0";
const PACK_END: &[u8] = b"\x01\0RYPEND";

pub(super) struct GeneratedStore {
    pub(super) root: Digest,
    /// The tree has the chunks with lower numbers. Those from here to `all_chunks` are garbage.
    pub(super) live_chunks: u64,
    pub(super) all_chunks: u64,
}

/// Writes a tree of `terabytes` of distinct chunks, and some garbage, to the packs directory `dir`.
pub(super) fn generate(dir: &Path, terabytes: f64) -> Result<GeneratedStore, BenchError> {
    std::fs::create_dir_all(dir)?;
    let file_bytes = FILE_PACKS * PACK_CHUNKS * u64::from(CHUNK_BYTES);
    let files = (terabytes * 1e12 / file_bytes as f64).ceil().max(1.0) as u64;

    let (mut tree, mut nodes) = (TreeBuilder::new(), PackBuilder::new()?);
    for file in 0..files {
        let (mut chunks, mut lists) = (Vec::new(), Vec::new());
        for pack in file * FILE_PACKS..(file + 1) * FILE_PACKS {
            chunks.extend(write_sparse_pack(dir, pack)?);
        }
        let path = RelPath::parse(&format!("part-{:04}/shard-{file:07}", file / FILES_PER_DIR))?;
        tree.add_content(&path, false, ContentRef::from_chunks(&chunks, &mut lists)?)?;
        add_nodes(dir, &mut nodes, &lists)?;
    }
    let tree = tree.finish()?;
    add_nodes(dir, &mut nodes, &tree.chunks)?;
    write_pack(dir, &mut nodes)?;

    let live_packs = files * FILE_PACKS;
    let all_packs = live_packs + live_packs.div_ceil(LIVE_PACKS_PER_GARBAGE_PACK);
    for pack in live_packs..all_packs {
        write_sparse_pack(dir, pack)?;
    }
    let (live_chunks, all_chunks) = (live_packs * PACK_CHUNKS, all_packs * PACK_CHUNKS);
    Ok(GeneratedStore { root: tree.root, live_chunks, all_chunks })
}

/// Returns a distinct digest for each number. Its first 8 bytes are uniform (SplitMix64), so digests
/// sort like real ones. The others are zero, so chunk lists take little disk.
pub(super) fn chunk_id(number: u64) -> Digest {
    let mut bits = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&(bits ^ (bits >> 31)).to_be_bytes());
    Digest::from_bytes(bytes)
}

/// Writes a pack in the format of [`runyard_blobs::pack`], with a hole for its data.
fn write_sparse_pack(dir: &Path, pack: u64) -> Result<Vec<ChunkRef>, BenchError> {
    let (mut chunks, mut index) = (Vec::new(), Vec::<u8>::new());
    let mut offset = PACK_HEADER.len() as u32;
    for number in pack * PACK_CHUNKS..(pack + 1) * PACK_CHUNKS {
        // The first chunk is shorter by the header, so that the index starts at a disk block.
        let (id, len) = (chunk_id(number), CHUNK_BYTES - offset % CHUNK_BYTES);
        let raw_encoding = 0;
        index.extend_from_slice(id.as_bytes());
        index.extend_from_slice([offset, len, len].map(u32::to_le_bytes).as_flattened());
        index.push(raw_encoding);
        chunks.push(ChunkRef { id, len });
        offset += len;
    }

    let footer = [offset, PACK_CHUNKS as u32, crc32c::crc32c(&index)].map(u32::to_le_bytes);
    let file = File::create(dir.join(format!("{}.pack", PackId::for_pack_index(&index))))?;
    file.write_all_at(PACK_HEADER, 0)?;
    file.write_all_at(
        &[index.as_slice(), footer.as_flattened(), PACK_END].concat(),
        offset.into(),
    )?;
    Ok(chunks)
}

fn add_nodes(dir: &Path, builder: &mut PackBuilder, nodes: &[Chunk]) -> Result<(), BenchError> {
    for node in nodes {
        while builder.stored_bytes() >= PACK_BYTES_TARGET || !builder.push(node) {
            write_pack(dir, builder)?;
        }
    }
    Ok(())
}

fn write_pack(dir: &Path, builder: &mut PackBuilder) -> std::io::Result<()> {
    let pack = builder.finish();
    std::fs::write(dir.join(format!("{}.pack", pack.id)), pack.buffers.concat())
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;
    use runyard_types::ProjectName;

    use super::*;

    #[test]
    fn store_finds_the_generated_tree_complete() {
        let dir = tempfile::tempdir().expect("a folder");
        drop(BlobStore::open(dir.path()).expect("a store"));
        let tree = generate(&dir.path().join("projects/default/packs"), 0.0002).expect("written");
        let store = BlobStore::open(dir.path()).expect("a store");
        assert!(store.has_tree(&ProjectName::default_project(), tree.root).expect("checked"));
    }
}
