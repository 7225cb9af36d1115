//! Observes what a worker reads, for the stage cache.

mod host;

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};

use runyard_blobs::TreeListing;
use runyard_blobs::cache::SnapshotCopy;
use runyard_transport::task::blocking;
use runyard_types::{OpenedFiles, TaskReads};

pub(super) use self::host::watch_except;
use super::read_observer::{HubWatch, SnapshotWatch};
use super::{WorkerContext, WorkerHandle};
use crate::open_watch::OpenWatch;

/// Maximum number of watched files in one snapshot. Each costs its reader a few microseconds.
const WATCHED_FILES_MAX: usize = 20_000;

/// Returns whether the reads of `part`, a worker or its evaluation server, are observed.
fn is_observed(part: &WorkerHandle) -> bool {
    let spec = part.spec();
    part.is_private_server() || (spec.serve.is_none() && spec.preparation.is_empty())
}

/// Starts to watch the `code` that was just written to `work`. What the rest of the preparation opens
/// counts too, such as requirements and test examples. A reused `copy` comes with the files that it lacked,
/// and may have the watch of its last worker. Blocks.
pub(super) fn watch_snapshot(
    part: &WorkerHandle,
    code: &TreeListing,
    work: &Path,
    copy: Option<&mut (SnapshotCopy, TreeListing)>,
) {
    let earlier = copy.and_then(|(copy, missing)| {
        let watch = copy.attachment.take()?.downcast::<SnapshotWatch>().ok()?;
        Some((*watch, &*missing))
    });
    if !is_observed(part) {
        return;
    }

    let watch = match earlier {
        Some((mut watch, missing)) => {
            watch.resume(work, &missing.files.iter().map(|file| file.path.as_str()).collect());
            Some(watch)
        }
        None => {
            let files = code.files.iter().map(|file| file.path.as_str().to_owned()).collect();
            SnapshotWatch::start(work, files, WATCHED_FILES_MAX.min(OpenWatch::spare_files() / 2))
        }
    };
    *part.reads.snapshot.lock().unwrap_or_else(PoisonError::into_inner) = watch;
}

/// Keeps a README from counting because a `setup.py` has read it for its description. Blocks.
pub(super) fn forget_readmes(part: &WorkerHandle, work: &Path) {
    if let Some(watch) = &mut *part.reads.snapshot.lock().unwrap_or_else(PoisonError::into_inner) {
        watch.forget_readmes(work);
    }
}

/// Starts to watch the Hugging Face cache of an ad hoc run. `variable` looks into the command's
/// environment. Blocks.
pub(super) fn watch_hub_cache(worker: &WorkerHandle, variable: impl Fn(&str) -> Option<PathBuf>) {
    if worker.spec().is_ad_hoc {
        let watch = HubWatch::start(variable);
        *worker.reads.hub.lock().unwrap_or_else(PoisonError::into_inner) = watch;
    }
}

/// Takes the watch on the snapshot of `part`. Once that is dropped, the whole snapshot counts.
pub(super) fn take_snapshot_watch(part: &WorkerHandle) -> Option<SnapshotWatch> {
    part.reads.snapshot.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// Ends the observation of a worker without processes, also of an adopted one. Only the first call
/// counts. It must follow the upload of the outputs, which can be links to files of the snapshot.
pub(super) async fn after_exit(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    if !is_pending(worker) {
        return;
    }
    let handle = worker.clone();
    let mut reads = blocking(move || collect(&handle)).await.unwrap_or_default();
    reads.host = Box::pin(host::fingerprints(ctx, worker, &reads)).await;
    worker.reads.result.get_or_init(|| reads);
}

/// Returns what a worker and its server have read. Blocks.
fn collect(worker: &WorkerHandle) -> TaskReads {
    let files = opened_files(worker);
    let server_files = worker.server.as_deref().and_then(opened_files);
    let hub_watch = worker.reads.hub.lock().unwrap_or_else(PoisonError::into_inner).take();
    let hub_reads = hub_watch.map(HubWatch::finish).unwrap_or_default();
    TaskReads { files, server_files, ..hub_reads }.bounded()
}

/// Ends the watch on the snapshot of `part`. Returns `None` if it had none. Blocks.
fn opened_files(part: &WorkerHandle) -> Option<OpenedFiles> {
    let Some(mut watch) = take_snapshot_watch(part) else {
        return part.spec().code_root.is_empty().then(OpenedFiles::default);
    };
    let opened = watch.finish();

    // An idle copy must not lower the limit of another snapshot's watch.
    if OpenWatch::spare_files() / 2 >= WATCHED_FILES_MAX
        && let Some(copy) = part.snapshot_copy().as_mut()
    {
        copy.attachment = Some(Box::new(watch));
    }
    Some(opened)
}

/// Returns whether [`after_exit`] has yet to run.
pub(super) fn is_pending(worker: &WorkerHandle) -> bool {
    is_observed(worker) && worker.reads.result.get().is_none()
}

/// Returns the reads for the worker's final report.
pub(super) fn to_wire(worker: &WorkerHandle) -> Option<runyard_proto::v1::Reads> {
    worker.reads.result.get().map(Into::into)
}
