//! Resolves a stage's Python environment: reads what to build from the code's requirements, or
//! finds an existing one on the host.

mod build_backend;
mod build_variables;
mod cuda_check;
mod snapshot_dir;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use runyard_pipeline::git_requirements::pin;
use runyard_proto::agent::{Python, WorkerSpec};
use runyard_requirements::Requirements;
use runyard_runtime::environment::{
    BuiltEnvironment, EnvironmentCache, EnvironmentError, EnvironmentSpec,
};
use runyard_support::error_chain;

pub(crate) use self::build_backend::{BACKEND_SCRIPT, add_setup_projects};
pub(crate) use self::build_variables::secret_names;
pub(crate) use self::cuda_check::cuda_mismatch;
use self::snapshot_dir::SnapshotDir;
use crate::fault::WorkerFailure;
use crate::stage_files::open_stage_file;

/// The Python environment that a stage runs in.
#[derive(Debug)]
pub(crate) struct ResolvedPythonEnv {
    pub(crate) path: PathBuf,
    /// `None` for an existing environment on the host.
    pub(crate) built: Option<BuiltEnvironment>,
    /// Absolute paths of the code directories that contain packages.
    pub(crate) source_dirs: Vec<PathBuf>,
    /// Warnings for the start of the stage's log.
    pub(crate) notices: Vec<String>,
}

/// Completes `spec`, which was read from the requirements files, with the stage's `python:`
/// settings and variables, and pins its git requirements to the commits that the run resolved.
pub(crate) fn apply_stage_settings(
    spec: &mut EnvironmentSpec,
    python: &Python,
    stage: &WorkerSpec,
) {
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    spec.python = non_empty(&python.version);
    spec.index = non_empty(&python.index);
    spec.no_build_isolation.extend(python.no_build_isolation.iter().cloned());
    spec.no_build_isolation.sort();
    spec.no_build_isolation.dedup();

    for text in spec.unlocked_texts() {
        *text = pin(text, |key| python.git_commits.get(key).cloned());
    }
    spec.variables = build_variables::plain_variables(spec, stage);
}

/// Classifies a build error. Uninstallable requirements are a user failure; a missing interpreter
/// or a disk problem is a node error.
pub(crate) fn build_failure(error: &EnvironmentError) -> WorkerFailure {
    match error {
        EnvironmentError::Step { .. }
        | EnvironmentError::UvSourcesWithConda
        | EnvironmentError::PrivateIndex(_) => WorkerFailure::user_failure(error_chain(error)),
        _ => WorkerFailure::system_error_from(error),
    }
}

pub(crate) fn host_environment(
    venv: &str,
    work: &Path,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let path = work.join(venv);
    if path.join("bin/python").exists() {
        return Ok(ResolvedPythonEnv {
            path,
            built: None,
            source_dirs: Vec::new(),
            notices: Vec::new(),
        });
    }
    Err(WorkerFailure::system_error(format!(
        "`python: venv: {venv}`: `{}` does not exist on this node",
        path.join("bin/python").display()
    )))
}

/// Returns the directory that has the stage's requirements, which is `work` or the served `model`,
/// and the settings with a path that is relative to it.
pub(crate) fn locate_requirements(
    python: &Python,
    work: PathBuf,
    model: Option<&Path>,
) -> Result<(Python, PathBuf), WorkerFailure> {
    let written = &python.requirements_path;
    let Some(path) = runyard_pipeline::Python::path_in_model(written) else {
        return Ok((python.clone(), work));
    };

    let Some(model) = model.filter(|model| model.join(path).exists()) else {
        return Err(WorkerFailure::user_failure(format!(
            "`python: {written}`: the model has no `{path}`; register a directory that has this \
             file, or name a file of the code snapshot"
        )));
    };
    Ok((Python { requirements_path: path.to_owned(), ..python.clone() }, model.to_owned()))
}

/// Reads the stage's requirements in the format that the file's name selects.
pub(crate) fn read_requirements(
    environments: &EnvironmentCache,
    python: &Python,
    work: &Path,
) -> Result<Requirements, WorkerFailure> {
    let path = &python.requirements_path;
    let snapshot = &mut SnapshotDir::new(work);
    if path.is_empty() {
        return runyard_requirements::read_inline(snapshot, &python.requirements).map_err(
            |reason| WorkerFailure::user_failure(format!("Python environment: {reason}")),
        );
    }

    let invalid = |reason| WorkerFailure::user_failure(format!("`python: {path}`: {reason}"));
    let read = match path.rsplit('/').next().unwrap_or_default() {
        "uv.lock" => {
            // Verify that the path to the lock file does not leave the snapshot through a symlink.
            open_stage_file(work, path).map_err(invalid)?;
            let folder = work.join(path).parent().map_or_else(|| work.into(), Path::to_path_buf);
            let exported =
                environments.export_uv_lock(&folder).map_err(|error| build_failure(&error))?;
            runyard_requirements::read_uv_lock(snapshot, path, &exported)
        }
        _ => runyard_requirements::read(snapshot, path),
    };
    read.map_err(invalid)
}
