//! Dry run of publishing: chunks the files and asks the store which chunks it lacks, but uploads
//! nothing.

use std::path::Path;
use std::sync::Arc;

use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::super::packer::{UploadUnit, pack_for_upload};
use super::super::{ProgressMeter, TransferError};
use super::{TreeNodes, Uploader, content_bytes, files_in_tree, total_bytes};
use crate::chunk::Chunk;
use crate::files::{FileListing, SkippedEntry, scan_user_path};
use crate::tree::{ContentReader, RelPath, TreeLimits};

/// The result of a dry run of publishing a tree.
#[derive(Debug, Clone)]
pub struct MeasuredTree {
    /// The root digest that the tree would have.
    pub root: Digest,
    /// The files of a code snapshot, sorted by path. Empty for other trees.
    pub files: Vec<MeasuredFile>,
    /// Total size of all files in bytes.
    pub bytes: u64,
    /// Uncompressed size of the chunks that the store lacks.
    pub missing_bytes: u64,
    /// Bytes that would be uploaded and stored for the missing chunks.
    pub packed_bytes: u64,
    /// Entries that a code snapshot omits because they are not regular files.
    pub skipped: Vec<SkippedEntry>,
}

/// A file in a `MeasuredTree`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeasuredFile {
    pub path: RelPath,
    pub executable: bool,
    /// The file's chunks, in order.
    pub chunks: Vec<Digest>,
}

/// A Bloom filter of at most 128 MiB. In a dry run the store cannot report a duplicate that is far from
/// its original. A false positive only lowers the result, so it never makes a quota check fail.
struct CountedChunks(Vec<u64>);

impl CountedChunks {
    fn new(listing: &FileListing) -> Self {
        let words = listing.files.len() as u64 + (listing.bytes() >> 15);
        Self(vec![0; words.clamp(1 << 16, 1 << 24) as usize])
    }

    /// Returns whether `id` is certainly new.
    fn insert(&mut self, id: &Digest) -> bool {
        let [a, b, c, d, rest @ ..] = *id.as_bytes();
        let index = u32::from_le_bytes([a, b, c, d]) as usize % self.0.len();
        let bits = rest[..6].iter().fold(0_u64, |bits, byte| bits | (1 << (byte % 64)));
        let is_new = self.0[index] & bits != bits;
        self.0[index] |= bits;
        is_new
    }
}

impl Uploader {
    /// Measures what [`Uploader::snapshot_code`] would publish.
    pub async fn measure_code(&self, dir: &Path) -> Result<MeasuredTree, TransferError> {
        self.measure_listing(Arc::new(self.list_code(dir).await?), /* is_code */ true).await
    }

    /// Measures what [`Uploader::publish_user_path`] would publish.
    pub async fn measure_user_path(&self, path: &Path) -> Result<MeasuredTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        self.measure(Arc::new(blocking(move || scan_user_path(&path, limits)).await??)).await
    }

    /// Measures what [`Uploader::publish`] would publish.
    pub async fn measure(&self, listing: Arc<FileListing>) -> Result<MeasuredTree, TransferError> {
        self.measure_listing(listing, /* is_code */ false).await
    }

    async fn measure_listing(
        &self,
        listing: Arc<FileListing>,
        is_code: bool,
    ) -> Result<MeasuredTree, TransferError> {
        listing.check_tree_limits(&TreeLimits::default())?;
        let meter = ProgressMeter::new(
            listing.files.len() as u64,
            listing.bytes(),
            self.on_progress.clone(),
        );
        let mut counted = CountedChunks::new(&listing);
        let nodes = Arc::new(TreeNodes::new(/* keeps_data */ is_code));

        let (chunks_tx, chunks_rx) = mpsc::channel(8);
        let (missing_tx, mut missing_rx) = mpsc::channel::<Vec<Chunk>>(4);
        let (counted_tx, counted_rx) = mpsc::channel(4);
        let (units_tx, mut units_rx) = mpsc::channel(2);

        let counting_missing = async move {
            let mut bytes = 0;
            while let Some(mut batch) = missing_rx.recv().await {
                batch.retain(|chunk| counted.insert(&chunk.id));
                bytes += total_bytes(&batch) as u64;
                counted_tx.send(batch).await.map_err(|_| TransferError::Aborted)?;
            }
            Ok(bytes)
        };

        let packing = async { blocking(move || pack_for_upload(counted_rx, &units_tx)).await? };
        let counting_packed = async {
            let mut bytes = 0;
            while let Some(unit) = units_rx.recv().await {
                bytes += match unit {
                    UploadUnit::Pack(pack) => pack.size,
                    UploadUnit::Loose(chunks) => total_bytes(&chunks) as u64,
                };
            }
            Ok(bytes)
        };

        let reading = self.read_files(&listing, &meter, chunks_tx, &nodes);
        let filtering = self.filter_missing(chunks_rx, missing_tx, &nodes);
        let (tree, _, missing_bytes, (), packed_bytes) =
            futures::try_join!(reading, filtering, counting_missing, packing, counting_packed)?;

        let (bytes, mut files) = (content_bytes(&tree.files), Vec::new());
        for entry in files_in_tree(&listing, &tree.files).take_while(|_| is_code) {
            let (path, file) = entry?;
            let chunks = ContentReader::new(file.content).into_chunk_ids(&*nodes.added())?;
            files.push(MeasuredFile {
                path,
                executable: listing.files[file.index].executable,
                chunks,
            });
        }
        files.sort_by(|a, b| a.path.as_str().cmp(b.path.as_str()));
        let skipped = listing.skipped.clone();
        Ok(MeasuredTree { root: tree.root, files, bytes, missing_bytes, packed_bytes, skipped })
    }
}
