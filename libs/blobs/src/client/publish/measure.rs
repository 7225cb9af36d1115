//! Dry run of publishing: chunks the files and asks the store which chunks it lacks, but uploads
//! nothing.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::super::packer::{UploadUnit, pack_for_upload};
use super::super::reader::ChunkedFile;
use super::super::{ProgressMeter, TransferError};
use super::{Uploader, files_in_tree, total_bytes};
use crate::chunk::Chunk;
use crate::files::{FileListing, SkippedEntry, scan_code, scan_user_path};
use crate::tree::RelPath;

/// The result of a dry run of publishing a tree.
#[derive(Debug, Clone)]
pub struct MeasuredTree {
    /// The root digest that the tree would have.
    pub root: Digest,
    /// The files, sorted by path.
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

impl Uploader {
    /// Measures what [`Uploader::snapshot_code`] would publish.
    pub async fn measure_code(&self, dir: &Path) -> Result<MeasuredTree, TransferError> {
        let (dir, limits) = (dir.to_owned(), self.limits);
        self.measure(blocking(move || scan_code(&dir, limits)).await??).await
    }

    /// Measures what [`Uploader::publish_user_path`] would publish.
    pub async fn measure_user_path(&self, path: &Path) -> Result<MeasuredTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        self.measure(blocking(move || scan_user_path(&path, limits)).await??).await
    }

    async fn measure(&self, listing: FileListing) -> Result<MeasuredTree, TransferError> {
        let meter = ProgressMeter::new(
            listing.files.len() as u64,
            listing.bytes(),
            self.on_progress.clone(),
        );
        let listing = Arc::new(listing);
        let tree_node_ids = OnceLock::new();
        let (unchanged, to_read) = self.split_unchanged(&listing, &meter).await?;

        let (chunks_tx, chunks_rx) = mpsc::channel(8);
        let (missing_tx, mut missing_rx) = mpsc::channel::<Vec<Chunk>>(4);
        let (counted_tx, counted_rx) = mpsc::channel(4);
        let (units_tx, mut units_rx) = mpsc::channel(2);

        let counting_missing = async move {
            let mut bytes = 0;
            while let Some(batch) = missing_rx.recv().await {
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

        let reading =
            self.read_files(&listing, unchanged, to_read, &meter, chunks_tx, &tree_node_ids);
        let filtering = self.filter_missing(chunks_rx, missing_tx, &tree_node_ids);
        let ((chunked_files, root), _, missing_bytes, (), packed_bytes) =
            futures::try_join!(reading, filtering, counting_missing, packing, counting_packed)?;

        let bytes = chunked_files
            .iter()
            .flat_map(|file| &file.chunks)
            .map(|chunk| u64::from(chunk.len))
            .sum();
        let to_measured = |(path, file): (RelPath, &ChunkedFile)| MeasuredFile {
            path,
            executable: listing.files[file.index].executable,
            chunks: file.chunks.iter().map(|chunk| chunk.id).collect(),
        };
        let files = files_in_tree(&listing, &chunked_files).map(|entry| entry.map(to_measured));
        let mut files = files.collect::<Result<Vec<_>, _>>()?;
        files.sort_by(|a, b| a.path.as_str().cmp(b.path.as_str()));
        let skipped = listing.skipped.clone();
        Ok(MeasuredTree { root, files, bytes, missing_bytes, packed_bytes, skipped })
    }
}
