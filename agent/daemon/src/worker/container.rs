//! Workers that run in containers: builds the command for the shim, and cleans up what remains if
//! that command is killed.

use std::ffi::OsString;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use runyard_agent_core::CoreInput;
use runyard_proto::agent::WorkerSpec as DesiredSpec;
use runyard_runtime::container::{
    BindMount, ContainerEngine, ContainerSpec, ENGINE_STOP_SIGNAL, NetworkMode,
};
use runyard_runtime::{Account, CgroupLimits, ExitReason, ExitStatus, IsolationMode, WorkerSpec};
use runyard_transport::task::blocking;
use runyard_types::ImageRef;

use super::env_vars::{fixed_container_port, server_bind_address};
use super::limits::{PIDS_MAX, cpu_share_milli};
use super::prepared::PreparedWorker;
use super::{WorkerContext, WorkerHandle, stable_work_dir};
use crate::containers::ContainerManager;
use crate::fault::WorkerFailure;
use crate::host::host_memory_bytes;
use crate::state_dir::AgentPaths;
use crate::worker_layout;

/// Exit statuses that the engine's client itself uses: it failed, or the image has no shell.
const CLIENT_EXIT_CODES: std::ops::RangeInclusive<i32> = 125..=127;
/// The exit status of a client that lost its daemon.
const LOST_DAEMON_EXIT_CODE: i32 = 125;
/// The exit status of a container that its engine has stopped.
const ENGINE_STOP_EXIT_CODE: i32 = 128 + ENGINE_STOP_SIGNAL as i32;
/// The exit status of a container that was killed.
const KILLED_EXIT_CODE: i32 = 128 + nix::libc::SIGKILL;
/// Interval between attempts to remove a container.
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time that a worker's result waits for its container to be removed.
const RESULT_DELAY_MAX: Duration = Duration::from_secs(10);
/// Replaces [`RESULT_DELAY_MAX`] for a stage that the engine has interrupted. The removal succeeds once the engine is back,
/// and until then each retry would fail at once.
const INTERRUPTED_RESULT_DELAY_MAX: Duration = Duration::from_secs(120);

/// Returns the image that a worker runs in, or `None` for a host process.
pub(super) fn image(spec: &DesiredSpec) -> Result<Option<ImageRef>, WorkerFailure> {
    match spec.image.as_str() {
        "" => Ok(None),
        name => ImageRef::parse(name)
            .map(Some)
            .map_err(|error| WorkerFailure::user_failure(error.to_string())),
    }
}

/// What a stage runs inside its container.
pub(super) struct ContainerCommand<'a> {
    pub(super) argv: Vec<OsString>,
    pub(super) env: Vec<(OsString, OsString)>,
    /// See [`user_for_mounts`].
    pub(super) user: Option<&'a Account>,
    /// Mounts besides the workspace and the inputs.
    pub(super) caches: Vec<BindMount>,
}

