//! Puts a worker's inputs and its served model into its workspace. Large ones are
//! [shared](crate::input_sharing) with other workers where the node can, and others are copied.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_blobs::TreeListing;
use runyard_blobs::cache::SharedFiles;
use runyard_blobs::client::{LARGE_TREE_BYTES_MIN, ReuseScope, SharedTree};
use runyard_blobs::files::PlaceholderLayer;
use runyard_pipeline::Preparation;
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::WorkspaceOverlay;
use runyard_transport::task::blocking;

use super::fetch_staging::is_fetch;
use super::prepared::PlacedFiles;
use super::{WorkerContext, WorkerHandle, model_opens};
use crate::fault::WorkerFailure;
use crate::host::DiskUsage;
use crate::input_sharing::{SharingMethod, overlay_of};
use crate::worker_blobs::fetch_failure;
use crate::worker_layout::{MODEL_DIR, SHARED_FILES_LIST, WORKSPACE_DIR};

/// Writes trees into the workspace of one worker.
#[derive(Debug)]
pub(super) struct TreePlacer<'a> {
    ctx: &'a WorkerContext,
    job: &'a WorkerHandle,
    /// Present once there has been a large tree.
    shared: Option<Arc<SharedFiles>>,
    /// Present once there is a placeholder.
    layer: Option<PlaceholderLayer>,
    /// Empty unless the worker is an evaluation's server.
    pub(super) placed_files: Vec<PlacedFiles>,
}

impl<'a> TreePlacer<'a> {
    pub(super) fn new(ctx: &'a WorkerContext, job: &'a WorkerHandle) -> Self {
        Self { ctx, job, shared: None, layer: None, placed_files: Vec::new() }
    }

    /// Writes `tree` into the directory `dest`. `label` names it in messages.
    pub(super) async fn place(
        &mut self,
        label: &str,
        tree: &TreeListing,
        dest: &Path,
    ) -> Result<(), WorkerFailure> {
        if self.job.is_private_server() {
            self.placed_files.push(model_opens::placed_files(tree, dest));
        }
        if self.job.spec().uncached_roots.contains(&tree.root.to_string()) {
            self.evict_for(tree.bytes()).await?;
            return self.copy(label, tree, dest, /* fills_cache */ false).await;
        }
        if tree.bytes() < LARGE_TREE_BYTES_MIN {
            return self.copy(label, tree, dest, /* fills_cache */ true).await;
        }

        let stores = &self.ctx.stores;
        let new_shared = || Arc::new(SharedFiles::new(stores.files.clone()));
        let shared = self.shared.get_or_insert_with(new_shared).clone();
        let method = self.method(tree, dest);
        if method.is_none() {
            let free_bytes = self.evict_for(tree.bytes()).await?;
            // A replica copies from the cache, which then keeps that copy for its next start. The
            // cache cannot evict the original meanwhile, so the two must not fill the disk.
            let is_replica = self.job.spec().serve.is_some() && !self.job.is_private_server();
            // After a first start, the idle bytes include both.
            let usable_bytes = free_bytes.saturating_add(stores.files.idle_bytes());
            if !is_replica || usable_bytes / 3 < tree.bytes() {
                return self.copy(label, tree, dest, free_bytes / 2 >= tree.bytes()).await;
            }
        }

        // The worker that holds the lock has a timeout of its own.
        let waiting = self.job.stall_timer.pause();
        let download_lock = stores.input_sharing.lock_download(tree.root).await;
        drop(waiting);
        let downloader = self.ctx.blobs(self.job).downloader(label);
        let taken = SharedTree::take_cached(tree, shared, downloader).await;
        let shared_tree = taken.map_err(|error| fetch_failure(label, &error))?;
        let copied_bytes = if method.is_none() { tree.bytes() } else { 0 };
        self.evict_for(shared_tree.missing_bytes() + copied_bytes).await?;
        shared_tree.download().await.map_err(|error| fetch_failure(label, &error))?;
        drop(download_lock);

        let layer = match method {
            Some(SharingMethod::Reflinks) | None => None,
            Some(SharingMethod::Overlay) => {
                Some(self.layer().map_err(|it| fetch_failure(label, &it))?)
            }
        };
        let scope = self.job.spec().image.is_empty().then(|| ReuseScope {
            project: self.job.key.attempt.task.project.to_string(),
            owner: self
                .ctx
                .stage_user(self.job)
                .map(|account| (account.user.uid, account.user.gid)),
        });
        let placed = shared_tree.place(dest, layer.as_ref(), scope).await;
        placed.map_err(|error| fetch_failure(label, &error))
    }

