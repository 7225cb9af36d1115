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
            let uids = engine
                .containers_of(&registry.agent_id)
                .map_err(|error| WorkerFailure::with_cause_chain(&error))?;
            for uid in uids
                .into_iter()
                .filter(|uid| !registry.contains_uid(uid) && !may_be_alive(&paths, uid))
            {
                tracing::info!(uid, "removing stray container");
                engine.remove(&uid).map_err(|error| WorkerFailure::with_cause_chain(&error))?;
            }
            Ok(())
        });
        if let Err(fault) = WorkerFailure::flatten(removed.await) {
            tracing::warn!(reason = fault.reason, "failed to remove stray containers");
        }
    }
}

/// Returns whether an unreleased worker with this uid exists, or its state cannot be read.
fn may_be_alive(paths: &AgentPaths, uid: &str) -> bool {
    let shim = open_shim_dir(&paths.shim_dirs().join(uid));
    match shim.and_then(|shim| shim.map(|dir| dir.state()).transpose()) {
        Ok(None | Some(WorkerDirState::Released)) => false,
        Ok(Some(_)) | Err(_) => true,
    }
}
