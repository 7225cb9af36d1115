//! Puts a tree into a workspace without copying its files, which stay in the cache.

use std::collections::HashSet;
use std::os::unix::fs::fchown;
use std::path::Path;
use std::sync::Arc;

use runyard_transport::task::blocking;
use runyard_types::Digest;

use super::download::{batches, create_links, dirs_to_create};
use super::{Downloader, TransferError};
use crate::cache::{PlacedLayout, SharedFiles};
use crate::files::{FileError, PlaceholderLayer, RootDir};
use crate::tree::{FileEntry, RelPath, TreeListing};

/// Fewer placeholders are created faster than they are reused.
const REUSED_FILES_MIN: usize = 500;

/// The workspaces among which a tree's placeholders may be reused.
#[derive(Debug, Clone)]
pub struct ReuseScope {
    pub project: String,
    /// The user and group that own the workspace, unless this process does.
    pub owner: Option<(u32, u32)>,
}

/// A tree on its way into a workspace that shares its files with the cache.
#[derive(Debug)]
pub struct SharedTree<'t> {
    tree: &'t TreeListing,
    shared: Arc<SharedFiles>,
    downloader: Downloader,
    /// One file for each content that the cache lacks.
    missing: Vec<FileEntry>,
    missing_bytes: u64,
}

impl<'t> SharedTree<'t> {
    /// Adds the tree's files that are cached and intact to `shared`.
    pub async fn take_cached(
        tree: &'t TreeListing,
        shared: Arc<SharedFiles>,
        downloader: Downloader,
    ) -> Result<Self, TransferError> {
        let downloader = downloader.with_cache(shared.cache().clone());
        downloader.counter.begin(tree.bytes());

        let (mut missing, mut missing_bytes, mut seen) = (Vec::new(), 0, HashSet::new());
        for batch in batches(&tree.files) {
            let contents = Vec::from_iter(batch.iter().map(|file| file.chunks));
            let (shared, counter) = (shared.clone(), downloader.counter.clone());
            let take = move || {
                Vec::from_iter(contents.iter().map(|content| {
                    let is_cached =
                        content.size == 0 || shared.take_cached(content, &|_| counter.step());
                    (!is_cached).then(|| shared.cache().missing_bytes(content))
                }))
            };
            for (file, lacking) in batch.iter().zip(blocking(take).await?) {
                match lacking {
                    Some(bytes) if seen.insert(file.chunks) => {
                        missing.push(file.clone());
                        missing_bytes += bytes;
                    }
                    _ => downloader.counter.advance(file.size),
                }
            }
        }
        Ok(Self { tree, shared, downloader, missing, missing_bytes })
    }

    /// Returns the disk space that the download needs.
    pub fn missing_bytes(&self) -> u64 {
        self.missing_bytes
    }

    /// Downloads the missing files into the cache.
    pub async fn download(&self) -> Result<(), TransferError> {
        self.downloader.fetch_into_cache(&self.missing, Some(&self.shared)).await?;
        self.downloader.record_tree(self.tree).await
    }

    /// Creates the downloaded tree in `dest`. Its files become placeholders of `layer`, or without one
    /// reflinks or copies. With a `scope`, the placeholders may come from and go to [`SharedFiles::keep_layouts`].
    /// Fails like [`Downloader::fetch_tree`].
    pub async fn place(
        self,
        dest: &Path,
        layer: Option<&PlaceholderLayer>,
        scope: Option<ReuseScope>,
    ) -> Result<(), TransferError> {
        let io_error =
            |source| FileError::Io { operation: "create", path: dest.to_owned(), source };
        let layer = layer.map(PlaceholderLayer::add_section).transpose().map_err(io_error)?;
        // A later change of owner would count as a change of the copy, which could then not be kept.
        let copy_owner = scope.as_ref().filter(|_| layer.is_none()).and_then(|it| it.owner);
        let is_reusable = self.tree.files.len() >= REUSED_FILES_MIN
            && self.tree.links.is_empty()
            && !dest.exists();
        let Some((layer, scope)) = layer.clone().zip(scope).filter(|_| is_reusable) else {
            return self.create(dest, layer, copy_owner).await;
        };

        let key = self.layout_key(&layer, &scope);
        let (cache, section, dir) = (self.shared.cache().clone(), layer.clone(), dest.to_owned());
        let reused =
            blocking(move || cache.take_layout(&key, &section, &dir)).await?.map_err(io_error)?;
        if reused.is_none() {
            self.create(dest, Some(layer.clone()), scope.owner).await?;
        }

        let dir = dest.to_owned();
        let layout = blocking(move || PlacedLayout::record(key, layer, dir, reused)).await?;
        self.shared.layouts().extend(layout);
        Ok(())
    }

    /// Identifies everything that a layout depends on. The listing may be a selection from its tree.
    fn layout_key(&self, layer: &PlaceholderLayer, scope: &ReuseScope) -> Digest {
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{} {} {scope:?}", self.tree.root, layer.section()).as_bytes());
        for path in self.tree.entry_paths() {
            hasher.update(b"\0").update(path.as_bytes());
        }
        Digest::from_bytes(hasher.finalize().into())
    }

    async fn create(
        &self,
        dest: &Path,
        layer: Option<PlaceholderLayer>,
        owner: Option<(u32, u32)>,
    ) -> Result<(), TransferError> {
        let (path, dirs) = (dest.to_owned(), dirs_to_create(self.tree, &RelPath::default()));
        // Copies are moved in by their paths, which the owner must not be able to redirect yet.
        let dir_owner = owner.filter(|_| layer.is_some());
        let root = blocking(move || {
            let root = RootDir::create(&path)?;
            for dir in dirs.iter().chain([&RelPath::default()]) {
                root.create_dir(dir)?;
                if let Some((user, group)) = dir_owner {
                    fchown(root.open_dir(dir)?, Some(user), Some(group))
                        .map_err(|error| create_error(&root, dir, error))?;
                }
            }
            Ok::<_, FileError>(Arc::new(root))
        })
        .await??;

        for batch in batches(&self.tree.files) {
            let (files, root) = (batch.to_vec(), root.clone());
            let (shared, layer) = (self.shared.clone(), layer.clone());
            let place = move |file: &FileEntry| {
                let created = root.create_file(&file.path, file.executable)?;
                let owned =
                    owner.map_or(Ok(()), |(user, group)| fchown(&created, Some(user), Some(group)));
                let placed =
                    owned.and_then(|()| shared.place(file, &created, root.path(), layer.as_ref()));
                placed.map_err(|error| create_error(&root, &file.path, error))
            };
            blocking(move || files.iter().try_for_each(place)).await??;
            self.downloader.counter.step();
        }
        create_links(self.tree, &RelPath::default(), dest).await
    }
}

fn create_error(root: &RootDir, path: &RelPath, source: std::io::Error) -> FileError {
    FileError::Io { operation: "create", path: root.path().join(path.as_str()), source }
}
