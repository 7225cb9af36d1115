//! Starts a worker's shim.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use runyard_agent_core::CoreInput;
use runyard_runtime::host_cas::customized_cas;
use runyard_runtime::{
    Account, CgroupLimits, IsolationMode, LaunchError, SpoolLimits, UnixUser, WorkerSpec,
};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::DurationMs;

use super::command_line::{CommandLine, command_line, direct_argv};
use super::container_defaults::with_container_defaults;
use super::env_vars::{NodeEnvContext, deployment_keys, variables};
use super::fetch_staging::with_fetch_staging;
use super::framework_caches::uses_framework_cache;
use super::gpu_numbers::gpu_numbers;
use super::library_setup::{LibraryHost, LibrarySetup, library_setup};
use super::limits::{cgroup_limits, namespace_limits_pids, rlimits};
use super::operator_settings::{operator_mlflow_uri, operator_settings};
use super::prepared::PreparedWorker;
use super::private_caches::{WorkerPaths, make_private};
use super::secrets::{self, WorkerSecrets};
use super::{
    FrameworkCaches, WorkerContext, WorkerHandle, cache_scope, container, container_cas,
    entrypoint, gateway_ca, hub_cache, launcher, own_user, private_server, ranks, reads,
    ready_files, stable_path, streamed_inputs, tmp_link,
};
use crate::built_in_stage::BUILT_IN_STAGE_VERB;
use crate::fault::WorkerFailure;
use crate::host::DiskUsage;
use crate::state_dir::AgentPaths;
use crate::worker_layout;
use crate::worker_spec::command_devices;

/// A GPU driver that has not responded for this long is considered hung.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(60);
/// A CUDA probe of this age is repeated before a worker starts.
const CUDA_PROBE_AGE: DurationMs = DurationMs(60_000);

/// Starts a prepared worker and sends the result to the reconciler.
pub(crate) async fn start(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    let started = fetch_secrets_and_launch(ctx, worker).await;
    let key = worker.key.clone();
    let input = match started {
        Ok(()) => {
            let now_ms = wall_ms();
            ctx.outbox.update_later(&key, |report| {
                report.started_ms = now_ms;
                report.detail.clear();
            });
            CoreInput::Started { key }
        }
        Err(fault) => {
            tracing::warn!(worker = %key, reason = fault.reason, "failed to start worker");
            CoreInput::NotStarted { key, outcome: fault.outcome() }
        }
    };
    ctx.inbox.send_input(input).await;
}

async fn fetch_secrets_and_launch(
    ctx: &Arc<WorkerContext>,
    worker: &Arc<WorkerHandle>,
) -> Result<(), WorkerFailure> {
    streamed_inputs::check_before_start(ctx, worker).await?;
    let secrets = secrets::fetch(&ctx.client.channels, worker).await?;
    let server_secrets = match &worker.server {
        Some(server) => (secrets::fetch(&ctx.client.channels, server).await)
            .map_err(|fault| private_server::not_started(server, fault))?,
        None => WorkerSecrets::default(),
    };

    let (worker, ctx) = (worker.clone(), ctx.clone());
    blocking(move || {
        // The worker comes first, so that no server exists without a started worker to stop it.
        launch(&ctx, &worker, &secrets)?;
        if let Some(server) = &worker.server
            && let Err(fault) = launch(&ctx, server, &server_secrets)
        {
            private_server::abandon(&ctx.paths, &worker, server, fault);
        }
        Ok(())
    })
    .await?
}

