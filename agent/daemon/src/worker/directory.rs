//! Creates, reads and removes the agent's [per-worker directories](crate::worker_layout).

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fs_err as fs;
use prost::Message as _;
use runyard_devices::WorkerDeviceUsage;
use runyard_proto::agent::{DesiredWorker, WorkerReport};
use runyard_runtime::workspace::{Workspace, WorkspaceFingerprint, remove_all};
use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use tokio::sync::mpsc::UnboundedReceiver;

use super::directory_pool::write_file_hidden_from_stages;
use super::{WorkerContext, WorkerHandle, WorkspacePool, reads, tmp_link};
use crate::fault::WorkerFailure;
use crate::state_dir::replace_file;
use crate::worker_layout::{SPEC_FILE, WORKSPACE_DIR};

const REPORT_FILE: &str = "report";
const DEVICE_USAGE_FILE: &str = "uses";
const OVER_SHARE_FILE: &str = "over-share";

/// Takes a pooled directory for the worker. Also returns the fingerprint that later shows whether
/// the workspace was modified. Returns `None` if the pool has none or `folder` already exists.
/// Costs one write and one rename, less than a handoff to another thread.
pub(super) fn take_pooled_directory(
    pool: &WorkspacePool,
    folder: &Path,
    desired: &DesiredWorker,
) -> Option<(Workspace, WorkspaceFingerprint)> {
    let is_free = folder.symlink_metadata().is_err_and(|e| e.kind() == ErrorKind::NotFound);
    is_free.then(|| pool.take(folder, &desired.encode_to_vec())).flatten()
}

/// Creates the worker's directory, first removing any left by an earlier preparation that never
/// started.
pub(super) fn create(folder: &Path, desired: &DesiredWorker) -> Result<Workspace, WorkerFailure> {
    let create_error = |error: std::io::Error| {
        WorkerFailure::system_error(format!("failed to create the worker directory: {error}"))
    };
    match fs::create_dir(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            tmp_link::remove(folder);
            remove_all(folder).map_err(create_error)?;
            fs::create_dir(folder).map_err(create_error)?;
        }
        other => other.map_err(create_error)?,
    }

    // No fsync: a worker that never ran is prepared again, and a worker that ran is never
    // restarted.
    write_file_hidden_from_stages(&folder.join(SPEC_FILE), &desired.encode_to_vec())
        .map_err(create_error)?;
    Workspace::create(&folder.join(WORKSPACE_DIR))
        .map_err(|error| WorkerFailure::system_error_from(&error))
}

