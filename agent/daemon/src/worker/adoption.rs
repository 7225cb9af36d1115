//! Adoption: recovers the workers of an earlier agent process from their directories.

use std::path::Path;
use std::sync::Arc;

use runyard_agent_core::{RecoveredStep, RecoveredWorker, outcome_from_wire};
use runyard_blobs::cache::SharedFiles;
use runyard_proto::agent as wire;
use runyard_runtime::container::published_port;
use runyard_runtime::workspace::remove_all;
use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};
use runyard_support::error_chain;
use runyard_types::{ProjectName, WorkerKey};

use super::handle::{AdoptedWorker, open_shim_dir, unique_worker_name};
use super::{
    WorkerContext, WorkerHandle, device_handover, directory, publish, ready_files, tmp_link,
};
use crate::state_dir::{AgentPaths, is_non_worker_dir};
use crate::worker_layout::SHARED_FILES_LIST;

/// Scans all worker directories, registers their workers and returns the state of each. A worker
/// that never started is removed; it is prepared again if it is still wanted.
pub(crate) fn adopt_all(ctx: &WorkerContext) -> std::io::Result<Vec<RecoveredWorker>> {
    let mut recovered = Vec::new();
    let entries = fs_err::read_dir(ctx.paths.worker_dirs())?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    // An evaluation server is adopted with its worker, whose name sorts first.
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default();
        if is_non_worker_dir(name) || ctx.registry.contains_unique_name(&name.to_string_lossy()) {
            continue;
        }

        // A read error is fatal: without the spec, the directory's worker is unknown, and failing
        // to start is better than overlooking a running worker.
        let identified = directory::load_desired_spec(&path)?
            .and_then(|desired| Some((parse_key(&desired)?, desired)));
        let Some((key, desired)) = identified.filter(|(key, _)| is_dir_of_worker(ctx, key, &path))
        else {
            if may_be_alive(&ctx.paths.shim_dirs().join(name)) {
                tracing::warn!(path = %path.display(), "keeping unrecognized worker directory; its shim may still be running");
                continue;
            }
            tracing::warn!(path = %path.display(), "removing unrecognized worker directory");
            remove(&path);
            continue;
        };

        match adopt(ctx, &key, &path, desired) {
            Some(step) => recovered.push(RecoveredWorker { key, step }),
            None => remove(&path),
        }
    }

    remove_stray_shim_dirs(&ctx.paths)?;
    ctx.stores.files.trim();
    Ok(recovered)
}

fn remove(folder: &Path) {
    tmp_link::remove(folder);
    if let Err(error) = remove_all(folder) {
        tracing::warn!(%error, "failed to remove workspace");
    }
}

/// Removes shim directories that have no worker directory, which are left if the agent dies just
/// after creating one.
fn remove_stray_shim_dirs(paths: &AgentPaths) -> std::io::Result<()> {
    let Ok(shims) = WorkerDir::scan(&paths.shim_dirs()) else { return Ok(()) };
    for shim_dir in shims {
        // If the check fails, assume that the directory exists.
        if paths.worker_dirs().join(shim_dir.uid()).try_exists().unwrap_or(true) {
            continue;
        }

        match shim_dir.state() {
            Ok(WorkerDirState::Prepared | WorkerDirState::Released) => {
                if let Err(error) = shim_dir.remove() {
                    tracing::warn!(
                        uid = shim_dir.uid(),
                        error = error_chain(&error),
                        "failed to remove worker directory"
                    );
                }
            }
            state => tracing::warn!(uid = shim_dir.uid(), ?state, "found orphaned shim"),
        }
    }
    Ok(())
}

/// Returns `true` unless the shim in this directory is known to be dead or absent.
fn may_be_alive(shim: &Path) -> bool {
    match open_shim_dir(shim).and_then(|shim| shim.map(|dir| dir.state()).transpose()) {
        Ok(
            None
            | Some(WorkerDirState::Prepared | WorkerDirState::Released | WorkerDirState::Lost { .. }),
        ) => false,
        Ok(Some(WorkerDirState::Running | WorkerDirState::Finished)) | Err(_) => true,
    }
}

fn parse_key(desired: &wire::DesiredWorker) -> Option<WorkerKey> {
    let project = ProjectName::new(&desired.project).ok()?;
    WorkerKey::parse(&project, &desired.key).ok()
}

fn is_dir_of_worker(ctx: &WorkerContext, key: &WorkerKey, path: &Path) -> bool {
    path.file_name().is_some_and(|name| {
        name.to_string_lossy() == unique_worker_name(&ctx.registry.agent_id, key)
    })
}