/// Builds the shim spec that runs `command` in a container, through the engine's client.
pub(super) fn shim_spec(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
    image: &ImageRef,
    command: ContainerCommand<'_>,
    limits: CgroupLimits,
) -> Result<WorkerSpec, WorkerFailure> {
    let ContainerCommand { argv, mut env, user, caches } = command;
    let engine = ctx.stores.containers.engine()?;
    let workspace = worker.workspace(&ctx.paths);
    if let Some(account) = user {
        tracing::info!(worker = %worker.key, user = account.name, "running the container as the stage user because of its mounts");
        workspace
            .set_owner(&account.user)
            .map_err(|error| WorkerFailure::system_error_from(&error))?;
        add_user_variables(&mut env, &account.name);
    }

    let workspace_root = worker.folder(&ctx.paths).join(worker_layout::WORKSPACE_DIR);
    let workspace_mount = BindMount { path: workspace_root.clone(), read_only: false };
    let exec_env_mount = BindMount { path: exec_env_dir(&ctx.paths, worker), read_only: true };
    fs_err::create_dir_all(&exec_env_mount.path)
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    let mounts = prepared.mounts.iter();
    // Symlinks in the workspace point to host paths, so mount each at the same path in the
    // container.
    let mounts = mounts.map(|(host, _)| BindMount { path: host.clone(), read_only: true });
    let mut binds: Vec<BindMount> =
        [workspace_mount, exec_env_mount].into_iter().chain(mounts).collect();
    if prepared.overlay.is_some() {
        // `/tmp` bypasses the overlay, so no placeholder may be renamed into it by this path.
        binds.push(BindMount { path: workspace.tmp(), read_only: false });
    }
    for cache in caches {
        if binds.iter().all(|bind| bind.path != cache.path) {
            binds.push(cache);
        }
    }

    let spec = worker.spec();
    let memory_bytes = spec.resources.as_ref().map_or(0, |resources| resources.memory_bytes);
    let is_real = |uuid: &&String| !ctx.devices.is_simulated(uuid);
    let needs_kill_cgroup = true;
    let cgroups = ctx.host.isolation.cgroups.plan(&worker.unique_name, &limits, needs_kill_cgroup);
    let network =
        fixed_container_port(&spec).map_or(NetworkMode::Host, |port| NetworkMode::Private {
            port,
            host_address: SocketAddrV4::new(
                server_bind_address(&ctx.address_for(worker)),
                prepared.port,
            ),
        });
    let stable_work = stable_work_dir(&env);
    let stable_workspace = stable_work.is_some().then_some(workspace_root.as_path());
    let work = stable_work.unwrap_or_else(|| workspace.work_dir());
    let container = ContainerSpec {
        worker_uid: &worker.unique_name,
        agent: &ctx.registry.agent_id,
        image,
        argv,
        // An image's default command or entrypoint expects the image's working directory.
        cwd: prepared.image_config.as_ref().map_or(&work, |config| &config.cwd),
        start_marker: &workspace.start_marker(),
        binds,
        overlay: prepared.overlay.as_ref(),
        stable_workspace,
        tmp: &workspace.tmp(),
        network,
        gpus: crate::worker_spec::command_devices(&spec).iter().filter(is_real).cloned().collect(),
        user: user.map(|account| &account.user),
        memory_bytes: Some(memory_bytes).filter(|bytes| *bytes > 0),
        cpu_milli: cpu_share_milli(&spec),
        pids_max: limits.pids.unwrap_or(PIDS_MAX),
        // As much shared memory as a stage without a container gets.
        shm_bytes: host_memory_bytes() / 2,
        cgroups: (&cgroups, &worker.folder(&ctx.paths).join("hooks")),
    };

    let argv =
        engine.command(&container).map_err(|error| WorkerFailure::system_error_from(&error))?;
    Ok(WorkerSpec {
        argv,
        env: engine_client_environment(),
        container_env: env,
        cwd: "/".into(),
        // The engine tracks its containers by host PIDs and mounts, so its client must not be
        // isolated.
        isolation: IsolationMode::None,
        cgroups,
        ..WorkerSpec::default()
    })
}

/// Returns the project's stage user if the container must run as that user. Containers normally run
/// as root, which can install anything. But root could read other projects' files under a mount, and a
/// file server may deny it access (root squash).
pub(super) fn user_for_mounts<'a>(
    ctx: &'a WorkerContext,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
) -> Option<&'a Account> {
    let user = ctx.stage_user(worker)?;
    let has_project_users = !ctx.config.stage_users.projects.is_empty();
    prepared
        .mounts
        .iter()
        .any(|(host, _)| has_project_users || has_root_squash(host))
        .then_some(user)
}

/// Returns whether a file system treats root as an ordinary user. Denied write access counts too,
/// because a world-readable directory may still contain files that root cannot read.
fn has_root_squash(path: &Path) -> bool {
    let is_denied = |mode| access(path, mode) == Err(Errno::EACCES);
    is_denied(AccessFlags::R_OK) || is_denied(AccessFlags::W_OK)
}

/// Sets a user name and a writable home for a user that the image does not define. Some programs
/// fail without them.
fn add_user_variables(variables: &mut Vec<(OsString, OsString)>, name: &str) {
    for (variable, value) in [("HOME", "/tmp"), ("USER", name), ("LOGNAME", name)] {
        if !variables.iter().any(|(listed, _)| listed == variable) {
            variables.push((variable.into(), value.into()));
        }
    }
}

