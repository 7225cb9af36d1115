//! Downloads the files of a listing in batches, so that only one batch's chunk lists are in memory.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use runyard_transport::task::blocking;
use tokio_util::sync::CancellationToken;

use super::{Downloader, create_links, dirs_to_create};
use crate::cache::{LARGE_TREE_BYTES_MIN, SharedFiles, content_id};
use crate::client::TransferError;
use crate::client::download_lane::DownloadJob;
use crate::tree::{FileEntry, RelPath, TreeListing};

/// Limits on the files that are handled in one step. A cancelled download leaves no more than one step
/// running in the background.
const BATCH_FILES_MAX: usize = 8_192;
const BATCH_BYTES: u64 = 4 << 30;

impl Downloader {
    /// Writes all of `listing` into `dest`. Fails like [`Self::fetch_tree`].
    pub async fn fetch_listing(
        &self,
        listing: &TreeListing,
        dest: &Path,
    ) -> Result<(), TransferError> {
        let mut dirs = dirs_to_create(listing, &RelPath::default());
        for batch in batches(&listing.files) {
            let files = self.expand_files(batch).await?;
            self.fetch_files(&Vec::from_iter(&files), std::mem::take(&mut dirs), dest).await?;
        }
        self.record_tree(listing).await?;
        create_links(listing, &RelPath::default(), dest).await
    }

    /// Downloads the files of `listing` into the cache, where they can be evicted at any time. It makes
    /// space only from objects last used before `used_before_ms`, and returns `false` if that is too little.
    /// It does not record the tree as cached, so it attracts no task to this node.
    ///
    /// # Cancel safety
    /// A later download continues with whatever has arrived.
    pub async fn prefetch(
        &self,
        listing: &TreeListing,
        used_before_ms: u64,
    ) -> Result<bool, TransferError> {
        let Some(cache) = self.cache.clone() else { return Ok(false) };
        let mut missing = listing.files.clone();
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let plan = blocking(move || {
            let mut seen = HashSet::new();
            missing.retain(|it| {
                it.size > 0
                    && !cancel.is_cancelled()
                    && !cache.refresh(&it.chunks)
                    && seen.insert(it.chunks)
            });
            if cancel.is_cancelled() {
                return None;
            }
            let bytes = missing.iter().map(|file| cache.missing_bytes(&file.chunks)).sum();
            cache.make_space(bytes, used_before_ms).then_some(missing)
        });
        let Some(missing) = plan.await? else { return Ok(false) };

        self.fetch_into_cache(&missing, /* shared */ None).await.map(|()| true)
    }

    /// Downloads `entries`, whose contents differ, into the cache whatever its limit, and adds them to
    /// `shared`.
    pub(in crate::client) async fn fetch_into_cache(
        &self,
        entries: &[FileEntry],
        shared: Option<&Arc<SharedFiles>>,
    ) -> Result<(), TransferError> {
        let Some(cache) = self.cache.as_ref().filter(|_| !entries.is_empty()) else {
            return Ok(());
        };
        for batch in batches(entries) {
            let files = self.expand_files(batch).await?;
            let (remote, mut context) =
                self.prepare(&Vec::from_iter(&files), Vec::new(), &cache.temp_dir()).await?;
            context.shared = shared.cloned();

            let jobs = batch
                .iter()
                .zip(files)
                .map(|(entry, file)| DownloadJob::new(content_id(&entry.chunks), file));
            self.run_jobs(&remote, jobs.collect(), &Arc::new(context)).await?;
        }
        Ok(())
    }

    pub(in crate::client) async fn record_tree(
        &self,
        listing: &TreeListing,
    ) -> Result<(), TransferError> {
        if let Some(cache) = self.cache.clone().filter(|_| listing.bytes() >= LARGE_TREE_BYTES_MIN)
        {
            let (root, files) =
                (listing.root, Vec::from_iter(listing.files.iter().map(|it| it.chunks)));
            blocking(move || cache.record_tree(root, files.iter().copied())).await?;
        }
        Ok(())
    }
}

/// Splits `files` into at least one batch.
pub(in crate::client) fn batches(mut files: &[FileEntry]) -> Vec<&[FileEntry]> {
    let mut batches = Vec::new();
    while !files.is_empty() || batches.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        // Each lane gets a file, however large.
        while count < files.len().min(BATCH_FILES_MAX)
            && (bytes < BATCH_BYTES || count % super::LANES != 0)
        {
            bytes += files[count].size;
            count += 1;
        }
        let (batch, rest) = files.split_at(count);
        batches.push(batch);
        files = rest;
    }
    batches
}
