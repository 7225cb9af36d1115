//! Builds one environment, from the empty directory to the marker that completes it.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::activation::Activation;
use super::files::{conda_packages, io_error, read_text, replace_file};
use super::install::PackageInstaller;
use super::plan::{BuildPlan, InterpreterSource};
use super::step_runner::StepRunner;
use super::tool::PythonInterpreter;
use super::variables::BuildVariables;
use super::{EnvironmentError, EnvironmentSpec, conda};
use crate::spec::UnixUser;
use crate::worker::sync_file_system;
use crate::workspace::chown_recursively;

/// The file that marks an environment as complete. It holds the interpreter's version and path.
pub(super) const COMPLETE_MARKER: &str = ".complete";
/// The file that holds a conda environment's [`Activation`].
const ACTIVATION_FILE: &str = ".activation";

/// Builds an environment whose directory and scratch directory do not exist.
pub(super) fn build(
    runner: &mut StepRunner<'_>,
    spec: &EnvironmentSpec,
    plan: &BuildPlan,
) -> Result<(), EnvironmentError> {
    let StepRunner { environment_dir: path, scratch, .. } = *runner;
    let account = runner.host.account();
    for (folder, mode) in [(path, 0o777), (scratch, 0o700)] {
        DirBuilder::new().mode(mode).create(folder).map_err(io_error("create", folder))?;
        if let Some(account) = account {
            set_owner(folder, &account.user)?;
        }
    }

    let activation = install(runner, spec, plan).map_err(|error| {
        error.with_hint(|_| {
            let mut names = spec.referenced_variables().into_iter();
            let name = names.find(|name| plan.variables.get(name).is_none())?;
            Some(format!("`${{{name}}}` is not set; list it in the stage's `secrets:` or `env:`"))
        })
    })?;

    // Precompile bytecode. Stages cannot write here, so anything left would be recompiled on every
    // import. pip and setuptools take seconds and are rarely imported. Failures are ignored: some
    // packages ship files that do not compile, such as templates or code for other versions.
    let mut compile = Command::new(runner.python());
    compile.args(["-c", include_str!("precompile.py")]);
    runner.try_run(compile.arg(path.join("lib")), &plan.variables)?;

    if account.is_some() {
        let root = UnixUser::default();
        set_owner(path, &root)?;
    }
    runner.masker.mask_package_records(path).map_err(io_error("remove the secrets from", path))?;
    let file = path.join(ACTIVATION_FILE);
    replace_file(&file, activation.encode().as_bytes()).map_err(io_error("write", &file))?;

    // Sync before writing the marker. The contents are never verified again, so a crash must not
    // leave the marker without them.
    sync_file_system(path).map_err(io_error("sync", path))?;
    let python = interpreter(path, &plan.interpreter);
    let marker = path.join(COMPLETE_MARKER);
    let text = format!("{}\n{}\n", python.version, python.path.display());
    replace_file(&marker, text.as_bytes()).map_err(io_error("write", &marker))
}

/// Returns the interpreter and activation of an environment that is fully built and whose
/// interpreter still exists.
pub(super) fn open_complete(path: &Path) -> Option<(PythonInterpreter, Activation)> {
    let marker = read_text(&path.join(COMPLETE_MARKER)).ok()?;
    let (version, python) = marker.strip_suffix('\n')?.split_once('\n')?;
    let python = PythonInterpreter { path: python.into(), version: version.into() };
    let activation = Activation::decode(&read_text(&path.join(ACTIVATION_FILE)).ok()?);
    // The version is empty for a conda environment without Python.
    let is_intact =
        version.is_empty() || (python.path.exists() && path.join("bin/python").exists());
    is_intact.then_some((python, activation))
}

/// Creates the environment and installs its packages.
fn install(
    runner: &mut StepRunner<'_>,
    spec: &EnvironmentSpec,
    plan: &BuildPlan,
) -> Result<Activation, EnvironmentError> {
    let mut variables = plan.variables.clone();
    if runner.host.secrets.is_some() {
        // The usual caches would serve the private packages to other projects.
        for (name, folder) in
            [("PIP_CACHE_DIR", "pip"), ("UV_CACHE_DIR", "uv"), ("CONDA_PKGS_DIRS", "pkgs")]
        {
            variables.set(name, runner.scratch.join(folder));
        }
    }

    let mut activation = Activation::default();
    match (&plan.interpreter, &plan.uv) {
        (InterpreterSource::Conda { micromamba }, _) => {
            activation = conda::create(runner, micromamba, spec, &variables)?;
            let mut pairs = variables.0.into_iter().collect();
            let is_fixed = |_name: &str| false;
            activation.apply(&mut pairs, is_fixed);
            variables = BuildVariables(pairs.into_iter().collect());
        }
        (InterpreterSource::Download { uv, version }, _) => {
            // Inside the environment, the interpreter is read-only and is evicted with it.
            let mut variables = variables.clone();
            variables.set("UV_PYTHON_INSTALL_DIR", runner.environment_dir.join(".python"));
            let mut create = uv_venv(uv, version.as_ref(), runner.environment_dir);
            runner.run(&mut create, &variables, "venv").map_err(|error| match error {
                EnvironmentError::Step { tail, .. } => {
                    EnvironmentError::PythonDownload { wanted: version.clone(), tail }
                }
                other => other,
            })?;
        }
        (InterpreterSource::Host(python), Some(uv)) => {
            runner.run(
                &mut uv_venv(uv, &python.path, runner.environment_dir),
                &variables,
                "venv",
            )?;
        }
        (InterpreterSource::Host(python), None) => {
            let mut create = Command::new(&python.path);
            runner.run(
                create.args(["-m", "venv"]).arg(runner.environment_dir),
                &variables,
                "-m venv",
            )?;
        }
    }

    let installer = PackageInstaller::new(runner, spec, plan.uv.as_deref(), variables);
    installer.add_pip(runner)?;
    installer.install(runner)?;
    Ok(activation)
}

fn uv_venv(uv: &Path, python: &Path, path: &Path) -> Command {
    let mut command = Command::new(uv);
    command.args(["venv", "--no-project", "--allow-existing", "--python"]).arg(python).arg(path);
    command
}

/// Returns the interpreter of a built environment, without running it.
fn interpreter(path: &Path, source: &InterpreterSource) -> PythonInterpreter {
    let version = match source {
        InterpreterSource::Host(python) => return python.clone(),
        InterpreterSource::Download { version, .. } => {
            let config = read_text(&path.join("pyvenv.cfg")).unwrap_or_default();
            let full_version = config.lines().find_map(|line| line.strip_prefix("version_info = "));
            Some(full_version.unwrap_or(version).to_owned())
        }
        InterpreterSource::Conda { .. } => {
            let mut packages = conda_packages(path).into_iter();
            packages.find(|(name, _)| name == "python").map(|(_, version)| version)
        }
    };

    let python = path.join("bin/python");
    match version.filter(|version| !version.contains('\n') && python.exists()) {
        Some(version) => PythonInterpreter { path: python, version },
        None => PythonInterpreter { path: PathBuf::new(), version: String::new() },
    }
}

fn set_owner(path: &Path, user: &UnixUser) -> Result<(), EnvironmentError> {
    chown_recursively(path, user)
        .map_err(|error| io_error("change the owner of", path)(io::Error::other(error)))
}
