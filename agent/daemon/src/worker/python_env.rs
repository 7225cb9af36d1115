//! The step of a worker's preparation that provides its [Python environment](crate::python).

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_proto::agent::Python;
use runyard_runtime::environment::{
    BuildSecrets, BuiltEnvironment, EnvironmentCache, EnvironmentSpec,
};
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle, cache_scope, reads, secrets};
use crate::fault::WorkerFailure;
use crate::python::{
    BACKEND_SCRIPT, ResolvedPythonEnv, add_setup_projects, apply_stage_settings, build_failure,
    cuda_mismatch, host_environment, locate_requirements, read_requirements, secret_names,
};
use crate::stored_pipelines;

/// Minimum interval between progress reports of a build.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// Returns the environment that a stage requests, building it if necessary. `model` is the
/// directory of the model that a replica serves.
pub(super) async fn environment(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    python: &Python,
    workspace: &Workspace,
    model: Option<&Path>,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let work_dir = workspace.work_dir();
    let mut environment = match python.venv.clone() {
        venv if venv.is_empty() => {
            let (python, root) = locate_requirements(python, work_dir, model)?;
            from_cache(ctx, job, &python, root, workspace.tmp()).await?
        }
        venv => blocking(move || host_environment(&venv, &work_dir)).await??,
    };

    let (ctx, job) = (ctx.clone(), job.clone());
    blocking(move || {
        if let Some(mismatch) = cuda_mismatch(&ctx.devices, &job.spec(), &environment.path)? {
            environment.notices.push(refuse_or_warn(&job, mismatch)?);
        }
        Ok(environment)
    })
    .await?
}

/// Fails with `problem`, although the stage might run despite it. Returns a warning instead
/// for a stored pipeline that has no such checks.
fn refuse_or_warn(job: &WorkerHandle, problem: String) -> Result<String, WorkerFailure> {
    if stored_pipelines::tolerates_environment_problems(&job.spec()) {
        return Ok(format!("warning: {problem}"));
    }
    Err(WorkerFailure::user_failure(problem))
}

/// Provides the environment that the files in `root` describe. `scratch` is for temporary files.
async fn from_cache(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    python: &Python,
    root: PathBuf,
    scratch: PathBuf,
) -> Result<ResolvedPythonEnv, WorkerFailure> {
    let (owned_ctx, worker, settings, owned_root) =
        (ctx.clone(), job.clone(), python.clone(), root.clone());
    let (environments, mut requirements) = blocking(move || -> Result<_, WorkerFailure> {
        let build_user = owned_ctx.stage_user(&worker);
        let users = &owned_ctx.config.stage_users;
        let build_user = build_user.map(|user| (user.clone(), owned_ctx.paths.home(user, users)));
        let environments = owned_ctx.stores.environments.clone().with_build_user(build_user);
        // A fork's code gets a scope, which keeps its environment apart from those of other runs.
        let environments = environments.with_scope(cache_scope::open(&owned_ctx, &worker)?);
        let mut requirements = read_requirements(&environments, &settings, &owned_root)?;
        apply_stage_settings(&mut requirements.spec, &settings, &worker.spec());
        Ok((environments, requirements))
    })
    .await??;
    let problems = std::mem::take(&mut requirements.problems).into_iter();
    let mut notices =
        problems.map(|problem| refuse_or_warn(job, problem)).collect::<Result<Vec<_>, _>>()?;

    if !requirements.setup_projects.is_empty() {
        let secrets = build_secrets(ctx, job, &requirements.spec).await?;
        let environments = environments.clone().with_secrets(secrets);
        let (ctx, job, python, root) = (ctx.clone(), job.clone(), python.clone(), root.clone());
        (requirements, notices) = blocking(move || -> Result<_, WorkerFailure> {
            let mut run = |spec: &EnvironmentSpec, request: &str| {
                environments.run_script(
                    spec,
                    BACKEND_SCRIPT,
                    request,
                    &scratch,
                    progress(&ctx, &job),
                )
            };
            let add = || add_setup_projects(&mut requirements, &python, &root, &mut run);
            notices.extend(cache_scope::confine_build(&ctx, &job, add)??);
            reads::forget_readmes(&job, &job.workspace(&ctx.paths).work_dir());
            apply_stage_settings(&mut requirements.spec, &python, &job.spec());
            Ok((requirements, notices))
        })
        .await??;
    }

    let build_secrets = build_secrets(ctx, job, &requirements.spec).await?;
    let (ctx, job) = (ctx.clone(), job.clone());
    blocking(move || {
        let mut built =
            build(&ctx, &job, &environments.with_secrets(build_secrets), &requirements.spec)?;
        for (name, value) in &requirements.variables {
            built.activation.set(name, value);
        }
        // Do not join `.`, which would appear in the paths that Python prints.
        let folder = |source: String| if source == "." { root.clone() } else { root.join(source) };
        let sources = requirements.source_dirs.into_iter().map(folder).collect();
        Ok(ResolvedPythonEnv {
            path: built.path.clone(),
            built: Some(built),
            source_dirs: sources,
            notices,
        })
    })
    .await?
}

