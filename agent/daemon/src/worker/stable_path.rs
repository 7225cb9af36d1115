//! Shows a stage with checkpoints its workspace at [`STABLE_WORKSPACE`], so that the absolute paths in a
//! checkpoint hold in the next attempt. The workspace also stays at its own path.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use runyard_runtime::WorkerSpec;
use runyard_runtime::workspace::Workspace;
use runyard_types::STABLE_WORKSPACE;

/// The variable with the working directory's path for processes outside the stage.
const HOST_WORK_DIR: &str = "RUNYARD_HOST_WORK_DIR";

/// Returns the working directory as such a stage sees it.
pub(super) fn work_dir() -> PathBuf {
    Workspace::open(Path::new(STABLE_WORKSPACE)).work_dir()
}

/// Makes a command and its variables name the stable path instead of `workspace`.
pub(super) fn translate(workspace: &Path, argv: &mut [OsString], env: &mut Vec<(OsString, OsString)>) {
    for text in argv.iter_mut().chain(env.iter_mut().map(|(_, value)| value)) {
        if let Some((original, workspace)) = text.to_str().zip(workspace.to_str()) {
            *text = original.replace(workspace, STABLE_WORKSPACE).into();
        }
    }
    env.push((HOST_WORK_DIR.into(), Workspace::open(workspace).work_dir().into()));
}

/// Returns the working directory of the container that `shim` runs, if it is at the stable path.
pub(crate) fn container_work_dir(shim: &WorkerSpec) -> Option<PathBuf> {
    shim.container_env.iter().any(|(name, _)| name == HOST_WORK_DIR).then(work_dir)
}
