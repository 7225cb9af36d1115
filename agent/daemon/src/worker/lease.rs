//! Telling the shim of an exclusive worker how long it may go on.

use std::sync::Arc;

use super::WorkerHandle;
use crate::fault::{WorkerFailure, blocking, chain};
use crate::state_dir::AgentPaths;

/// Passes on each deadline, the latest first, until the worker has ended. What the shim does not hear of keeps its
/// deadline: it stops by itself then.
pub(crate) async fn renew_lease(paths: &AgentPaths, job: &Arc<WorkerHandle>) {
    let mut until = job.lease_deadline();
    loop {
        // Cancel-safe: both observe values.
        tokio::select! {
            changed = until.changed() => if changed.is_err() { return },
            () = job.ended() => return,
        }
        let at = *until.borrow_and_update();
        let shim = match job.shim(paths) {
            Ok(Some(shim)) => shim,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(worker = %job.key, error = chain(&error), "its lease is not renewed");
                continue;
            }
        };
        let tell = move || match shim.deadline(at) {
            // It has ended, and who supervises it will say so.
            Err(_) if !shim.is_alive().unwrap_or(true) => Ok(()),
            told => told.map_err(|error| WorkerFailure::caused(&error)),
        };
        if let Err(fault) = blocking(tell).await {
            tracing::warn!(worker = %job.key, reason = fault.reason, "its lease is not renewed");
        }
    }
}