/// Fetches the secrets that the build of `spec` uses, if there are any.
async fn build_secrets(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    spec: &EnvironmentSpec,
) -> Result<Option<BuildSecrets>, WorkerFailure> {
    let names = secret_names(spec, &job.spec());
    if names.is_empty() {
        return Ok(None);
    }

    let stage_secrets = secrets::fetch(&ctx.client.channels, job).await?;
    let values =
        stage_secrets.pairs().iter().filter(|(name, _)| names.contains(name)).cloned().collect();
    Ok(Some(BuildSecrets { project: job.key.attempt.task.project.to_string(), values }))
}

/// Returns the function that reports a build's output, and cancels the build with its worker.
fn progress(ctx: &WorkerContext, job: &WorkerHandle) -> impl FnMut(&str) -> ControlFlow<()> {
    let mut throttle = LineThrottle::default();
    move |line: &str| {
        // Even a silent build counts as progress: its commands are killed if they are idle.
        job.fetch_counter.step();
        if let Some(line) = throttle.due_line(line, Instant::now()) {
            let colon = if line.is_empty() { "" } else { ": " };
            ctx.outbox.update_now(&job.key, |report| {
                report.phase = runyard_proto::agent::Phase::Preparing as i32;
                report.detail = format!("building the Python environment{colon}{line}");
            });
        }
        if job.cancel_prepare.is_cancelled() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Chooses the lines of a build's output that are reported.
#[derive(Debug, Default)]
struct LineThrottle {
    last_report: Option<Instant>,
    /// The newest line, if it came too early. It names the step that a silent build is in.
    unreported: String,
}

impl LineThrottle {
    /// An empty `line` only signals liveness, so it is reported only as the first update.
    fn due_line(&mut self, line: &str, now: Instant) -> Option<String> {
        if !line.trim().is_empty() {
            self.unreported = line.trim().chars().take(200).collect();
        }
        let is_due = |at| !self.unreported.is_empty() && now - at >= PROGRESS_INTERVAL;
        self.last_report.is_none_or(is_due).then(|| {
            self.last_report = Some(now);
            std::mem::take(&mut self.unreported)
        })
    }
}

/// Gets an environment from the cache, and reports the progress if it must be built.
fn build(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    environments: &EnvironmentCache,
    spec: &EnvironmentSpec,
) -> Result<BuiltEnvironment, WorkerFailure> {
    let progress = progress(ctx, job);
    let built = cache_scope::confine_build(ctx, job, || environments.get_or_build(spec, progress))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_before_a_silent_step_is_reported() {
        let (mut throttle, start) = (LineThrottle::default(), Instant::now());
        let mut at = |ms, line| throttle.due_line(line, start + Duration::from_millis(ms));
        assert_eq!(at(0, "Resolving").as_deref(), Some("Resolving"));
        assert_eq!(at(1, "Building flash-attn"), None);
        assert_eq!(at(1_000, "").as_deref(), Some("Building flash-attn"));
        assert_eq!(at(2_000, ""), None);
    }
}