fn launch(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    secrets: &WorkerSecrets,
) -> Result<(), WorkerFailure> {
    let mut prepared = worker.take_prepared().ok_or_else(|| {
        WorkerFailure::system_error("the agent lost the worker's prepared state; try again")
    })?;
    if !worker.spec().devices.is_empty() {
        // The agent may have only just started. The first device poll establishes which devices
        // belong to others and which are real.
        ctx.devices
            .wait_for_first_poll(DRIVER_TIMEOUT)
            .map_err(|error| WorkerFailure::system_error_from(&error))?;
        if let Some(reason) = ctx.devices.cuda_fault(&worker.spec().devices, CUDA_PROBE_AGE) {
            return Err(WorkerFailure::system_error(reason));
        }
    }

    // Creates the throwaway home of a fork's worker.
    cache_scope::open(ctx, worker)?;
    prepared.snapshot_changes.notices.extend(ready_files::remove_stale(&ctx.paths, worker)?);
    let spec = shim_spec(ctx, worker, &prepared)?;
    restrict_workspace(ctx, worker, spec.user.as_ref())?;

    let shim_dir = ctx
        .host
        .shim_pool
        .create(&spec)
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    ctx.registry.watcher.watch(&shim_dir);
    worker
        .set_environment_pin(prepared.built_environment.take().map(|built| (built.key, built.pin)));

    if let Some(disk) = DiskUsage::measure(&ctx.paths.root) {
        worker.disk_at_start.get_or_init(|| disk);
    }

    // Release the port so that the stage can bind it.
    drop(prepared);
    ctx.host.launcher.launch(shim_dir.path(), secrets.pairs()).map_err(|error| match error {
        LaunchError::Refused { reason, .. } => {
            WorkerFailure::system_error(format!("the shim refused to start: {reason}"))
        }
        other => WorkerFailure::system_error_from(&other),
    })
}

/// Restricts a workspace to the worker's user. Stages of other users can learn its name from the
/// cgroups as soon as it runs.
fn restrict_workspace(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    user: Option<&UnixUser>,
) -> Result<(), WorkerFailure> {
    match user {
        Some(user) => {
            let workspace = worker.workspace(&ctx.paths);
            workspace.set_owner(user).map_err(|error| WorkerFailure::system_error_from(&error))
        }
        // Root can still enter, on the host or for a container, inside which other users may use
        // the workspace too.
        None if ctx.config.stage_users.has_separate_users() => {
            let folder = worker.folder(&ctx.paths);
            fs_err::set_permissions(folder, Permissions::from_mode(0o700))
                .map_err(|error| WorkerFailure::system_error_from(&error))
        }
        None => Ok(()),
    }
}

