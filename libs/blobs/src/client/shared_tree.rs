//! Puts a tree into a workspace without copying its files, which stay in the cache.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use runyard_transport::task::blocking;

use super::download::{create_links, dirs_to_create};
use super::{Downloader, TransferError};
use crate::cache::{CacheTempDir, SharedFiles, object_id};
use crate::files::{FileError, PlaceholderLayer, RootDir};
use crate::tree::{RelPath, Tree, TreeFile};

/// A node shares the trees of at least this size among its workers, and placement requires disk space
/// for them.
pub const LARGE_TREE_BYTES_MIN: u64 = 16 << 20;

/// Limits on the files that are handled in one step. A cancelled download loses only the last step,
/// and leaves no more than one running in the background.
const BATCH_FILES_MAX: usize = 8_192;
const BATCH_BYTES: u64 = 1 << 30;

/// A tree on its way into a workspace that shares its files with the cache.
#[derive(Debug)]
pub struct SharedTree<'t> {
    tree: &'t Tree,
    shared: Arc<SharedFiles>,
    /// One file for each content that the cache lacks.
    missing: Vec<&'t TreeFile>,
}

impl<'t> SharedTree<'t> {
    /// Adds the tree's files that are cached and intact to `shared`.
    pub async fn take_cached(
        tree: &'t Tree,
        shared: Arc<SharedFiles>,
    ) -> Result<Self, TransferError> {
        let mut seen = HashSet::new();
        let mut distinct: Vec<&TreeFile> = tree.files.iter().collect();
        distinct.retain(|file| file.size > 0 && seen.insert(object_id(&file.chunks)));

        let mut missing = Vec::new();
        for batch in batches(&distinct) {
            let (files, shared) = (owned(batch), shared.clone());
            let take = move || Vec::from_iter(files.iter().map(|file| shared.take_cached(file)));
            for (file, is_cached) in batch.iter().zip(blocking(take).await?) {
                missing.extend((!is_cached).then_some(*file));
            }
        }
        Ok(Self { tree, shared, missing })
    }

    /// Returns the size of the files that must be downloaded.
    pub fn missing_bytes(&self) -> u64 {
        self.missing.iter().map(|file| file.size).sum()
    }

    /// Downloads the missing files into the cache.
    pub async fn download(&self, downloader: Downloader) -> Result<(), TransferError> {
        let downloader = downloader.without_filling_cache();
        for batch in batches(&self.missing) {
            let temp = CacheTempDir::new(self.shared.cache())?;
            let mut files = owned(batch);
            for (index, file) in files.iter_mut().enumerate() {
                file.path = RelPath::parse(&index.to_string()).map_err(FileError::from)?;
                file.executable = false;
            }

            let references: Vec<&TreeFile> = files.iter().collect();
            let fetched = downloader.fetch_files(&references, Vec::new(), temp.path()).await;
            fetched.map_err(|error| with_tree_path(error, batch))?;

            let shared = self.shared.clone();
            blocking(move || {
                files.iter().try_for_each(|file| {
                    shared.take_downloaded(file, &temp.path().join(file.path.as_str()))
                })
            })
            .await??;
        }
        Ok(())
    }

    /// Creates the downloaded tree in `dest`. Its files become placeholders of `layer`, or without one
    /// reflinks. Fails like [`Downloader::fetch_tree`].
    pub async fn place(
        self,
        dest: &Path,
        layer: Option<Arc<PlaceholderLayer>>,
    ) -> Result<(), TransferError> {
        let (path, dirs) = (dest.to_owned(), dirs_to_create(self.tree, &RelPath::default()));
        let root = blocking(move || {
            let root = RootDir::create(&path)?;
            dirs.iter().try_for_each(|dir| root.create_dir(dir))?;
            Ok::<_, FileError>(Arc::new(root))
        })
        .await??;

        for batch in self.tree.files.chunks(BATCH_FILES_MAX) {
            let (files, root) = (batch.to_vec(), root.clone());
            let (shared, layer) = (self.shared.clone(), layer.clone());
            let place = move |file: &TreeFile| place_file(&shared, file, &root, layer.as_deref());
            blocking(move || files.iter().try_for_each(place)).await??;
        }
        create_links(self.tree, &RelPath::default(), dest).await
    }
}

fn place_file(
    shared: &SharedFiles,
    file: &TreeFile,
    root: &RootDir,
    layer: Option<&PlaceholderLayer>,
) -> Result<(), FileError> {
    let created = root.create_file(&file.path, file.executable)?;
    if file.size == 0 {
        return Ok(());
    }

    shared.place(file, &created, layer).map_err(|source| FileError::Io {
        operation: "create",
        path: root.path().join(file.path.as_str()),
        source,
    })
}

fn batches<'f, 't>(mut files: &'f [&'t TreeFile]) -> Vec<&'f [&'t TreeFile]> {
    let mut batches = Vec::new();
    while !files.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        while count < files.len().min(BATCH_FILES_MAX) && bytes < BATCH_BYTES {
            bytes += files[count].size;
            count += 1;
        }
        let (batch, rest) = files.split_at(count);
        batches.push(batch);
        files = rest;
    }
    batches
}

fn owned(files: &[&TreeFile]) -> Vec<TreeFile> {
    files.iter().copied().cloned().collect()
}

/// Replaces a file's temporary name in an error, which is its index in `batch`.
fn with_tree_path(mut error: TransferError, batch: &[&TreeFile]) -> TransferError {
    if let TransferError::Corrupt { path, .. } = &mut error
        && let Some(file) = path.parse().ok().and_then(|index: usize| batch.get(index))
    {
        *path = file.path.to_string();
    }
    error
}
