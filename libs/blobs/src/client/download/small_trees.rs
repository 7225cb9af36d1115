//! Downloads many small trees with as few requests as one of them takes.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bytes::Bytes;
use runyard_transport::task::blocking;
use runyard_types::Digest;

use super::{Downloader, create_links};
use crate::client::TransferError;
use crate::files::{RootDir, check_name_clashes};
use crate::tree::{FileEntry, RelPath, TreeError, TreeListing, TreeWalk};

impl Downloader {
    /// Writes the trees at `roots` into `dest/0`, `dest/1` and so on. All of their listings are in
    /// memory at once. Fails like [`Self::fetch`].
    pub async fn fetch_numbered(&self, roots: &[Digest], dest: &Path) -> Result<(), TransferError> {
        let (listings, owned_dest) = (self.listings(roots).await?, dest.to_owned());
        let create_roots = move || -> Result<Vec<TreeListing>, TransferError> {
            for (number, listing) in listings.iter().enumerate() {
                check_name_clashes(&owned_dest, listing.entry_paths())?;
                RootDir::create(&owned_dest.join(number.to_string()))?;
            }
            Ok(listings)
        };
        let listings = blocking(create_roots).await??;

        let (mut dirs, mut entries) = (Vec::new(), Vec::new());
        for (number, listing) in listings.iter().enumerate() {
            for dir in &listing.dirs {
                dirs.push(numbered(number, dir)?);
            }
            for file in &listing.files {
                entries.push(FileEntry { path: numbered(number, &file.path)?, ..*file });
            }
        }
        let files = self.expand_files(&entries).await?;
        let files: Vec<_> = files.iter().collect();
        self.fetch_files(&files, dirs, dest).await?;

        for (number, listing) in listings.iter().enumerate() {
            create_links(listing, &RelPath::default(), &dest.join(number.to_string())).await?;
        }
        Ok(())
    }

    /// Fetches the directories of several trees, with one request for each level.
    async fn listings(&self, roots: &[Digest]) -> Result<Vec<TreeListing>, TransferError> {
        let mut walks: Vec<TreeWalk> = roots.iter().map(|root| self.start_walk(*root)).collect();
        loop {
            let needed: Vec<Vec<Digest>> = walks.iter().map(TreeWalk::needed_chunks).collect();
            let distinct: BTreeSet<Digest> = needed.iter().flatten().copied().collect();
            if distinct.is_empty() {
                return Ok(walks.into_iter().map(TreeWalk::finish).collect());
            }

            let distinct: Vec<Digest> = distinct.into_iter().collect();
            let nodes = self.fetch_nodes(distinct).await?;
            for (walk, ids) in walks.iter_mut().zip(needed) {
                let own_nodes: HashMap<Digest, Bytes> =
                    ids.into_iter().filter_map(|id| Some((id, nodes.get(&id)?.clone()))).collect();
                walk.supply_chunks(&own_nodes)?;
            }
        }
    }
}

fn numbered(number: usize, path: &RelPath) -> Result<RelPath, TreeError> {
    Ok(RelPath::parse(&format!("{number}/{path}"))?)
}
