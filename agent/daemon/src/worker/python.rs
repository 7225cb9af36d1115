//! Provides a stage's Python environment: either built from the code's requirements, or an existing
//! one on the host.

mod build_variables;
mod conda_file;
mod cuda_check;
mod poetry_graph;
mod poetry_lock;
mod pyproject;
mod requirement_lines;
mod requirements;
mod snapshot_reader;
#[cfg(test)]
mod tests;
mod uv_lock;
mod uv_settings;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_pipeline::git_requirements::pin;
use runyard_proto::agent::{Python, WorkerSpec};
use runyard_runtime::environment::{
    BuildSecrets, BuiltEnvironment, EnvironmentCache, EnvironmentError, EnvironmentSpec,
};
use runyard_runtime::workspace::Workspace;
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use self::requirements::Requirements;
use super::{WorkerContext, WorkerHandle, cache_scope, secrets};
use crate::fault::WorkerFailure;

/// Minimum interval between progress reports of a build.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// The Python environment that a stage runs in.
#[derive(Debug)]
pub(super) struct ResolvedPythonEnv {
    pub(super) path: PathBuf,
    pub(super) built: Option<BuiltEnvironment>,
    /// Absolute paths of the code directories that contain packages.
    pub(super) sources: Vec<PathBuf>,
    /// Warnings for the start of the stage's log.
    pub(super) notices: Vec<String>,
}

/// Returns the environment that a stage requests, building it if necessary.
pub(super) async fn environment(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    python: &Python,
    workspace: &Workspace,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let work = workspace.work();
    let mut environment = match python.venv.clone() {
        venv if venv.is_empty() => from_cache(ctx, job, python, work).await?,
        venv => blocking(move || host_environment(&venv, &work)).await??,
    };

    let (ctx, job) = (ctx.clone(), job.clone());
    blocking(move || {
        if let Some(mismatch) = cuda_check::mismatch(&ctx, &job.spec(), &environment.path)? {
            environment.notices.push(refuse_or_warn(&job, mismatch)?);
        }
        Ok(environment)
    })
    .await?
}

/// Fails for a problem that need not break the stage. Version 1 of the pipeline file did not check
/// for it, so there it returns a warning instead.
fn refuse_or_warn(job: &WorkerHandle, problem: String) -> Result<String, WorkerFailure> {
    match job.spec().pipeline_version {
        0 | 1 => Ok(format!("warning: {problem}")),
        _ => Err(WorkerFailure::failure(problem)),
    }
}

async fn from_cache(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    python: &Python,
    work: PathBuf,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let (agent, worker, python, code) = (ctx.clone(), job.clone(), python.clone(), work.clone());
    let (environments, mut required) = blocking(move || -> Result<_, WorkerFailure> {
        let builder = agent.stage_user(&worker);
        let users = &agent.config.stage_users;
        let builder = builder.map(|user| (user.clone(), agent.paths.home(user, users)));
        let environments = agent.stores.environments.clone().with_build_user(builder);
        let environments = environments.with_scope(cache_scope::open(&agent, &worker)?);
        let mut required = read(&environments, &python, &code)?;
        apply_stage(&mut required.spec, &python, &worker.spec());
        Ok((environments, required))
    })
    .await??;
    let problems = std::mem::take(&mut required.problems).into_iter();
    let notices =
        problems.map(|problem| refuse_or_warn(job, problem)).collect::<Result<Vec<_>, _>>()?;

    let names = build_variables::secret_names(&required.spec, &job.spec());
    let mut build_secrets = None;
    if !names.is_empty() {
        let stage_secrets = secrets::fetch(&ctx.client.channels, job).await?;
        let values = stage_secrets
            .pairs()
            .iter()
            .filter(|(name, _)| names.contains(name))
            .cloned()
            .collect();
        build_secrets =
            Some(BuildSecrets { project: job.key.attempt.task.project.to_string(), values });
    }

    let (ctx, job) = (ctx.clone(), job.clone());
    blocking(move || {
        let mut built =
            build(&ctx, &job, &environments.with_secrets(build_secrets), &required.spec)?;
        for (name, value) in &required.variables {
            built.activation.set(name, value);
        }
        // Do not join `.`, which would appear in the paths that Python prints.
        let folder = |source: String| if source == "." { work.clone() } else { work.join(source) };
        let sources = required.sources.into_iter().map(folder).collect();
        Ok(ResolvedPythonEnv { path: built.path.clone(), built: Some(built), sources, notices })
    })
    .await?
}