/// Returns the directory through which exec sessions in the worker's container receive their
/// environment variables.
pub(crate) fn exec_env_dir(paths: &AgentPaths, worker: &WorkerHandle) -> PathBuf {
    worker.folder(paths).join(worker_layout::EXEC_ENV_DIR)
}

/// Returns the environment for the engine's client. It contains nothing that a stage could set.
pub(crate) fn engine_client_environment() -> Vec<(OsString, OsString)> {
    const NAMES: [&str; 13] = [
        "PATH",
        "HOME",
        "USER",
        "LOGNAME",
        "LANG",
        "TMPDIR",
        "DBUS_SESSION_BUS_ADDRESS",
        "REGISTRY_AUTH_FILE",
        "SSL_CERT_FILE",
        "SSL_CERT_DIR",
        "HTTP_PROXY",
        "HTTPS_PROXY",
        "NO_PROXY",
    ];
    const PREFIXES: [&str; 5] = ["XDG_", "CONTAINER", "DOCKER_", "STORAGE_", "_CONTAINERS_"];

    let is_for_engine = |name: &str| {
        NAMES.iter().any(|listed| name.eq_ignore_ascii_case(listed))
            || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_for_engine)).collect()
}

/// What a daemon-based engine reported about a container before it was removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ContainerExitInfo {
    /// Whether a process in the container was OOM-killed.
    ran_out_of_memory: bool,
    /// Whether the daemon was down after the container's end.
    was_daemon_down: bool,
}

/// Returns the exit status of a worker's command, in a container or not, if one was recorded.
pub(super) fn final_status(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
) -> Result<Option<ExitStatus>, WorkerFailure> {
    if let Some(reason) = worker.shim_lost_reason() {
        return Err(WorkerFailure::system_error(format!("shim lost: {reason}")));
    }

    // This reads one small file, which is not worth a blocking thread.
    let status = worker
        .read_exit_status(&ctx.paths)
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    if worker.spec().image.is_empty() {
        return Ok(status);
    }

    let has_started = worker.workspace(&ctx.paths).start_marker().exists();
    let exit_info = exit_info(&ctx.paths, &ctx.stores.containers, worker);
    Ok(status.map(|status| stage_status(status, has_started, exit_info)))
}

/// Translates the exit status of the engine's client into the stage's. The client reports a fatal
/// signal as 128 + N, like a shell. `exit_info` is present for a daemon-based engine, whose client may
/// have lost the container that it waited for.
pub(super) fn stage_status(
    client_status: ExitStatus,
    has_started: bool,
    exit_info: Option<ContainerExitInfo>,
) -> ExitStatus {
    let client_status = match exit_info {
        // The shim measured only the client, not the container.
        Some(exit_info) => ExitStatus {
            oom_kills: exit_info.ran_out_of_memory.into(),
            peak_memory_bytes: 0,
            cpu_ms: 0,
            ..client_status
        },
        None => client_status,
    };

    let is_stopped_by_engine = match client_status.code {
        Some(ENGINE_STOP_EXIT_CODE) => true,
        // A daemon that shuts down kills what ignores its signal, or what it cannot signal without
        // containerd.
        Some(KILLED_EXIT_CODE) => exit_info.is_some_and(|info| info.was_daemon_down),
        _ => false,
    };
    let interrupted = |cause: &str| ExitStatus {
        reason: ExitReason::HostShutdown,
        error: Some(cause.to_owned()),
        ..client_status.clone()
    };
    match client_status.code {
        Some(code)
            if client_status.reason == ExitReason::Exit
                && !has_started
                && CLIENT_EXIT_CODES.contains(&code) =>
        {
            let error = format!(
                "container failed to start (exit status {code}); see the last lines of the log"
            );
            ExitStatus { reason: ExitReason::NotStarted, error: Some(error), ..client_status }
        }
        // A stage that itself exits with 125 is retried needlessly, which is better than losing its
        // work by blaming it for a lost container.
        Some(LOST_DAEMON_EXIT_CODE)
            if client_status.reason == ExitReason::Exit && has_started && exit_info.is_some() =>
        {
            interrupted(
                "container lost, possibly because the Docker daemon restarted (exit status 125)",
            )
        }
        _ if is_stopped_by_engine && client_status.reason == ExitReason::Exit => interrupted(
            "the container engine stopped the container (a restart of Docker, a shutdown or an \
             administrator)",
        ),
        Some(code @ 129..=159) => {
            ExitStatus { code: None, signal: Some(code - 128), ..client_status }
        }
        _ => client_status,
    }
}

