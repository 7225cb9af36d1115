//! What publishing would send: files are read and cut as for it, the store is asked what it lacks, and
//! nothing goes up.

use std::path::Path;

use runyard_types::Digest;
use tokio::sync::mpsc;

use super::super::packer::{UploadUnit, pack};
use super::super::reader::ChunkedFile;
use super::super::{ProgressMeter, TransferError, blocking};
use super::{Uploader, bytes_of, in_tree};
use crate::chunk::Chunk;
use crate::files::{FileListing, SkippedEntry, scan_code, scan_named};
use crate::tree::RelPath;

/// A tree that was not published.
#[derive(Debug, Clone)]
pub struct MeasuredTree {
    /// The digest that it would have.
    pub root: Digest,
    /// Sorted by path.
    pub files: Vec<MeasuredFile>,
    /// Bytes of all files.
    pub bytes: u64,
    /// Bytes that the store lacks, before they are compressed.
    pub missing_bytes: u64,
    /// What these would take there, and what would be sent.
    pub packed_bytes: u64,
    /// What a code snapshot leaves out because it is no file.
    pub skipped: Vec<SkippedEntry>,
}

/// A file of such a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeasuredFile {
    pub path: RelPath,
    pub executable: bool,
    /// In order.
    pub chunks: Vec<Digest>,
}

impl Uploader {
    /// Measures what [`Uploader::snapshot_code`] would publish.
    pub async fn measure_code(&self, dir: &Path) -> Result<MeasuredTree, TransferError> {
        let (dir, limits) = (dir.to_owned(), self.limits);
        let scan = move || Ok(scan_code(&dir, limits)?);
        self.measure(blocking(scan).await?).await
    }

    /// Measures what [`Uploader::publish_named`] would publish.
    pub async fn measure_named(&self, path: &Path) -> Result<MeasuredTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        let scan = move || Ok(scan_named(&path, limits)?);
        self.measure(blocking(scan).await?).await
    }

    async fn measure(&self, listing: FileListing) -> Result<MeasuredTree, TransferError> {
        let meter =
            ProgressMeter::new(listing.files.len() as u64, listing.bytes(), self.told.clone());
        let (mut cache, known, unread) = self.split(&listing, &meter).await?;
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
        let reading = self.read(&listing, known, unread, &meter, chunks);
        let filtering = self.filter(to_filter, missing);
        let ((read, tree), (), missing_bytes, (), packed_bytes) =
            futures::try_join!(reading, filtering, counting, packing, weighing)?;
        if let Some(file) = &self.stat_cache {
            // What was read now need not be read when it is published.
            self.remember(file, &mut cache, &read);
        }
        let bytes = read.iter().flat_map(|file| &file.chunks).map(|c| u64::from(c.len)).sum();
        let measured = |(path, file): (RelPath, &ChunkedFile)| MeasuredFile {
            path,
            executable: file.found.executable,
            chunks: file.chunks.iter().map(|chunk| chunk.id).collect(),
        };
        let mut files: Vec<_> = in_tree(&listing, &read)?.into_iter().map(measured).collect();
        files.sort_by(|a, b| a.path.as_str().cmp(b.path.as_str()));
        let (root, skipped) = (tree.root, listing.skipped);
        Ok(MeasuredTree { root, files, bytes, missing_bytes, packed_bytes, skipped })
    }
}
