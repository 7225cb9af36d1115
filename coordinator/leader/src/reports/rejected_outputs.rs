//! Keeps the uploaded outputs of a worker that has succeeded as partial ones, if its attempt does not.
//!
//! The leader can fail such an attempt, for example because a logged model is missing. Its agent
//! expects no failure and uploads nothing more, but its report names the trees.

use runyard_blobs::StoreError;
use runyard_proto::agent::{StoredFiles, WorkerReport};
use runyard_state::entity::{Attempt, KeptFiles, KeptKind};
use runyard_state::{Command, KeepFiles, KeepStep, State};
use runyard_types::{ByteSize, Digest, Outcome, TaskKey, WorkerKey};

use super::finish::is_cancelled;
use super::kept_files::{FORK_BYTES_MAX, kept_files};
use crate::context::LeaderContext;
use crate::forks;

/// Adds to `commands`, whose outcomes must be final, those that keep such outputs. The caller guards
/// against collection until they are committed.
///
/// # Errors
/// Fails if the store is about to answer, so that the reports must be ingested again.
pub fn keep_as_partial(
    ctx: &impl LeaderContext,
    state: &State,
    commands: &mut Vec<Command>,
) -> Result<(), StoreError> {
    let mut added = Vec::new();
    for command in commands.iter() {
        let Command::FinishAttempt(finish) = command else { continue };
        let found = state.attempt(&finish.attempt).filter(|_| finish.outcome != Outcome::Succeeded);
        let Some((task, attempt)) = found else { continue };

        for (worker, rank) in attempt.workers.iter().zip(0..) {
            let key = WorkerKey { attempt: finish.attempt.clone(), rank };
            let report = ctx.soft_state().worker_report(&key);
            let Some(report) = report.filter(has_unannounced_outputs) else { continue };

            let files = partial_outputs(ctx, state, &task.key, attempt, &report)?;
            added.extend([KeepStep::Announced, KeepStep::Stored(files)].map(|step| {
                let (node, worker) = (worker.node.clone(), key.clone());
                Command::KeepFiles(KeepFiles { node, worker, step })
            }));
        }
    }

    // An announcement must precede the worker's result.
    commands.splice(0..0, added);
    Ok(())
}

/// An agent that has announced files asks for a plan, and then stores the partial outputs itself.
fn has_unannounced_outputs(report: &WorkerReport) -> bool {
    let has_succeeded = report.result.as_ref().is_some_and(|result| result.succeeded);
    has_succeeded && !report.outputs.is_empty() && !report.has_files_to_keep
}

fn partial_outputs(
    ctx: &impl LeaderContext,
    state: &State,
    task: &TaskKey,
    attempt: &Attempt,
    report: &WorkerReport,
) -> Result<Vec<KeptFiles>, StoreError> {
    let complete_root = |root: &str| {
        let Ok(root) = Digest::parse(root) else { return Ok(None) };
        match ctx.has_tree(&task.project, root) {
            Err(error @ StoreError::Pending) => Err(error),
            Err(error) if error.is_pending() && !is_cancelled(attempt) => Err(error),
            // The attempt's devices must not wait for a store that fails.
            is_complete => Ok(is_complete.unwrap_or(false).then_some(root)),
        }
    };

    let mut bytes_left = if forks::is_fork_task(state, task) { FORK_BYTES_MAX } else { u64::MAX };
    let mut files = Vec::new();
    for output in report.outputs.iter().take(KeptFiles::PER_WORKER_MAX) {
        let (kind, name) = (KeptKind::Partial.as_str().to_owned(), output.name.clone());
        let mut stored = StoredFiles { kind, name, ..StoredFiles::default() };
        if let Some(rest) = bytes_left.checked_sub(output.bytes) {
            bytes_left = rest;
            (stored.root, stored.bytes, stored.files) =
                (output.root.clone(), output.bytes, output.files);
        } else {
            let (limit, size) = (ByteSize(FORK_BYTES_MAX), ByteSize(output.bytes));
            stored.note = format!("the limit for a fork's run ({limit}) left no room for {size}");
        }

        let root = complete_root(&stored.root)?;
        files.extend(kept_files(stored, root));
    }
    Ok(files)
}