/// Returns the engine that runs the worker's container.
pub(crate) fn worker_container_engine(
    paths: &AgentPaths,
    containers: &ContainerManager,
    worker: &WorkerHandle,
) -> Result<ContainerEngine, WorkerFailure> {
    let shim =
        worker.open_shim_dir(paths).map_err(|error| WorkerFailure::system_error_from(&error))?;
    let spec = shim
        .map(|shim| shim.spec())
        .transpose()
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    match spec.and_then(|spec| ContainerEngine::from_command(&spec.argv)) {
        Some(engine) => Ok(engine),
        None => containers.engine(),
    }
}

/// Returns the recorded exit information of a worker's container, or `None` if its engine has no
/// daemon.
pub(super) fn exit_info(
    paths: &AgentPaths,
    containers: &ContainerManager,
    worker: &WorkerHandle,
) -> Option<ContainerExitInfo> {
    let has_daemon =
        worker_container_engine(paths, containers, worker).is_ok_and(|engine| engine.has_daemon());
    let has_marker = |name| worker.folder(paths).join(name).exists();
    has_daemon.then(|| ContainerExitInfo {
        ran_out_of_memory: has_marker(worker_layout::OOM_MARKER),
        was_daemon_down: has_marker(worker_layout::DAEMON_DOWN_MARKER),
    })
}

/// Removes a worker's container, and records its [`ContainerExitInfo`].
fn remove(ctx: &WorkerContext, worker: &WorkerHandle) -> Result<(), WorkerFailure> {
    let engine = worker_container_engine(&ctx.paths, &ctx.stores.containers, worker)?;
    let record = |marker| {
        if let Err(error) = fs_err::write(worker.folder(&ctx.paths).join(marker), "") {
            tracing::warn!(worker = %worker.key, %error, "failed to record how the container ended");
        }
    };

    let oom_query = engine.has_daemon().then(|| engine.ran_out_of_memory(&worker.unique_name));
    if matches!(oom_query, Some(Ok(true))) {
        record(worker_layout::OOM_MARKER);
    }
    let removal = engine.remove_container(&worker.unique_name);
    // The query also fails if the container is gone, but then the removal succeeds.
    if matches!(oom_query, Some(Err(_))) && removal.is_err() {
        record(worker_layout::DAEMON_DOWN_MARKER);
    }
    removal.map_err(|error| WorkerFailure::system_error_from(&error))
}

/// Returns how long the worker's result waits for its container to be removed.
fn result_delay_max(ctx: &WorkerContext, worker: &WorkerHandle) -> Duration {
    let status = final_status(ctx, worker).ok().flatten();
    let is_interrupted = status.is_some_and(|status| status.reason == ExitReason::HostShutdown);
    // A replica has no retries to lose, and its replacement must not wait.
    if is_interrupted && worker.spec().serve.is_none() {
        INTERRUPTED_RESULT_DELAY_MAX
    } else {
        RESULT_DELAY_MAX
    }
}