fn shim_spec(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
) -> Result<WorkerSpec, WorkerFailure> {
    let spec = worker.spec();
    let desired = worker.desired();
    let workspace = worker.workspace(&ctx.paths);
    let image = container::image(&spec)?;
    // The engine decides which user a container runs as.
    let account = if image.is_none() { ctx.stage_user(worker) } else { None };
    let home = account.map(|account| ctx.paths.home(account, &ctx.config.stage_users));
    let user = match image {
        Some(_) => container::user_for_mounts(ctx, worker, prepared),
        None => account,
    };

    let libraries = set_up_libraries(ctx, worker, prepared, user, home.as_deref())?;
    let mut libraries = with_fetch_staging(libraries, ctx, worker, user);
    let gpus = if spec.devices.is_empty() {
        None
    } else {
        // With no device excluded, these are the device files of all GPUs.
        let all_files = ctx.devices.files_of_other_devices(&[]);
        gpu_numbers(&spec, &ctx.devices.host_devices(), all_files, ctx.host.isolation.device_limits)
    };
    let has_private_tmp = ctx.host.isolation.private_tmp || image.is_some();
    let tmpdir = (!has_private_tmp).then(|| short_tmpdir(ctx, worker, &mut libraries.notices));
    let node = NodeEnvContext {
        library_variables: &libraries.variables,
        numbered_devices: gpus.as_ref().map(|gpus| gpus.uuids.as_slice()),
        tmpdir: tmpdir.as_deref(),
        is_container: image.is_some(),
        address: &ctx.address_for(worker),
        user: account.zip(home.as_deref()),
        own_addr: &desired.own_addr,
        master_addr: &desired.master_addr,
        master_port: u16::try_from(desired.master_port).unwrap_or(0),
    };
    let mut env = variables(&spec, &workspace, prepared, &node)?;
    env.extend(gateway_ca::provide(&ctx.paths, worker)?);
    let mlflow = ctx.mlflow.configure(&worker.unique_name, &spec, operator_mlflow_uri(), &mut env);
    // A secret overrides any variable of the same name from the host or from Runyard.
    env.retain(|(name, _)| !spec.secrets.iter().any(|secret| name == secret.as_str()));
    reads::watch_hub_cache(worker, |name| {
        let own = env.iter().rfind(|(set, _)| set == name).map(|(_, value)| PathBuf::from(value));
        let mut in_image = libraries.image_defaults.iter().flat_map(|it| &it.variables);
        own.or_else(|| in_image.find(|(set, _)| set == name).map(|(_, value)| value.into()))
    });

    // An engine can mount an overlay at only one path.
    let can_mount_twice = || match image {
        Some(_) => prepared.overlay.is_none(),
        None => has_private_tmp && Path::new("/var/tmp").is_dir(),
    };
    let workspace_root = worker.folder(&ctx.paths).join(worker_layout::WORKSPACE_DIR);
    if spec.checkpoints.is_some() && can_mount_twice() {
        stable_path::apply(&workspace_root, &mut env);
    }

    let argv = match &prepared.image_config {
        Some(config) if !entrypoint::has_command(&spec) => config.default_command(),
        _ => command(&ctx.paths, worker)?,
    };
    // Points the command at the worker's Hugging Face cache, if it has one.
    let argv = hub_cache::with_cache(argv, &workspace_root, &spec.inputs);
    let argv = private_server::wrap_command(&ctx.paths, worker, argv)
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    // A built-in stage disables core dumps itself.
    let is_built_in_stage = !spec.preparation.is_empty();
    // `direct` is the command without a shell around it, and empty if it needs one.
    let (argv, direct) = if !spec.secrets.is_empty() && !is_built_in_stage {
        (secrets::disable_core_dumps(argv), Vec::new())
    } else if hub_cache::has_cache(&spec.inputs) || worker.server.is_some() {
        (argv, Vec::new())
    } else {
        (argv, direct_argv(&spec))
    };

    let limits = cgroup_limits(&ctx.host.isolation, &spec);
    let shim = match &image {
        None => {
            let mut shim = host_process_spec(ctx, worker, prepared, home, &libraries, limits);
            if let Some(gpus) = gpus {
                shim.closed_devices = gpus.other_gpu_files;
                shim.env_if_devices_closed = gpus.variables;
            }
            if let Some(work_dir) = stable_path::stable_work_dir(&env) {
                (shim.cwd, shim.stable_workspace) = (work_dir, Some(workspace_root));
            }
            own_user::with_umask(WorkerSpec { argv, direct_argv: direct, env, ..shim })
        }
        Some(image) => {
            let argv = with_container_defaults(
                mlflow.wrap(argv),
                &libraries.image_defaults,
                gpus.as_ref(),
            );
            let config = prepared.image_config.as_ref();
            let argv = entrypoint::wrap(argv, &spec, config, &env, &workspace)
                .and_then(|argv| container_cas::wrap(argv, &spec, &customized_cas(), &workspace))
                .map_err(|error| WorkerFailure::system_error_from(&error))?;
            let command = container::ContainerCommand { argv, env, user, caches: libraries.mounts };
            container::shim_spec(ctx, worker, prepared, image, command, limits)?
        }
    };

    let half_quota = spec.log_quota_bytes / 2;
    let spool = match half_quota {
        0 => SpoolLimits::default(),
        _ => {
            SpoolLimits { head_bytes: half_quota, tail_bytes: half_quota, ..SpoolLimits::default() }
        }
    };
    let shim = WorkerSpec {
        uid: worker.unique_name.clone(),
        log_notices: [prepared.snapshot_changes.notices.clone(), libraries.notices, mlflow.notices]
            .concat(),
        masked_texts: [mlflow.masked, deployment_keys(&spec)].concat(),
        server_spool: worker
            .server
            .as_ref()
            .map(|it| format!("../{}/spool", it.unique_name).into()),
        spool,
        limits,
        grace_ms: spec.grace_ms,
        timeout_ms: Some(spec.timeout_ms).filter(|ms| *ms > 0),
        deadline_ms: (spec.lease_ms > 0).then(|| *worker.lease_deadline().borrow()),
        ..shim
    };
    // A spec that the kernel would reject is a user failure, and the error names the offending
    // item.
    shim.check().map_err(|error| WorkerFailure::user_failure(error.to_string()))?;
    Ok(shim)
}

