//! Keeps a worker that runs a fork's code out of the caches that other workers read. The
//! coordinator marks such a worker with a cache scope.
//!
//! The worker gets a throwaway home and its run's own Python environment, and sees the shared
//! caches read-only. A container needs none of this, because it mounts only its own workspace.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::environment::CacheScope;
use runyard_runtime::{ExitReason, ExitStatus, with_read_only_paths};

use super::operator_settings::{is_cache_directory, operator_settings};
use super::{FrameworkCaches, ProcessHost, WorkerContext, WorkerHandle};
use crate::fault::WorkerFailure;
use crate::stage_users::StageUsers;

/// Returns whether the worker is a host process with a cache scope.
pub(super) fn is_fork_host_process(spec: &WorkerSpec) -> bool {
    !spec.cache_scope.is_empty() && spec.image.is_empty()
}

/// Returns the worker's scope, if it has one, and creates its throwaway home.
pub(super) fn open(
    ctx: &WorkerContext,
    job: &WorkerHandle,
) -> Result<Option<CacheScope>, WorkerFailure> {
    let spec = job.spec();
    if !is_fork_host_process(&spec) {
        return Ok(None);
    }

    let home = job.workspace(&ctx.paths).home();
    let created = match (fs_err::create_dir(&home), ctx.stage_user(job)) {
        (Err(error), _) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        (Ok(()), Some(account)) => {
            std::os::unix::fs::lchown(&home, Some(account.user.uid), Some(account.user.gid))
        }
        (created, _) => created,
    };
    created.map_err(|error| {
        WorkerFailure::system_error(format!("failed to create the stage's home directory: {error}"))
    })?;
    Ok(Some(CacheScope { name: spec.cache_scope.clone(), home }))
}

/// Runs an environment build. For a scoped worker, the shared caches are read-only meanwhile if the
/// host allows it. Otherwise the worker gets a [`warning`].
pub(super) fn confine_build<T: Send>(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    work: impl FnOnce() -> T + Send,
) -> Result<T, WorkerFailure> {
    if !is_fork_host_process(&job.spec()) || !can_confine_builds(ctx, job) {
        return Ok(work());
    }

    // The build writes to the environment cache, whose finished entries belong to root.
    let venv = None;
    let mut paths = shared_paths(ctx, job, venv);
    paths.retain(|path| !ctx.stores.environments.folder().starts_with(path));
    let frameworks = FrameworkCaches::new(&ctx.paths);
    paths.extend(frameworks.folder().canonicalize().ok());

    with_read_only_paths(&paths, work).map_err(|error| {
        WorkerFailure::system_error(format!("failed to make the shared caches read-only: {error}"))
    })
}

fn can_confine_builds(ctx: &WorkerContext, job: &WorkerHandle) -> bool {
    ctx.stage_user(job).is_some() && has_privileged_mounts(&ctx.host)
}

/// Returns whether no fork's code, of any project, can change this node's shared caches.
pub(crate) fn protects_caches(host: &ProcessHost, users: &StageUsers) -> bool {
    users.are_all_unprivileged() && has_privileged_mounts(host)
}

fn has_privileged_mounts(host: &ProcessHost) -> bool {
    host.isolation.read_only_mounts && !host.isolation.user_namespace
}

/// Returns the existing directories that other workers read and a scoped worker must not write.
/// `venv` is the worker's Python environment.
pub(super) fn shared_paths(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    venv: Option<&Path>,
) -> Vec<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let mut paths = vec![ctx.stores.environments.folder().to_path_buf(), ctx.paths.cache()];
    match ctx.stage_user(job) {
        Some(account) => paths.push(ctx.paths.home(account, &ctx.config.stage_users)),
        None => {
            paths.extend(variable("HOME").map(|home| home.join(".cache")));
            paths.extend(variable("XDG_CACHE_HOME"));
        }
    }
    paths.extend(["PIP_CACHE_DIR", "UV_CACHE_DIR"].into_iter().filter_map(variable));
    let library_caches = operator_settings().iter().filter(|(name, _)| is_cache_directory(name));
    paths.extend(library_caches.map(|(_, path)| PathBuf::from(path)));
    paths.extend(venv.map(Path::to_path_buf));

    // Read-only mounts are recursive, and the worker's own directory must stay writable.
    let worker_dir = job.folder(&ctx.paths);
    let canonical = paths.iter().filter_map(|path| path.canonicalize().ok());
    let mut paths: Vec<_> = canonical
        .filter(|path| !worker_dir.starts_with(path) && !path.starts_with(&worker_dir))
        .collect();
    paths.sort();
    paths.dedup_by(|inner, outer| inner.starts_with(outer));
    paths
}

/// Returns a warning if the host could not stop a scoped worker from writing the shared caches.
pub(super) fn warning(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    status: &ExitStatus,
) -> Option<String> {
    if !is_fork_host_process(&job.spec()) || status.reason == ExitReason::NotStarted {
        return None;
    }

    let had_mounts = status.isolation_report.split(' ').any(|word| word == "read-only-mounts");
    let cause = match ctx.stage_user(job) {
        None => "stages run as the agent's user",
        Some(_) if had_mounts && can_confine_builds(ctx, job) => return None,
        Some(_) => "it has no read-only mounts",
    };
    Some(format!(
        "this node cannot stop a fork's code from changing the caches of other runs, because {cause}; \
         run the agent as root with `--stage-user`, on a host with mount namespaces"
    ))
}
