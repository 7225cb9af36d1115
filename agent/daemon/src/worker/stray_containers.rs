//! Removes containers that no longer belong to any worker.

use std::sync::Arc;

use runyard_runtime::WorkerDirState;
use runyard_runtime::container::ContainerEngine;
use runyard_transport::task::blocking;

use super::WorkerRegistry;
use super::handle::open_shim_dir;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;

/// Removes this agent's containers whose worker is gone, which happens if the engine's client or
/// the agent is killed at the wrong moment. A known worker's container is removed by its
/// supervising task.
pub(crate) async fn remove_stray_containers(registry: Arc<WorkerRegistry>, paths: AgentPaths) {
    // Check all engines, since a different one may have been in use earlier.
    for engine in ContainerEngine::installed() {
        let (registry, paths) = (registry.clone(), paths.clone());
        let removed = blocking(move || {
            let worker_names = engine
                .workers_with_containers(&registry.agent_id)
                .map_err(|error| WorkerFailure::system_error_from(&error))?;
            for worker_name in worker_names.into_iter().filter(|worker_name| {
                !registry.contains_unique_name(worker_name) && !may_be_alive(&paths, worker_name)
            }) {
                tracing::info!(uid = worker_name, "removing stray container");
                engine
                    .remove_container(&worker_name)
                    .map_err(|error| WorkerFailure::system_error_from(&error))?;
            }
            Ok(())
        });
        if let Err(fault) = WorkerFailure::flatten(removed.await) {
            tracing::warn!(reason = fault.reason, "failed to remove stray containers");
        }
    }
}

/// Returns whether an unreleased worker with this name exists, or its state cannot be read.
fn may_be_alive(paths: &AgentPaths, worker_name: &str) -> bool {
    let shim = open_shim_dir(&paths.shim_dirs().join(worker_name));
    match shim.and_then(|shim| shim.map(|dir| dir.state()).transpose()) {
        Ok(None | Some(WorkerDirState::Released)) => false,
        Ok(Some(_)) | Err(_) => true,
    }
}
