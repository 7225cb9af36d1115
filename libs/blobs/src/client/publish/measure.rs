//! Dry run of publishing: chunks the files and asks the store which chunks it lacks, but uploads
//! nothing.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use runyard_types::Digest;
use tokio::sync::mpsc;

use super::super::packer::{UploadUnit, pack};
use super::super::reader::ChunkedFile;
use super::super::{ProgressMeter, TransferError, blocking};
use super::{Uploader, bytes_of, in_tree};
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
        let scan = move || Ok(scan_code(&dir, limits)?);
        self.measure(blocking(scan).await?).await
    }

    /// Measures what [`Uploader::publish_user_path`] would publish.
    pub async fn measure_user_path(&self, path: &Path) -> Result<MeasuredTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        let scan = move || Ok(scan_user_path(&path, limits)?);
        self.measure(blocking(scan).await?).await
    }

    async fn measure(&self, listing: FileListing) -> Result<MeasuredTree, TransferError> {
        let meter =
            ProgressMeter::new(listing.files.len() as u64, listing.bytes(), self.told.clone());
        let (listing, nodes) = (Arc::new(listing), OnceLock::new());
        let (known, unread) = self.split(&listing, &meter).await?;
        let (chunks, to_filter) = mpsc::channel(8);
        let (missing, mut lacking) = mpsc::channel::<Vec<Chunk>>(4);
        let (counted, to_pack) = mpsc::channel(4);
        let (parcels, mut packed) = mpsc::channel(2);
        let counting = async move {
            let mut bytes = 0;
            while let Some(batch) = lacking.recv().await {
                bytes += bytes_of(&batch) as u64;
                counted.send(batch).await.map_err(|_| TransferError::Stopped)?;
            }
            Ok(bytes)
        };
        let packing = blocking(move || pack(to_pack, &parcels));
        let weighing = async {
            let mut bytes = 0;
            while let Some(parcel) = packed.recv().await {
                bytes += match parcel {
                    UploadUnit::Pack(pack) => pack.size,
                    UploadUnit::Loose(chunks) => bytes_of(&chunks) as u64,
                };
            }
            Ok(bytes)
        };
        let reading = self.read(&listing, known, unread, &meter, chunks, &nodes);
        let filtering = self.filter(to_filter, missing, &nodes);
        let ((read, root), _, missing_bytes, (), packed_bytes) =
            futures::try_join!(reading, filtering, counting, packing, weighing)?;
        let bytes = read.iter().flat_map(|file| &file.chunks).map(|c| u64::from(c.len)).sum();
        let measured = |(path, file): (RelPath, &ChunkedFile)| MeasuredFile {
            path,
            executable: listing.files[file.index].executable,
            chunks: file.chunks.iter().map(|chunk| chunk.id).collect(),
        };
        let files = in_tree(&listing, &read).map(|placed| placed.map(measured));
        let mut files = files.collect::<Result<Vec<_>, _>>()?;
        files.sort_by(|a, b| a.path.as_str().cmp(b.path.as_str()));
        let skipped = listing.skipped.clone();
        Ok(MeasuredTree { root, files, bytes, missing_bytes, packed_bytes, skipped })
    }
}