/// Removes a worker's container, retrying until it is gone. Not needed if podman exited normally,
/// since it then removes the container itself.
pub(super) async fn remove_with_retries(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    let status = worker.read_exit_status(&ctx.paths).ok().flatten();
    let is_clean = |status: &ExitStatus| {
        status.reason == ExitReason::Exit
            && status.code.is_some_and(|code| !CLIENT_EXIT_CODES.contains(&code))
    };
    let has_daemon = worker_container_engine(&ctx.paths, &ctx.stores.containers, worker)
        .is_ok_and(|engine| engine.has_daemon());
    if !has_daemon && status.as_ref().is_some_and(is_clean) {
        return;
    }

    let started_at = Instant::now();
    loop {
        let (agent, handle) = (ctx.clone(), worker.clone());
        let removed = blocking(move || remove(&agent, &handle));
        let Err(fault) = WorkerFailure::flatten(removed.await) else { return };

        tracing::warn!(worker = %worker.key, reason = fault.reason, "failed to remove container; retrying");
        if started_at.elapsed() >= result_delay_max(ctx, worker) {
            // `Wedged` lets the result be published while the worker still holds its resources.
            let text = format!("failed to remove the container: {}", fault.reason);
            ctx.outbox.update_now(&worker.key, |report| report.wedged = text);
            ctx.inbox.send_input(CoreInput::Wedged { key: worker.key.clone() }).await;
        }
        tokio::time::sleep(REMOVE_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a14_agent_rejects_malicious_image_names() {
        let read =
            |name: &str| image(&DesiredSpec { image: name.into(), ..DesiredSpec::default() });
        assert_eq!(read("").expect("a process of this host"), None);
        assert!(read("busybox:1").expect("a name").is_some());
        for name in ["--privileged", "-v=/:/host", "busybox -v /:/host", "busybox\n", "../x", "/x"]
        {
            let refused = read(name).expect_err(name);
            assert_eq!(refused.cause, runyard_types::Cause::Failure, "{refused:?}");
        }
    }

    #[test]
    fn container_exit_status_reflects_its_main_process() {
        let exit = |code| ExitStatus { code: Some(code), ..ExitStatus::default() };
        let ended = |code, began| {
            let status = stage_status(exit(code), began, None);
            (status.code, status.signal, status.reason)
        };
        assert_eq!(ended(3, true), (Some(3), None, ExitReason::Exit));
        assert_eq!(ended(137, true), (None, Some(9), ExitReason::Exit));
        assert_eq!(ended(125, true), (Some(125), None, ExitReason::Exit), "the stage's own");
        assert_eq!(ended(125, false), (Some(125), None, ExitReason::NotStarted));
        assert_eq!(ended(127, false), (Some(127), None, ExitReason::NotStarted));
        let stopped = ExitStatus { reason: ExitReason::Stopped, ..exit(143) };
        let exit_info = Some(ContainerExitInfo::default());
        assert_eq!(stage_status(stopped, true, exit_info).signal, Some(15));
        assert_eq!(stage_status(exit(1), true, exit_info), exit(1));
        let down = Some(ContainerExitInfo { was_daemon_down: true, ..Default::default() });
        assert_eq!(stage_status(exit(0), true, down), exit(0), "it ended before the daemon did");
        assert_eq!(stage_status(exit(137), true, exit_info).reason, ExitReason::Exit);
        for (code, exit_info) in [(125, exit_info), (158, exit_info), (158, None), (137, down)] {
            assert_eq!(stage_status(exit(code), true, exit_info).reason, ExitReason::HostShutdown);
        }
    }

    #[test]
    fn container_oom_comes_from_docker_and_client_usage_is_ignored() {
        let client = ExitStatus {
            code: Some(137),
            peak_memory_bytes: 30 << 20,
            cpu_ms: 40,
            ..ExitStatus::default()
        };
        let seen = stage_status(
            client.clone(),
            true,
            Some(ContainerExitInfo { ran_out_of_memory: true, was_daemon_down: false }),
        );
        assert!(seen.oom());
        assert_eq!((seen.signal, seen.peak_memory_bytes, seen.cpu_ms), (Some(9), 0, 0));
        assert!(!stage_status(client, true, Some(ContainerExitInfo::default())).oom());
    }

    #[test]
    fn container_user_gets_user_logname_and_home_variables() {
        let mut all = vec![("HOME".into(), "/data".into())];
        add_user_variables(&mut all, "runyard-stage");
        let names: Vec<_> =
            all.iter().map(|(name, value)| (name.to_str(), value.to_str())).collect();
        let user = Some("runyard-stage");
        assert_eq!(
            names,
            [(Some("HOME"), Some("/data")), (Some("USER"), user), (Some("LOGNAME"), user)]
        );
    }

    #[test]
    fn container_client_environment_excludes_stage_variables() {
        let all = engine_client_environment();
        assert!(all.iter().any(|(name, _)| name == "PATH"));
        assert!(!all.iter().any(|(name, _)| name == "LD_PRELOAD" || name == "RUNYARD_WORKER"));
    }
}