fn adopt(
    ctx: &WorkerContext,
    key: &WorkerKey,
    path: &Path,
    desired: wire::DesiredWorker,
) -> Option<RecoveredStep> {
    let shim =
        open_shim_dir(&ctx.paths.shim_dirs().join(unique_worker_name(&ctx.registry.agent_id, key)));
    let (shim_dir, state) = match shim
        .and_then(|shim| shim.map(|dir| Ok((dir.state()?, dir))).transpose())
    {
        Ok(None) => return None,
        Ok(Some((WorkerDirState::Prepared, shim_dir))) => match shim_dir.remove() {
            // A launch in progress finds the directory gone and starts nothing.
            Ok(()) => return None,
            Err(WorkerError::Alive { .. }) => (Some(shim_dir), WorkerDirState::Running),
            Err(error) => {
                tracing::warn!(%key, error = error_chain(&error), "failed to remove worker directory");
                return None;
            }
        },
        Ok(Some((state, shim_dir))) => (Some(shim_dir), state),
        // The shim may be alive. The supervising task checks again.
        Err(error) => {
            let error = error_chain(&error);
            tracing::warn!(%key, error, "failed to read worker state; assuming it is running");
            (None, WorkerDirState::Running)
        }
    };

    let master_port = desired.master_port;
    let handle = ctx.registry.upsert_worker(key, Arc::new(desired));
    let is_running = matches!(state, WorkerDirState::Running);
    handle.set_adopted(AdoptedWorker {
        was_running: is_running,
        device_usage: directory::load_device_usage(path),
    });
    device_handover::restore_record(&handle, path);
    let spec = watch_and_pin(ctx, &handle, shim_dir.as_ref());
    if let Some(server) = &handle.server {
        server.set_adopted(AdoptedWorker {
            was_running: is_running,
            device_usage: Default::default(),
        });
        watch_and_pin(ctx, server, server.open_shim_dir(&ctx.paths).ok().flatten().as_ref());
    }

    let replica_port = spec.and_then(|spec| port_of(&spec));
    let saved_report = directory::load_report(path);
    // Use the start time that the shim recorded, since the directory's files may predate the
    // worker.
    let started_ms = shim_dir.as_ref().and_then(|shim_dir| shim_dir.started_ms().ok().flatten());
    let started_ms = started_ms.unwrap_or(0);
    let has_passed_readiness = ready_files::has_passed(&ctx.paths, &handle);
    ctx.outbox.update_later(key, |report| {
        report.started_ms = started_ms;
        report.ready = has_passed_readiness;
        if handle.spec().serve.is_some() {
            report.port = replica_port.unwrap_or(0);
        } else if handle.spec().nnodes > 1 && handle.spec().rank == 0 {
            report.port = master_port;
        }
        if let Some(saved_report) = &saved_report {
            publish::merge_final_report(report, saved_report.clone());
        }
    });
    if let Some(saved_report) = &saved_report {
        publish::mark_unsynced_output(&handle, saved_report);
    }

    // A `Released` worker directory has no process left, whereas a `Finished` one still has some.
    Some(match (state, saved_report) {
        // A report with outputs is saved only on success.
        (WorkerDirState::Released, Some(_)) => {
            RecoveredStep::Finished(outcome_from_wire(&wire::Result {
                succeeded: true,
                ..Default::default()
            }))
        }
        (WorkerDirState::Released, None)
            if handle.spec().image.is_empty() && handle.server.is_none() =>
        {
            RecoveredStep::Ended
        }
        // The container may still exist and hold information about the exit. The supervising task
        // queries it, and stops an evaluation server.
        (WorkerDirState::Released, None) => RecoveredStep::Running,
        (
            WorkerDirState::Running
            | WorkerDirState::Finished
            | WorkerDirState::Lost { .. }
            | WorkerDirState::Prepared,
            _,
        ) => RecoveredStep::Running,
    })
}

/// Watches an adopted shim, and protects its files and its port. Returns its spec.
fn watch_and_pin(
    ctx: &WorkerContext,
    handle: &WorkerHandle,
    shim_dir: Option<&WorkerDir>,
) -> Option<runyard_runtime::WorkerSpec> {
    if let Some(shim_dir) = shim_dir {
        ctx.registry.watcher.watch(shim_dir);
    }

    let spec = shim_dir.and_then(|shim_dir| shim_dir.spec().ok());
    // Pin the environment again: the previous agent's lock ended with its process.
    let mut read_only_mounts = spec.iter().flat_map(|spec| &spec.read_only_mounts);
    handle.set_environment_pin(
        read_only_mounts.find_map(|(path, _)| ctx.stores.environments.pin(path)),
    );
    let shared_files = SharedFiles::load(
        ctx.stores.files.clone(),
        &handle.folder(&ctx.paths).join(SHARED_FILES_LIST),
    );
    handle.set_shared_files(Arc::new(shared_files));
    if let Some(Ok(port)) = spec.as_ref().and_then(port_of).map(u16::try_from) {
        handle.claim_port(port);
        if handle.has_relay() {
            handle.claim_port(runyard_proto::relay_port(port));
        }
    }
    spec
}

/// Returns the host port that a replica was assigned.
fn port_of(spec: &runyard_runtime::WorkerSpec) -> Option<u32> {
    if let Some(port) = published_port(&spec.argv) {
        return Some(port.host_port.into());
    }
    let mut variables = spec.env.iter().chain(&spec.container_env);
    let (_, port) = variables.find(|(name, _)| name == "PORT")?;
    port.to_str()?.parse().ok()
}

/// Returns whether a worker ended more than a day ago, in which case its log is no longer wanted.
pub(crate) fn is_expired(paths: &AgentPaths, unique_name: &str) -> bool {
    const RETENTION: std::time::Duration = std::time::Duration::from_secs(24 * 3600);
    let (folder, shim) =
        (paths.worker_dirs().join(unique_name), paths.shim_dirs().join(unique_name));
    directory::time_since_last_write(&folder, &shim).is_some_and(|age| age >= RETENTION)
}