    /// Returns whether the input only saves a fetch some downloads, and the disk has no space for it.
    /// Placement does not count such an input.
    pub(super) async fn omits(
        &self,
        name: &str,
        tree: &TreeListing,
    ) -> Result<bool, WorkerFailure> {
        let is_optional = name == Preparation::PREVIOUS_FILES && is_fetch(&self.job.spec());
        Ok(is_optional && self.evict_for(tree.bytes()).await? < tree.bytes())
    }

    /// Hands the shared files to the worker, and returns the overlay that it must be started with.
    pub(super) async fn finish(self) -> Result<Option<WorkspaceOverlay>, WorkerFailure> {
        let Some(shared) = self.shared else { return Ok(None) };
        let folder = self.job.folder(&self.ctx.paths);
        let list = folder.join(SHARED_FILES_LIST);
        let saved = blocking(move || shared.save(&list).map(|()| shared)).await?;
        self.job.set_shared_files(saved.map_err(|error| WorkerFailure::system_error_from(&error))?);

        Ok(self.layer.map(|layer| overlay_of(&layer, &folder.join(WORKSPACE_DIR))))
    }

    async fn copy(
        &self,
        label: &str,
        tree: &TreeListing,
        dest: &Path,
        fills_cache: bool,
    ) -> Result<(), WorkerFailure> {
        let downloader = self.ctx.blobs(self.job).downloader(label);
        let downloader = if fills_cache { downloader } else { downloader.without_filling_cache() };
        let fetched = downloader.fetch_listing(tree, dest).await;
        fetched.map_err(|error| fetch_failure(label, &error))
    }

    /// Returns how the worker can share `tree` at `dest`.
    fn method(&self, tree: &TreeListing, dest: &Path) -> Option<SharingMethod> {
        let (spec, stores) = (self.job.spec(), &self.ctx.stores);
        let method = if spec.image.is_empty() {
            stores.input_sharing.method_for_processes()
        } else {
            stores.input_sharing.method_for_containers(&stores.containers.engine().ok()?)
        };

        let folder = self.job.folder(&self.ctx.paths);
        let work = self.job.workspace(&self.ctx.paths).work_dir();
        let tool_path = python_tool_path(&spec, &work, &folder.join(MODEL_DIR));
        let mut read_paths = tool_path.into_iter().chain(super::examples::read_paths(&spec, &work));
        let is_read_by_tool = read_paths.any(|path| {
            tree.files.iter().any(|file| dest.join(file.path.as_str()).starts_with(&path))
        });
        let excludes_overlay = is_read_by_tool || !spec.allows_overlay;
        method.filter(|method| *method == SharingMethod::Reflinks || !excludes_overlay)
    }

    fn layer(&mut self) -> std::io::Result<PlaceholderLayer> {
        if let Some(layer) = &self.layer {
            return Ok(layer.clone());
        }

        let folder = self.job.folder(&self.ctx.paths);
        let layer = PlaceholderLayer::create(&folder, &folder.join(WORKSPACE_DIR))?;
        Ok(self.layer.insert(layer).clone())
    }

    /// Evicts unused files until `bytes` fit on the disk, because the scheduler has counted them as
    /// free. Returns the free bytes.
    pub(super) async fn evict_for(&self, bytes: u64) -> Result<u64, WorkerFailure> {
        let (cache, root) = (self.ctx.stores.files.clone(), self.ctx.paths.root.clone());
        let evict = move || {
            let measure = || DiskUsage::measure(&root).map_or(u64::MAX, |disk| disk.spare_bytes());
            let lacking_bytes = bytes.saturating_sub(measure());
            if lacking_bytes > 0 {
                let keep_bytes = cache.bytes().saturating_sub(lacking_bytes);
                cache.prune(u64::MAX, keep_bytes, /* dry_run */ false);
            }
            measure()
        };
        Ok(blocking(evict).await?)
    }
}

/// Returns the path, if any, that the agent's Python tools read directly before the worker starts. They
/// run outside the overlay, so a tree with files there must not have placeholders.
fn python_tool_path(spec: &WorkerSpec, work: &Path, model: &Path) -> Option<PathBuf> {
    let python = spec.python.as_ref()?;
    if !python.venv.is_empty() {
        return Some(work.join(&python.venv));
    }

    let written = &python.requirements_path;
    let path = runyard_pipeline::Python::path_in_model(written)
        .map_or_else(|| work.join(written), |path| model.join(path));
    path.ends_with("uv.lock").then_some(path)
}
