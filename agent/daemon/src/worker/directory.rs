//! What the agent keeps of a worker on disk: `worker` (what was wanted), `report` (its result, once
//! taken, where taking it again would cost something), `uses` (what it has made of its devices), `space/`; of one in a container
//! `doors/`, and `oom` if memory had run out.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fs_err as fs;
use prost::Message as _;
use runyard_devices::WorkerDeviceUsage;
use runyard_proto::agent::{DesiredWorker, WorkerReport};
use runyard_runtime::workspace::{Workspace, WorkspaceFingerprint, remove_all};
use runyard_runtime::{WorkerDir, WorkerError};
use tokio::sync::mpsc::UnboundedReceiver;

use super::directory_pool::own_file;
use super::{WorkerContext, WorkerHandle, WorkspacePool};
use crate::fault::{WorkerFailure, chain};
use crate::state_dir::replace;

pub(super) const WORKER: &str = "worker";
pub(super) const SPACE: &str = "space";
/// By what is in it, who enters a container gets his variables.
pub(super) const EXEC_ENV: &str = "doors";
/// There: its container's engine has told that memory had run out.
pub(super) const OOM: &str = "oom";
const REPORT: &str = "report";
const USES: &str = "uses";

/// A spare folder as the worker's, with the marks by which it can be seen at the end whether it was
/// used. `None`: there is none, or something is in its place. It costs a write and a rename, less
/// than handing it to another thread.
pub(super) fn take_spare(
    spares: &WorkspacePool,
    folder: &Path,
    wanted: &DesiredWorker,
) -> Option<(Workspace, WorkspaceFingerprint)> {
    let is_free = folder.symlink_metadata().is_err_and(|e| e.kind() == ErrorKind::NotFound);
    is_free.then(|| spares.take(folder, &wanted.encode_to_vec())).flatten()
}

/// Makes the worker's folder; what an earlier, unstarted preparation left is removed first.
pub(super) fn make(folder: &Path, wanted: &DesiredWorker) -> Result<Workspace, WorkerFailure> {
    let failed =
        |error: std::io::Error| WorkerFailure::error(format!("cannot make its folder: {error}"));
    match fs::create_dir(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            remove_all(folder).map_err(failed)?;
            fs::create_dir(folder).map_err(failed)?;
        }
        other => other.map_err(failed)?,
    }
    // Not synced: a worker that never ran is prepared anew, one that ran is not restarted.
    own_file(&folder.join(WORKER), &wanted.encode_to_vec()).map_err(failed)?;
    Workspace::create(&folder.join(SPACE)).map_err(|error| WorkerFailure::caused(&error))
}

/// What was wanted of the worker whose folder this is; `None`: it is no worker's.
pub(super) fn wanted(folder: &Path) -> std::io::Result<Option<DesiredWorker>> {
    match fs::read(folder.join(WORKER)) {
        Ok(bytes) => Ok(DesiredWorker::decode(bytes.as_slice()).ok()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Keeps a result that is about to be told.
pub(super) fn save_report(folder: &Path, report: &WorkerReport) -> std::io::Result<()> {
    replace(&folder.join(REPORT), &report.encode_to_vec())
}

/// The result that was kept.
pub(super) fn load_report(folder: &Path) -> Option<WorkerReport> {
    WorkerReport::decode(fs::read(folder.join(REPORT)).ok()?.as_slice()).ok()
}

/// Keeps what a worker has made of its devices so far.
pub(super) fn save_device_usage(folder: &Path, uses: &WorkerDeviceUsage) -> std::io::Result<()> {
    replace(&folder.join(USES), &serde_json::to_vec(uses)?)
}

/// The same as it was kept last; nothing where it was not.
pub(super) fn load_device_usage(folder: &Path) -> WorkerDeviceUsage {
    let kept = fs::read(folder.join(USES)).ok();
    kept.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// How long nothing was written of a worker, neither to its `folder` nor by its `shim`: since its end at the latest, as a rule.
pub(super) fn unchanged_for(folder: &Path, shim: &Path) -> Option<Duration> {
    let spool = shim.join("spool");
    let segments = std::fs::read_dir(&spool).into_iter().flatten().flatten();
    let kept = [folder.join(REPORT), folder.join(WORKER), shim.join("status"), spool];
    let written = kept.into_iter().chain(segments.map(|segment| segment.path()));
    written.filter_map(|path| fs::metadata(path).ok()?.modified().ok()).max()?.elapsed().ok()
}

/// How long the folders of workers that are gone wait for more of them: nobody waits for their end.
const CLEANUP_BATCH_DELAY: Duration = Duration::from_millis(20);

/// Removes what is left of workers that are gone, those of some moments at a time.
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
        let agent = ctx.clone();
        let removed = ctx
            .tasks
            .tracker
            .spawn_blocking(move || jobs.iter().for_each(|job| remove(&agent, job)));
        if let Err(error) = removed.await {
            tracing::error!(%error, "workers' folders stay until the next start");
        }
    }
}

/// Removes all that is left of a worker, or keeps its folders for another where that is safe.
/// Blocks.
fn remove(ctx: &WorkerContext, job: &WorkerHandle) {
    let (shim, folder) = (job.shim(&ctx.paths), job.folder(&ctx.paths));
    let uid = &job.uid;
    // Only what the kernel itself cleared: no process of the worker can hold anything of it. And a
    // shim that an earlier agent started may be of another version.
    let is_process = job.spec().image.is_empty();
    let cleared = ctx.host.isolation.pid_namespace && is_process && !job.is_adopted();
    let over = |shim: WorkerDir| match cleared {
        true => ctx.host.shim_pool.take_back(&shim),
        false => shim.remove(),
    };
    match shim.and_then(|shim| shim.map(over).transpose()) {
        Ok(_) => {}
        // The next start looks at both again.
        Err(error @ WorkerError::Alive { .. }) => {
            let error = chain(&error);
            tracing::warn!(uid, error, "a worker's folder and workspace stay");
            return;
        }
        Err(error) => {
            tracing::warn!(uid, error = chain(&error), "a worker's folder stays");
        }
    }
    let is_kept = match job.take_marks() {
        Some(marks) if cleared => ctx.host.workspace_pool.take_back(&folder, marks),
        Some(_) => {
            ctx.host.workspace_pool.lost();
            false
        }
        None => false,
    };
    if is_kept {
        return;
    }
    if let Err(error) = remove_all(&folder) {
        tracing::warn!(uid, %error, "a worker's workspace stays");
    }
    ctx.host.workspace_pool.fill();
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn what_is_left_of_a_worker_is_as_old_as_its_last_word_not_as_its_beginning() {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, shim) = (dir.path().join("space"), dir.path().join("shim"));
        let paths = [folder.join(WORKER), shim.join("spool/0.seg"), shim.join("status")];
        for path in &paths {
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, "").expect("written");
        }
        let age = |path: &Path, days: u32| {
            let file = std::fs::File::open(path).expect("it is there");
            file.set_modified(SystemTime::now() - DAY * days).expect("its own file");
        };
        [&paths[0], &shim.join("spool")].into_iter().for_each(|path| age(path, 9));
        let days = || unchanged_for(&folder, &shim).map(|age| age.as_secs() / DAY.as_secs());
        // It ran for nine days, and has just ended.
        assert_eq!(days(), Some(0));
        age(&paths[2], 2);
        assert_eq!(days(), Some(0), "its last line is of now");
        age(&paths[1], 3);
        assert_eq!(days(), Some(2));
        fs::remove_dir_all(&shim).expect("removed");
        assert_eq!(days(), Some(9), "nothing else tells");
    }
}
