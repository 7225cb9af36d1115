//! The files of a readiness check: the one that a replica creates, and the agent's record that the
//! check has passed.

use std::path::Path;

use nix::libc::{S_IFDIR, S_IFMT};
use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_proto::agent::ReadyCheck;
use runyard_proto::agent::ready_check::Check;

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::state_dir::{AgentPaths, replace_file};

/// The record in the worker's directory. It holds the worker's unique name, because directories are
/// reused.
const PASSED_FILE: &str = "ready";

/// Returns whether anything but a directory is at `path` below `work_dir`. Follows no symlink.
pub(crate) fn exists(work_dir: &Path, path: &str) -> bool {
    let stat = || RootDir::open(work_dir).ok()?.stat(&RelPath::parse(path).ok()?).ok();
    stat().is_some_and(|stat| stat.st_mode & S_IFMT != S_IFDIR)
}

/// Removes the file that the replica is to create, if the code snapshot brought one. Returns a
/// line for the worker's log in that case.
pub(super) fn remove_stale(
    paths: &AgentPaths,
    worker: &WorkerHandle,
) -> Result<Option<String>, WorkerFailure> {
    let spec = worker.spec();
    let Some(ReadyCheck { check: Some(Check::File(path)) }) = &spec.ready_check else {
        return Ok(None);
    };
    let relative = RelPath::parse(path)
        .map_err(|error| WorkerFailure::user_failure(format!("invalid `ready.file`: {error}")))?;
    let work_dir = worker.workspace(paths).work_dir();
    if !exists(&work_dir, path) {
        return Ok(None);
    }

    RootDir::open(&work_dir)
        .and_then(|root| root.remove_file(&relative))
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    Ok(Some(format!(
        "the replica starts without the snapshot's `{path}`, which is its `ready.file`"
    )))
}

/// Records that the check has passed. A check of the log may not pass again, since logs are pruned.
pub(crate) fn save_passed(paths: &AgentPaths, worker: &WorkerHandle) -> std::io::Result<()> {
    replace_file(&worker.folder(paths).join(PASSED_FILE), worker.unique_name.as_bytes())
}

/// Returns whether [`save_passed`] was called for this worker.
pub(super) fn has_passed(paths: &AgentPaths, worker: &WorkerHandle) -> bool {
    worker.spec().ready_check.is_some()
        && std::fs::read_to_string(worker.folder(paths).join(PASSED_FILE))
            .is_ok_and(|recorded| recorded == worker.unique_name)
}
