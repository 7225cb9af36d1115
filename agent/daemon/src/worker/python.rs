//! Provides a stage's Python environment: either built from the code's requirements, or an existing
//! one on the host.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_proto::agent::Python;
use runyard_runtime::environment::{
    BuiltEnvironment, EnvironmentCache, EnvironmentError, EnvironmentSpec,
};
use runyard_runtime::workspace::Workspace;

use super::requirements::{self, Requirements};
use super::{WorkerContext, WorkerHandle, cache_scope};
use crate::fault::{WorkerFailure, blocking, chain};

/// Minimum interval between progress reports of a build.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// The Python environment that a stage runs in.
#[derive(Debug)]
pub(super) struct ResolvedPythonEnv {
    pub(super) path: PathBuf,
    pub(super) built: Option<BuiltEnvironment>,
    /// Absolute paths of the code directories that contain packages.
    pub(super) sources: Vec<PathBuf>,
}

/// Returns the environment that a stage requests, building it if necessary.
pub(super) async fn environment(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    python: &Python,
    space: &Workspace,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let (ctx, job) = (ctx.clone(), job.clone());
    let (python, work) = (python.clone(), space.work());
    blocking(move || {
        if !python.venv.is_empty() {
            return of_host(&python.venv, &work);
        }
        let users = &ctx.config.stage_users;
        let builder = ctx.stage_user(&job);
        let builder = builder.map(|user| (user.clone(), ctx.paths.home(user, users)));
        let environments = ctx.stores.environments.clone().with_build_user(builder);
        let environments = environments.with_scope(cache_scope::open(&ctx, &job)?);
        let wanted = requirements(&environments, &python, &work)?;
        let Requirements { list, constraints, sources } = wanted;
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let spec = EnvironmentSpec {
            requirements: list.into_bytes(),
            constraints: constraints.into_bytes(),
            python: some(&python.version),
            index: some(&python.index),
        };
        let mut told: Option<Instant> = None;
        let progress = |line: &str| {
            let line = line.trim();
            // An empty line only signals liveness, so it is reported only as the first update.
            if told.is_none_or(|at| !line.is_empty() && at.elapsed() >= PROGRESS_INTERVAL) {
                told = Some(Instant::now());
                let line: String = line.chars().take(200).collect();
                let colon = if line.is_empty() { "" } else { ": " };
                ctx.outbox.update_now(&job.key, |report| {
                    report.phase = runyard_proto::agent::Phase::Preparing as i32;
                    report.detail = format!("building the Python environment{colon}{line}");
                });
            }
            match job.cancel.is_cancelled() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let built = cache_scope::build(&ctx, &job, || environments.get(&spec, progress))?;
        let built = built.map_err(|error| fault(&error))?;
        ctx.outbox.update_later(&job.key, |report| {
            let how = if built.cached { "from the cache" } else { "built" };
            report.detail = format!("Python {} environment {how}", built.python.version);
        });
        // Do not join `.`, which would appear in the paths that Python prints.
        let folder = |source: String| if source == "." { work.clone() } else { work.join(source) };
        let sources = sources.into_iter().map(folder).collect();
        Ok(ResolvedPythonEnv { path: built.path.clone(), built: Some(built), sources })
    })
    .await
}

/// Classifies a build error. Uninstallable requirements are a user failure; a missing interpreter
/// or a disk problem is a node error.
fn fault(error: &EnvironmentError) -> WorkerFailure {
    match error {
        EnvironmentError::Step { .. } => WorkerFailure::failure(chain(error)),
        _ => WorkerFailure::with_cause_chain(error),
    }
}

fn of_host(venv: &str, work: &Path) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let path = work.join(venv);
    if path.join("bin/python").exists() {
        return Ok(ResolvedPythonEnv { path, built: None, sources: Vec::new() });
    }
    Err(WorkerFailure::error(format!(
        "`python: venv: {venv}`: `{}` does not exist on this node",
        path.join("bin/python").display()
    )))
}

/// Returns the requirements to install in the environment.
fn requirements(
    environments: &EnvironmentCache,
    python: &Python,
    work: &Path,
) -> Result<Requirements, WorkerFailure> {
    let path = &python.requirements_path;
    if path.is_empty() {
        return requirements::of_text(work, &python.requirements)
            .map_err(|why| WorkerFailure::failure(format!("Python environment: {why}")));
    }
    let read = match path.rsplit('/').next() {
        Some("uv.lock") => {
            // Verify that the path to the lock file does not leave the snapshot through a symlink.
            super::stage_files::open_stage_file(work, path)
                .map_err(|why| WorkerFailure::failure(format!("`python: {path}`: {why}")))?;
            let folder = work.join(path).parent().map_or_else(|| work.into(), Path::to_path_buf);
            let exported = environments.export_uv_lock(&folder).map_err(|error| fault(&error))?;
            requirements::parse_lock_export(work, path, &exported)
        }
        _ => requirements::read(work, path),
    };
    read.map_err(|why| WorkerFailure::failure(format!("`python: {path}`: {why}")))
}