/// Returns a short path to the worker's temporary directory, or else the long one and a notice.
fn short_tmpdir(ctx: &WorkerContext, worker: &WorkerHandle, notices: &mut Vec<String>) -> PathBuf {
    tmp_link::create(&worker.folder(&ctx.paths)).unwrap_or_else(|error| {
        notices.push(format!(
            "warning: TMPDIR may be too long for a socket, which hangs a DataLoader with workers \
             ({error}); make /tmp writable on this node, or set a short TMPDIR in `env:`"
        ));
        worker.workspace(&ctx.paths).tmp()
    })
}

/// Returns the command line of the worker's own command, and creates the files that it needs.
fn command(paths: &AgentPaths, worker: &WorkerHandle) -> Result<Vec<OsString>, WorkerFailure> {
    let spec = worker.spec();
    let folder = worker.folder(paths);
    let host_error = |error: std::io::Error| WorkerFailure::system_error_from(&error);
    // `preparation` is the definition of a built-in stage.
    if !spec.preparation.is_empty() {
        let definition = worker.workspace(paths).script_file();
        fs_err::write(&definition, &spec.preparation).map_err(host_error)?;
        // The shim is this same binary, whose real path the stage's user may be unable to reach, or
        // an upgrade may have replaced. Inside a wrapper, `/proc/self/exe` would be the wrapper.
        return Ok(vec!["/proc/self/exe".into(), BUILT_IN_STAGE_VERB.into(), definition.into()]);
    }

    let save_marker = folder.join(worker_layout::SAVE_REQUESTED_MARKER);
    if ranks::waits_for_saves(&spec) {
        let shared = folder.join(worker_layout::EXEC_ENV_DIR);
        fs_err::create_dir_all(&shared).map_err(host_error)?;
        fs_err::set_permissions(shared, Permissions::from_mode(0o755)).map_err(host_error)?;
    }
    if !spec.launcher.is_empty() {
        launcher::install(&worker.workspace(paths)).map_err(host_error)?;
    }

    let CommandLine { argv, script } = command_line(&spec, &worker.workspace(paths), &save_marker);
    if let Some(script) = script {
        fs_err::write(script, &spec.command).map_err(host_error)?;
    }
    Ok(argv)
}

/// Chooses the settings and caches of the ML libraries for a worker that runs as `user`.
fn set_up_libraries(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
    user: Option<&Account>,
    user_home: Option<&Path>,
) -> Result<LibrarySetup, WorkerFailure> {
    let spec = worker.spec();
    let stage_user = ctx.stage_user(worker);
    let project = worker.key.attempt.task.project.as_str();
    let open = || FrameworkCaches::new(&ctx.paths).open(project, user);
    let project_cache = uses_framework_cache(&spec).then(open).transpose().map_err(|error| {
        WorkerFailure::system_error(format!(
            "failed to open the project's framework cache: {error}"
        ))
    })?;

    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let host = LibraryHost {
        operator_settings: operator_settings(),
        login_file: runyard_remote::hub_token_file(&variable),
        owner: ctx.config.owner.as_deref(),
        stage_user,
        is_stage_user: user == stage_user,
        project_cache,
        tmp: worker.workspace(&ctx.paths).tmp(),
    };
    let mut setup = library_setup(&spec, &host);

    let inputs = prepared.inputs.iter().map(|(_, path)| path).chain(&prepared.model).cloned();
    let home = user_home.map(Path::to_owned).or_else(|| std::env::var_os("HOME").map(Into::into));
    let mut own_directories = own_user::directories(&spec).into_iter();
    let moved_cache = own_directories.find(|(name, _)| name == own_user::XDG_CACHE_HOME);
    let paths = WorkerPaths {
        tmp: host.tmp,
        data: inputs.chain([worker.workspace(&ctx.paths).work_dir()]).collect(),
        home: home.filter(|_| spec.image.is_empty()),
        xdg_cache: match moved_cache {
            Some((_, dir)) if spec.image.is_empty() && user.is_none() => Some(dir.into()),
            _ => None,
        },
        user,
    };
    make_private(&mut setup, &spec, &paths).map_err(|error| {
        WorkerFailure::system_error(format!("failed to create the worker's own caches: {error}"))
    })?;
    Ok(setup)
}

