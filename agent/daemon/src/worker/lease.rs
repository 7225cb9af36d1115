//! Forwards lease renewals to the shim of an exclusive worker: one that may run only while it holds
//! a lease, so that two attempts never overlap.

use std::sync::Arc;

use runyard_support::error_chain;
use runyard_transport::task::blocking;

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;

/// Sends the latest lease deadline to the shim whenever it changes, until the worker ends. If a
/// renewal does not arrive, the shim keeps its old deadline and stops the stage when that expires.
pub(crate) async fn renew_lease(paths: &AgentPaths, job: &Arc<WorkerHandle>) {
    let mut deadlines = job.lease_deadline();
    loop {
        // Cancel-safe: both branches only observe values.
        tokio::select! {
            changed = deadlines.changed() => if changed.is_err() { return },
            () = job.wait_until_finished() => return,
        }

        let deadline_ms = *deadlines.borrow_and_update();
        let shim = match job.open_shim_dir(paths) {
            Ok(Some(shim)) => shim,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(worker = %job.key, error = error_chain(&error), "failed to renew lease");
                continue;
            }
        };

        let renew = move || match shim.set_deadline(deadline_ms) {
            // The shim has exited; the supervising task reports that.
            Err(_) if !shim.is_alive().unwrap_or(true) => Ok(()),
            result => result.map_err(|error| WorkerFailure::system_error_from(&error)),
        };
        if let Err(fault) = WorkerFailure::flatten(blocking(renew).await) {
            tracing::warn!(worker = %job.key, reason = fault.reason, "failed to renew lease");
        }
    }
}