/// Adds what the stage and its run decide to what the files say.
fn apply_stage(spec: &mut EnvironmentSpec, python: &Python, stage: &WorkerSpec) {
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    spec.python = non_empty(&python.version);
    spec.index = non_empty(&python.index);
    spec.no_build_isolation.extend(python.no_build_isolation.iter().cloned());
    spec.no_build_isolation.sort();
    spec.no_build_isolation.dedup();

    let mut texts = vec![&mut spec.requirements, &mut spec.constraints];
    if let Some(uv) = &mut spec.uv {
        texts.extend(uv.requirements.iter_mut().chain([&mut uv.tables]));
    }
    for text in texts {
        *text = pin(text, |key| python.git_commits.get(key).cloned());
    }
    spec.variables = build_variables::plain_variables(spec, stage);
}

/// Gets an environment from the cache, and reports the progress if it must be built.
fn build(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    environments: &EnvironmentCache,
    spec: &EnvironmentSpec,
) -> Result<BuiltEnvironment, WorkerFailure> {
    let mut last_report: Option<Instant> = None;
    let progress = |line: &str| {
        let line = line.trim();
        // An empty line only signals liveness, so it is reported only as the first update.
        if last_report.is_none_or(|at| !line.is_empty() && at.elapsed() >= PROGRESS_INTERVAL) {
            last_report = Some(Instant::now());
            let line: String = line.chars().take(200).collect();
            let colon = if line.is_empty() { "" } else { ": " };
            ctx.outbox.update_now(&job.key, |report| {
                report.phase = runyard_proto::agent::Phase::Preparing as i32;
                report.detail = format!("building the Python environment{colon}{line}");
            });
        }
        if job.cancel.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };

    let built = cache_scope::build(ctx, job, || environments.get(spec, progress))?;
    let built = built.map_err(|error| build_failure(&error))?;

    ctx.outbox.update_later(&job.key, |report| {
        let origin = if built.cached { "from the cache" } else { "built" };
        report.detail = match built.python.version.as_str() {
            "" => format!("conda environment {origin}"),
            version => format!("Python {version} environment {origin}"),
        };
    });
    Ok(built)
}

/// Classifies a build error. Uninstallable requirements are a user failure; a missing interpreter
/// or a disk problem is a node error.
fn build_failure(error: &EnvironmentError) -> WorkerFailure {
    match error {
        EnvironmentError::Step { .. } | EnvironmentError::UvSourcesWithConda => {
            WorkerFailure::failure(error_chain(error))
        }
        _ => WorkerFailure::with_cause_chain(error),
    }
}

fn host_environment(venv: &str, work: &Path) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let path = work.join(venv);
    if path.join("bin/python").exists() {
        return Ok(ResolvedPythonEnv {
            path,
            built: None,
            sources: Vec::new(),
            notices: Vec::new(),
        });
    }
    Err(WorkerFailure::error(format!(
        "`python: venv: {venv}`: `{}` does not exist on this node",
        path.join("bin/python").display()
    )))
}

/// Reads the stage's requirements in the format that the file's name selects.
fn read(
    environments: &EnvironmentCache,
    python: &Python,
    work: &Path,
) -> Result<Requirements, WorkerFailure> {
    let path = &python.requirements_path;
    if path.is_empty() {
        return requirements::of_text(work, &python.requirements)
            .map_err(|reason| WorkerFailure::failure(format!("Python environment: {reason}")));
    }

    let invalid = |reason| WorkerFailure::failure(format!("`python: {path}`: {reason}"));
    let read = match path.rsplit('/').next().unwrap_or_default() {
        "uv.lock" => {
            // Verify that the path to the lock file does not leave the snapshot through a symlink.
            super::stage_files::open_stage_file(work, path).map_err(invalid)?;
            let folder = work.join(path).parent().map_or_else(|| work.into(), Path::to_path_buf);
            let exported =
                environments.export_uv_lock(&folder).map_err(|error| build_failure(&error))?;
            uv_lock::read(work, path, &exported)
        }
        "poetry.lock" => poetry_lock::read(work, path),
        name if name.ends_with(".yml") || name.ends_with(".yaml") => conda_file::read(work, path),
        _ => requirements::read(work, path),
    };
    read.map_err(invalid)
}
