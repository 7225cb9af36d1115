//! Adoption: what the folders of an earlier agent say.

use std::path::Path;
use std::sync::Arc;

use runyard_agent_core::{RecoveredStep, RecoveredWorker, outcome_from_wire};
use runyard_proto::agent as wire;
use runyard_runtime::container::published;
use runyard_runtime::workspace::remove_all;
use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};
use runyard_types::{ProjectName, WorkerKey};

use super::handle::{AdoptedWorker, shim_at, uid};
use super::{WorkerContext, directory, publish};
use crate::fault::chain;
use crate::state_dir::{AgentPaths, is_spare};

/// Looks at all workers' folders, takes them up, and says where each stands. What was never
/// started is removed: it is prepared anew when it is still wanted.
pub(crate) fn scan(ctx: &WorkerContext) -> std::io::Result<Vec<RecoveredWorker>> {
    let mut found = Vec::new();
    for entry in fs_err::read_dir(ctx.paths.spaces())? {
        let path = entry?.path();
        if path.file_name().is_some_and(is_spare) {
            continue;
        }
        // Without it nobody can say whose folder this is: better no agent than one that takes a
        // worker that runs for none.
        let known = directory::wanted(&path)?.and_then(|wanted| Some((key(&wanted)?, wanted)));
        let Some((key, wanted)) = known.filter(|(key, _)| is_own(ctx, key, &path)) else {
            if may_live(&ctx.paths.workers().join(path.file_name().unwrap_or_default())) {
                tracing::warn!(path = %path.display(), "not a worker's folder; a shim of its name may live, so it stays");
                continue;
            }
            tracing::warn!(path = %path.display(), "not a worker's folder; removed");
            remove(&path);
            continue;
        };
        match step(ctx, &key, &path, wanted) {
            Some(step) => found.push(RecoveredWorker { key, step }),
            None => remove(&path),
        }
    }
    remove_strays(&ctx.paths)?;
    Ok(found)
}

fn remove(folder: &Path) {
    if let Err(error) = remove_all(folder) {
        tracing::warn!(%error, "a workspace stays");
    }
}

/// Shims' folders without a worker of ours: made, and then the agent died.
fn remove_strays(paths: &AgentPaths) -> std::io::Result<()> {
    let Ok(all) = WorkerDir::scan(&paths.workers()) else { return Ok(()) };
    for worker in all {
        // What can't be looked at may be there.
        if paths.spaces().join(worker.uid()).try_exists().unwrap_or(true) {
            continue;
        }
        match worker.state() {
            Ok(WorkerDirState::Prepared | WorkerDirState::Released) => {
                if let Err(error) = worker.remove() {
                    tracing::warn!(uid = worker.uid(), error = chain(&error), "stays");
                }
            }
            state => tracing::warn!(uid = worker.uid(), ?state, "a shim that nobody knows"),
        }
    }
    Ok(())
}

/// A shim may live there: whoever is not known to be dead.
fn may_live(shim: &Path) -> bool {
    match shim_at(shim).and_then(|shim| shim.map(|one| one.state()).transpose()) {
        Ok(
            None
            | Some(WorkerDirState::Prepared | WorkerDirState::Released | WorkerDirState::Lost { .. }),
        ) => false,
        Ok(Some(WorkerDirState::Running | WorkerDirState::Finished)) | Err(_) => true,
    }
}

fn key(wanted: &wire::DesiredWorker) -> Option<WorkerKey> {
    let project = ProjectName::new(&wanted.project).ok()?;
    WorkerKey::parse(&project, &wanted.key).ok()
}

fn is_own(ctx: &WorkerContext, key: &WorkerKey, path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy() == uid(&ctx.registry.agent_id, key))
}

fn step(
    ctx: &WorkerContext,
    key: &WorkerKey,
    path: &Path,
    wanted: wire::DesiredWorker,
) -> Option<RecoveredStep> {
    let shim = shim_at(&ctx.paths.workers().join(uid(&ctx.registry.agent_id, key)));
    let (worker, state) =
        match shim.and_then(|shim| shim.map(|one| Ok((one.state()?, one))).transpose()) {
            Ok(None) => return None,
            Ok(Some((WorkerDirState::Prepared, worker))) => match worker.remove() {
                // A launch that was under way finds the folder gone, and starts nothing.
                Ok(()) => return None,
                Err(WorkerError::Alive { .. }) => (Some(worker), WorkerDirState::Running),
                Err(error) => {
                    tracing::warn!(%key, error = chain(&error), "stays");
                    return None;
                }
            },
            Ok(Some((state, worker))) => (Some(worker), state),
            // Its shim may live. Who watches it looks again.
            Err(error) => {
                let error = chain(&error);
                tracing::warn!(%key, error, "cannot be looked at; taken for one that runs");
                (None, WorkerDirState::Running)
            }
        };
    let port = wanted.master_port;
    let job = ctx.registry.upsert_worker(key, Arc::new(wanted));
    let runs = matches!(state, WorkerDirState::Running);
    job.set_adopted(AdoptedWorker { runs, uses: directory::load_device_usage(path) });
    if let Some(worker) = &worker {
        ctx.registry.watcher.watch(worker);
    }
    let spec = worker.as_ref().and_then(|worker| worker.spec().ok());
    // The lock of the agent that began it has fallen.
    let mut shown = spec.iter().flat_map(|spec| &spec.read_only);
    job.keep_environment(shown.find_map(|(path, _)| ctx.stores.environments.pin(path)));
    let spec_port = spec.and_then(|spec| port_of(&spec));
    let kept = directory::load_report(path);
    // By its shim's own word: the folder's files may be older than the worker.
    let started_ms = worker.as_ref().and_then(|worker| worker.started_ms().ok().flatten());
    let started_ms = started_ms.unwrap_or(0);
    ctx.outbox.update_later(key, |report| {
        report.started_ms = started_ms;
        if job.spec().serve.is_some() {
            report.port = spec_port.unwrap_or(0);
        } else if job.spec().nnodes > 1 && job.spec().rank == 0 {
            report.port = port;
        }
        if let Some(kept) = &kept {
            publish::merge(report, kept.clone());
        }
    });
    if let Some(kept) = &kept {
        publish::note_left(&job, kept);
    }
    Some(match (state, kept) {
        // Outputs are kept only when all went well.
        (WorkerDirState::Released, Some(_)) => {
            RecoveredStep::Finished(outcome_from_wire(&wire::Result {
                succeeded: true,
                ..Default::default()
            }))
        }
        (WorkerDirState::Released, None) if job.spec().image.is_empty() => RecoveredStep::Ended,
        // Its container may be left, and has something to tell: whoever watches the worker asks.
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

/// The port of this host that a replica was given.
fn port_of(spec: &runyard_runtime::WorkerSpec) -> Option<u32> {
    if let Some(port) = published(&spec.argv) {
        return Some(port.outside.into());
    }
    let mut variables = spec.env.iter().chain(&spec.inner);
    let (_, port) = variables.find(|(name, _)| name == "PORT")?;
    port.to_str()?.parse().ok()
}

/// Workers that ended longer ago than this: nobody has asked for their logs.
pub(crate) fn is_expired(paths: &AgentPaths, uid: &str) -> bool {
    const RETENTION: std::time::Duration = std::time::Duration::from_secs(24 * 3600);
    let (folder, shim) = (paths.spaces().join(uid), paths.workers().join(uid));
    directory::unchanged_for(&folder, &shim).is_some_and(|age| age >= RETENTION)
}