/// Builds the isolation settings and limits for a host process. `home` is the home of its user, if
/// that is not the agent's own.
fn host_process_spec(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
    home: Option<PathBuf>,
    libraries: &LibrarySetup,
    limits: CgroupLimits,
) -> WorkerSpec {
    let workspace = worker.workspace(&ctx.paths);
    let needs_cgroup_to_kill = !ctx.host.isolation.pid_namespace;
    // Use a cgroup only for limits that nothing else can enforce, since creating and entering one
    // is the most expensive step.
    let enforced_by_cgroup = CgroupLimits {
        pids: limits.pids.filter(|n| !namespace_limits_pids(&ctx.host.isolation, *n)),
        ..limits
    };

    let mut read_only = read_only_paths(prepared);
    if cache_scope::is_fork_host_process(&worker.spec()) {
        let shared = cache_scope::shared_paths(ctx, worker, prepared.venv.as_deref());
        read_only.extend(shared.into_iter().map(|path| (path.clone(), path)));
    }
    let empty = Path::new("/dev/null");
    read_only
        .extend(libraries.hidden_token_files.iter().map(|file| (empty.to_owned(), file.clone())));

    let caches = libraries.mounts.iter().map(|mount| mount.path.clone());
    WorkerSpec {
        cwd: workspace.work_dir(),
        isolation: IsolationMode::Auto,
        overlay: prepared.overlay.clone(),
        user: ctx.stage_user(worker).map(|account| account.user.clone()),
        tmp: ctx.host.isolation.private_tmp.then(|| workspace.tmp()),
        private_shm: true,
        preserved_paths: visible_paths(
            &ctx.paths,
            worker,
            prepared,
            home.into_iter().chain(caches),
        ),
        read_only_mounts: read_only,
        closed_devices: ctx.devices.files_of_other_devices(&command_devices(&worker.spec())),
        cgroups: ctx.host.isolation.cgroups.plan(
            &worker.unique_name,
            &enforced_by_cgroup,
            needs_cgroup_to_kill,
        ),
        watch_host_except: reads::watch_except(ctx, worker),
        rlimits: rlimits(),
        ..WorkerSpec::default()
    }
}

/// Returns the host paths that are read-only for the stage: its mounts, and the Python environment
/// that it shares with others.
fn read_only_paths(prepared: &PreparedWorker) -> Vec<(PathBuf, PathBuf)> {
    let built = prepared.environment().map(|built| (built.path.clone(), built.path.clone()));
    prepared.mounts.iter().cloned().chain(built).collect()
}

/// Returns the paths that must stay visible despite the worker's private `/tmp`.
fn visible_paths(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    prepared: &PreparedWorker,
    extra: impl Iterator<Item = PathBuf>,
) -> Vec<PathBuf> {
    let mut visible = vec![worker.folder(paths).join(worker_layout::WORKSPACE_DIR)];
    visible.extend(extra);
    if ranks::waits_for_saves(&worker.spec()) || worker.server.is_some() {
        visible.push(worker.folder(paths).join(worker_layout::EXEC_ENV_DIR));
    }
    visible.extend(prepared.venv.clone());
    visible.extend(prepared.inputs.iter().filter_map(|(_, path)| path.canonicalize().ok()));
    visible.retain(|path| path.starts_with("/tmp") || path.starts_with("/var/tmp"));
    visible
}
