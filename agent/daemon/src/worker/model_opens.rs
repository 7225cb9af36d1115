//! Notices an evaluation's server that opens no file of the model under test, and so serves another.
//!
//! Every doubt counts as an open. So nothing is reported for a worker that a restarted agent has
//! adopted, or if another worker opens a shared file of the model in the meantime.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use runyard_blobs::files::RootDir;
use runyard_blobs::{RelPath, TreeListing};
use runyard_pipeline::Python;
use runyard_transport::task::blocking;
use runyard_types::Digest;

use super::prepared::{PlacedFiles, PreparedWorker};
use super::{WorkerContext, WorkerHandle};
use crate::open_watch::OpenWatch;

/// A model with more files is not watched, because the workers' logs need inotify watches too.
const FILES_MAX: usize = 2000;

/// Lists the files of a tree at `folder`, but stops once they are too many to watch.
pub(super) fn placed_files(tree: &TreeListing, folder: &Path) -> PlacedFiles {
    let paths = tree.files.iter().take(FILES_MAX + 1).map(|file| file.path.clone());
    PlacedFiles { root: tree.root, folder: folder.to_owned(), paths: paths.collect() }
}

/// Starts to watch the model's files in the workspace of a prepared server, where that is possible.
pub(super) async fn watch(
    ctx: &WorkerContext,
    evaluation: &WorkerHandle,
    server: &WorkerHandle,
    prepared: &mut PreparedWorker,
) {
    let spec = evaluation.spec();
    let root = spec.server.as_ref().and_then(|it| Digest::parse(&it.evaluated_root).ok());
    let mut trees = std::mem::take(&mut prepared.placed_files);
    trees.retain(|tree| Some(tree.root) == root);

    let count: usize = trees.iter().map(|tree| tree.paths.len()).sum();
    let is_hidden = prepared.overlay.is_some() && !ctx.stores.input_sharing.reports_overlay_opens;
    // The environment's build may have installed the model as a package.
    let may_be_installed = (server.spec().python.as_ref())
        .is_some_and(|python| Python::path_in_model(&python.requirements_path).is_some());

    let mut watch = None;
    if (1..=FILES_MAX).contains(&count) && !is_hidden && !may_be_installed {
        let start = move || {
            let files = trees.iter().flat_map(|it| it.paths.iter().map(|path| (&it.folder, path)));
            OpenWatch::start(files.map(content_path).collect::<io::Result<Vec<_>>>()?)
        };
        watch = blocking(start).await.ok().and_then(Result::ok);
    }
    *evaluation.model_watch.lock().unwrap_or_else(PoisonError::into_inner) = watch;
}

/// An overlay opens the content of a shared file, and not its placeholder.
fn content_path((folder, path): (&PathBuf, &RelPath)) -> io::Result<PathBuf> {
    let opened = RootDir::open(folder).and_then(|folder| folder.open_file(path));
    let content = opened.map_err(io::Error::other)?;
    std::fs::read_link(format!("/proc/self/fd/{}", content.as_raw_fd()))
}

/// Ends the watch of an evaluation whose server has exited. Returns whether it opened no file.
pub(super) async fn is_unopened(evaluation: &WorkerHandle) -> bool {
    let watch = evaluation.model_watch.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some(watch) = watch else { return false };
    blocking(move || !watch.finish().contains(&true)).await.unwrap_or(false)
}