/// Reads the desired spec from a worker's directory. Returns `None` if it is not a worker's
/// directory.
pub(super) fn load_desired_spec(folder: &Path) -> std::io::Result<Option<DesiredWorker>> {
    match fs::read(folder.join(SPEC_FILE)) {
        Ok(bytes) => Ok(DesiredWorker::decode(bytes.as_slice()).ok()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Saves a result before it is reported.
pub(super) fn save_report(folder: &Path, report: &WorkerReport) -> std::io::Result<()> {
    replace_file(&folder.join(REPORT_FILE), &report.encode_to_vec())
}

/// Loads the saved result, if any.
pub(super) fn load_report(folder: &Path) -> Option<WorkerReport> {
    WorkerReport::decode(fs::read(folder.join(REPORT_FILE)).ok()?.as_slice()).ok()
}

/// Saves a worker's device usage so far.
pub(super) fn save_device_usage(folder: &Path, usage: &WorkerDeviceUsage) -> std::io::Result<()> {
    replace_file(&folder.join(DEVICE_USAGE_FILE), &serde_json::to_vec(usage)?)
}

/// Loads the saved device usage. Returns empty usage if there is none.
pub(super) fn load_device_usage(folder: &Path) -> WorkerDeviceUsage {
    let saved = fs::read(folder.join(DEVICE_USAGE_FILE)).ok();
    saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Saves the reason for stopping a worker that exceeded its share of GPU memory.
pub(super) fn save_over_share_reason(folder: &Path, reason: &str) -> std::io::Result<()> {
    replace_file(&folder.join(OVER_SHARE_FILE), reason.as_bytes())
}

/// Loads the reason that [`save_over_share_reason`] saved, if any.
pub(super) fn load_over_share_reason(folder: &Path) -> Option<String> {
    fs::read_to_string(folder.join(OVER_SHARE_FILE)).ok()
}

/// Returns the time since the last write to the worker's `folder` or its `shim` directory. That
/// write normally happens when the worker ends.
pub(super) fn time_since_last_write(folder: &Path, shim: &Path) -> Option<Duration> {
    let spool = shim.join("spool");
    let segments = std::fs::read_dir(&spool).into_iter().flatten().flatten();
    let paths = [folder.join(REPORT_FILE), folder.join(SPEC_FILE), shim.join("status"), spool];
    let candidates = paths.into_iter().chain(segments.map(|segment| segment.path()));
    candidates.filter_map(|path| fs::metadata(path).ok()?.modified().ok()).max()?.elapsed().ok()
}

/// Time spent collecting removed workers into one cleanup batch. Nothing waits for the cleanup.
const CLEANUP_BATCH_DELAY: Duration = Duration::from_millis(20);

/// Deletes the directories of removed workers, in batches.
pub(crate) async fn clean_up_directories(
    ctx: Arc<WorkerContext>,
    mut cleanup_rx: UnboundedReceiver<Arc<WorkerHandle>>,
) {
    while let Some(first) = cleanup_rx.recv().await {
        tokio::time::sleep(CLEANUP_BATCH_DELAY).await;
        let mut jobs = vec![first];
        while let Ok(next) = cleanup_rx.try_recv() {
            jobs.push(next);
        }

        let cleanup_ctx = ctx.clone();
        // The token makes the agent's shutdown wait for the removal.
        let token = ctx.tasks.tracker.token();
        let removed = blocking(move || {
            for job in jobs.iter().flat_map(|job| job.with_server()) {
                remove(&cleanup_ctx, job);
            }
            drop(token);
        });
        if let Err(error) = removed.await {
            tracing::error!(%error, "failed to remove worker directories; they remain until the agent restarts");
        }
    }
}

/// Deletes a worker's directories, or returns them to the pools if that is safe. Blocks.
fn remove(ctx: &WorkerContext, job: &WorkerHandle) {
    // They are released last, when the workspace's links to them are gone.
    let shared_files = job.take_shared_files();
    let shim = job.open_shim_dir(&ctx.paths);
    // The worker's unique name, under its key in the log.
    let uid = &job.unique_name;
    // Reuse directories only if the kernel cleared the worker's PID namespace, so that no process
    // can still hold them open. An adopted worker's are never reused, since its shim may be of
    // another version. Nor are those of a fork's worker, which has a cache scope.
    let is_host_process = job.spec().image.is_empty();
    let is_trusted = job.spec().cache_scope.is_empty() && !job.is_adopted();
    // A download of a cancelled preparation may still be writing.
    let was_started = matches!(shim, Ok(Some(_)));
    let is_reusable =
        ctx.host.isolation.pid_namespace && is_host_process && is_trusted && was_started;

    // This needs the shim's directory.
    hand_on_snapshot_copy(ctx, job);

    let release_shim_dir = |shim: WorkerDir| {
        if is_reusable { ctx.host.shim_pool.recycle(&shim) } else { shim.remove() }
    };
    match shim.and_then(|shim| shim.map(release_shim_dir).transpose()) {
        Ok(_) if is_reusable => shared_files.iter().for_each(|files| files.keep_layouts()),
        Ok(_) => {}
        // The next agent start checks both directories again.
        Err(error @ WorkerError::Alive { .. }) => {
            let error = error_chain(&error);
            tracing::warn!(
                uid,
                error,
                "worker still has processes; keeping its directory and workspace"
            );
            return;
        }
        Err(error) => {
            tracing::warn!(uid, error = error_chain(&error), "failed to remove worker directory");
        }
    }

    let remove_folder = || remove_or_pool_folder(ctx, job, is_reusable);
    match &shared_files {
        Some(files) => files.remove_workspace(remove_folder),
        None => remove_folder(),
    }
}

/// Moves the code of a worker without processes to the cache, if a later worker may reuse it. Blocks.
pub(super) fn hand_on_snapshot_copy(ctx: &WorkerContext, job: &WorkerHandle) {
    // Without a PID namespace, processes can outlive a shim that was killed.
    let is_released = |shim: &WorkerDir| matches!(shim.state(), Ok(WorkerDirState::Released));
    let has_no_processes =
        || matches!(&job.open_shim_dir(&ctx.paths), Ok(Some(shim)) if is_released(shim));
    let copy = job.snapshot_copy().take_if(|_| has_no_processes());
    if let Some(copy) = copy {
        // A file can have only one watch, and the next worker needs its own.
        drop(reads::take_snapshot_watch(job));
        ctx.stores.files.keep_snapshot(*copy);
    }
}

fn remove_or_pool_folder(ctx: &WorkerContext, job: &WorkerHandle, is_reusable: bool) {
    let (folder, uid) = (job.folder(&ctx.paths), &job.unique_name);
    tmp_link::remove(&folder);
    let is_pooled = match job.take_workspace_fingerprint() {
        Some(fingerprint) if is_reusable => {
            ctx.host.workspace_pool.take_back(&folder, &fingerprint)
        }
        Some(_) => {
            ctx.host.workspace_pool.record_removal();
            false
        }
        None => false,
    };
    if is_pooled {
        return;
    }

    if let Err(error) = remove_all(&folder) {
        tracing::warn!(uid, %error, "failed to remove workspace");
    }
    ctx.host.workspace_pool.fill();
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn worker_directory_age_is_measured_from_last_write() {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, shim) = (dir.path().join("space"), dir.path().join("shim"));
        let paths = [folder.join(SPEC_FILE), shim.join("spool/0.seg"), shim.join("status")];
        for path in &paths {
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, "").expect("written");
        }
        let age = |path: &Path, days: u32| {
            let file = std::fs::File::open(path).expect("it is there");
            file.set_modified(SystemTime::now() - DAY * days).expect("its own file");
        };
        [&paths[0], &shim.join("spool")].into_iter().for_each(|path| age(path, 9));
        let days =
            || time_since_last_write(&folder, &shim).map(|age| age.as_secs() / DAY.as_secs());
        // The worker ran for nine days and has just ended.
        assert_eq!(days(), Some(0));
        age(&paths[2], 2);
        assert_eq!(days(), Some(0), "its last line is of now");
        age(&paths[1], 3);
        assert_eq!(days(), Some(2));
        fs::remove_dir_all(&shim).expect("removed");
        assert_eq!(days(), Some(9), "nothing else tells");
    }
}
