//! Forwards lease renewals to the shim of an exclusive worker.

use std::sync::Arc;

use super::WorkerHandle;
use crate::fault::{WorkerFailure, blocking, chain};
use crate::state_dir::AgentPaths;

/// Sends the latest lease deadline to the shim whenever it changes, until the worker ends. If a
/// renewal does not arrive, the shim keeps its old deadline and stops the stage when that expires.
pub(crate) async fn renew_lease(paths: &AgentPaths, job: &Arc<WorkerHandle>) {
    let mut until = job.lease_deadline();
    loop {
        // Cancel-safe: both branches only observe values.
        tokio::select! {
            changed = until.changed() => if changed.is_err() { return },
            () = job.ended() => return,
        }
        let at = *until.borrow_and_update();
        let shim = match job.shim(paths) {
            Ok(Some(shim)) => shim,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(worker = %job.key, error = chain(&error), "failed to renew lease");
                continue;
            }
        };
        let tell = move || match shim.deadline(at) {
            // The shim has exited; the supervising task reports that.
            Err(_) if !shim.is_alive().unwrap_or(true) => Ok(()),
            told => told.map_err(|error| WorkerFailure::with_cause_chain(&error)),
        };
        if let Err(fault) = blocking(tell).await {
            tracing::warn!(worker = %job.key, reason = fault.reason, "failed to renew lease");
        }
    }
}
