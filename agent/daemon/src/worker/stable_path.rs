//! Shows a stage with checkpoints its workspace at [`STABLE_WORKSPACE`], so that the absolute paths in a
//! checkpoint hold in the next attempt. The workspace also stays at its own path.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use runyard_runtime::workspace::Workspace;
use runyard_types::STABLE_WORKSPACE;

/// The variable with the working directory's path for processes outside the stage.
const HOST_WORK_DIR: &str = "RUNYARD_HOST_WORK_DIR";

/// Makes a stage's variables name the stable path instead of the directory `workspace`.
pub(super) fn apply(workspace: &Path, env: &mut Vec<(OsString, OsString)>) {
    for (_, value) in env.iter_mut() {
        if let Some((text, workspace)) = value.to_str().zip(workspace.to_str()) {
            *value = text.replace(workspace, STABLE_WORKSPACE).into();
        }
    }
    env.push((HOST_WORK_DIR.into(), Workspace::open(workspace).work_dir().into()));
}

/// Returns the stable working directory, if the stage with the variables `env` has one.
pub(crate) fn stable_work_dir(env: &[(OsString, OsString)]) -> Option<PathBuf> {
    let is_applied = env.iter().any(|(name, _)| name == HOST_WORK_DIR);
    is_applied.then(|| Workspace::open(Path::new(STABLE_WORKSPACE)).work_dir())
}
