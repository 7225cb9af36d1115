//! Fetches a tree's directories, and the chunk lists of only those files that are needed.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bytes::Bytes;
use runyard_types::Digest;

use super::Downloader;
use crate::client::TransferError;
use crate::tree::{
    ChunkBudget, FileEntry, Tree, TreeFile, TreeLimits, TreeListing, TreeWalk, decode_refs,
};

/// The size of the files whose lists are fetched together. Those lists take about 25 MB.
const BATCH_BYTES: u64 = 64 << 30;

impl Downloader {
    /// Allows as many chunks in memory as files can have that fill the disk of `dir`. A malicious tree
    /// then costs no more than the largest real one.
    #[must_use]
    pub fn for_disk_of(mut self, dir: &Path) -> Self {
        let dir = Path::new(".").join(dir);
        let disk = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
        let bytes = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        self.limits.entries = TreeLimits::default().entries_with_chunks(bytes);
        self
    }

    /// Fetches the directories of the tree at `root`.
    pub async fn listing(&self, root: Digest) -> Result<TreeListing, TransferError> {
        let mut walk = self.start_walk(root);
        loop {
            let needed_ids = walk.needed_chunks();
            if needed_ids.is_empty() {
                return Ok(walk.finish());
            }
            walk.supply_chunks(&self.fetch_nodes(needed_ids).await?)?;
        }
    }

    pub(super) fn start_walk(&self, root: Digest) -> TreeWalk {
        let entries = self.limits.entries.min(TreeLimits::default().entries);
        TreeWalk::new(root, TreeLimits { entries, ..self.limits })
    }

    /// Fetches the directories and all chunk lists of the tree at `root`.
    pub async fn tree(&self, root: Digest) -> Result<Tree, TransferError> {
        self.expand(self.listing(root).await?).await
    }

    /// Fetches the chunk lists of the files in `listing`.
    pub async fn expand(&self, listing: TreeListing) -> Result<Tree, TransferError> {
        let files = self.expand_files(&listing.files).await?;
        Ok(listing.with_files(files))
    }

    /// Fetches the chunk lists of `entries`.
    pub async fn expand_files(
        &self,
        mut entries: &[FileEntry],
    ) -> Result<Vec<TreeFile>, TransferError> {
        let mut budget = ChunkBudget::new(self.limits.entries);
        let mut files = Vec::with_capacity(entries.len());
        while let Some(batch) = take_batch(&mut entries) {
            let lists = self.fetch_lists(batch, budget.clone()).await?;
            for entry in batch {
                files.push(entry.expand(&lists, &mut budget)?);
            }
        }
        Ok(files)
    }

    /// Returns those of `entries` of which the store has every chunk.
    pub async fn stored_files(
        &self,
        mut entries: &[FileEntry],
    ) -> Result<Vec<FileEntry>, TransferError> {
        let mut stored = Vec::new();
        while let Some(batch) = take_batch(&mut entries) {
            let files = self.expand_files(batch).await?;
            let ids = Vec::from_iter(files.iter().flat_map(|file| &file.chunks).map(|it| it.id));
            let missing = BTreeSet::from_iter(self.remote.find_missing(&ids).await?);
            for (entry, file) in batch.iter().zip(files) {
                if !file.chunks.iter().any(|chunk| missing.contains(&chunk.id)) {
                    stored.push(entry.clone());
                }
            }
        }
        Ok(stored)
    }

    async fn fetch_lists(
        &self,
        entries: &[FileEntry],
        mut budget: ChunkBudget,
    ) -> Result<HashMap<Digest, Bytes>, TransferError> {
        let (mut lists, mut ids) = (HashMap::new(), BTreeSet::new());
        for list_levels in [2, 1] {
            // A malformed list is reported when its file is expanded.
            for outer in lists.values().filter_map(decode_refs) {
                budget.spend(outer.len())?;
                ids.extend(outer.iter().map(|inner| inner.id));
            }
            ids.extend(
                entries
                    .iter()
                    .filter(|it| it.chunks.list_levels == list_levels)
                    .map(|it| it.chunks.id),
            );
            if !ids.is_empty() {
                lists.extend(self.fetch_nodes(Vec::from_iter(std::mem::take(&mut ids))).await?);
            }
        }
        Ok(lists)
    }
}

/// Splits off the first files of up to [`BATCH_BYTES`], or one larger file.
fn take_batch<'a>(entries: &mut &'a [FileEntry]) -> Option<&'a [FileEntry]> {
    let mut bytes = 0_u64;
    let fits = |entry: &&FileEntry| {
        bytes = bytes.saturating_add(entry.size);
        bytes <= BATCH_BYTES
    };
    let count = entries.iter().take_while(fits).count();
    entries.split_off(..count.max(1))
}
