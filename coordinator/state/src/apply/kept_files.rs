//! Records the files that workers leave for their users: partial outputs, the changes made in a
//! shell, W&B's offline runs and TensorBoard's files.
//!
//! A node uploads them after the worker's result, so that they never hold up its devices. Meanwhile
//! the worker is in the node's `uploading_kept`.

use runyard_types::{AttemptKey, Cause, DurationMs, Outcome, TaskKey, WorkerKey};

use crate::command::{KeepFiles, KeepStep};
use crate::entity::{Attempt, KeptFiles, KeptKind, Liveness, Run, Task, TaskState, WorkerPhase};
use crate::error::CommandError;
use crate::state::{CommandReply, State};

/// The number of attempts per task whose partial outputs are kept.
const PARTIAL_ATTEMPTS_MAX: usize = 3;
/// Older attempts keep no files once the newer attempts of their task have this many trees.
const TREES_PER_TASK_MAX: usize = 100;

impl State {
    pub(crate) fn keep_files(&mut self, command: KeepFiles) -> Result<CommandReply, CommandError> {
        let KeepFiles { node, worker: key, step } = command;
        match step {
            KeepStep::Announced => {
                let (attempt, worker) =
                    self.worker(&key).ok_or_else(|| CommandError::not_found("worker", &key))?;
                if worker.node != node {
                    let what = format!("worker {key} is not on node {node}");
                    return Err(CommandError::Denied { what });
                }
                // A repeated announcement may arrive after the upload, and nothing would end it.
                if attempt.outcome.is_some() && worker.phase >= WorkerPhase::Finished {
                    let message = format!("the result of worker {key} is already recorded");
                    return Err(CommandError::precondition(message));
                }

                self.node_mut(&node)?.uploading_kept.insert(key);
            }
            KeepStep::Stored(files) => {
                check_limits(&files)?;
                if !self.node_mut(&node)?.uploading_kept.remove(&key) {
                    let message = format!("node {node} has no files of worker {key} to upload");
                    return Err(CommandError::precondition(message));
                }

                // The run may have been deleted during the upload.
                if self.update_worker(&key, |worker| worker.kept = files).is_ok() {
                    let task = self.task_mut(&key.attempt.task)?;
                    drop_excess_files(task);
                    task.attempt_mut(key.attempt.number).into_iter().for_each(correct_lost_work);
                }
            }
        }
        Ok(CommandReply::Done)
    }

    /// Returns whether a node may still add to the kept files of `attempt`. A lost node does not
    /// count, because it may never return.
    pub fn is_uploading_kept(&self, task: &TaskKey, attempt: &Attempt) -> bool {
        attempt.workers.iter().zip(0..).any(|(worker, rank)| {
            let key = || WorkerKey {
                attempt: AttemptKey { task: task.clone(), number: attempt.number },
                rank,
            };
            self.nodes.get(&worker.node).is_some_and(|node| {
                node.liveness != Liveness::Lost
                    && !node.uploading_kept.is_empty()
                    && node.uploading_kept.contains(&key())
            })
        })
    }

    /// Returns whether a cancelled worker may still record the checkpoint that it completed last.
    /// The cancellation did not wait for its upload. A gang's parts are paired only while it runs.
    pub fn accepts_late_checkpoint(&self, key: &WorkerKey) -> bool {
        self.attempt(&key.attempt).is_some_and(|(task, attempt)| {
            task.state == TaskState::Cancelled
                && task.newest_attempt_number() == attempt.number
                && matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Cancelled, .. }))
                && attempt.workers.len() == 1
                && task.trial().is_none_or(|trial| trial.stopped_at.is_none())
                && self.is_uploading_kept(&task.key, attempt)
        })
    }

    /// Drops the partial outputs of all tasks of `run`.
    pub(super) fn discard_partial_outputs(&mut self, run: &Run) {
        let with_partial =
            self.tasks_of(run).filter(|task| task.attempts.iter().any(has_partial_outputs));
        for key in with_partial.map(|task| task.key.clone()).collect::<Vec<_>>() {
            if let Ok(task) = self.task_mut(&key) {
                task.attempts.iter_mut().for_each(drop_partial_outputs);
            }
        }
    }
}

fn check_limits(files: &[KeptFiles]) -> Result<(), CommandError> {
    let is_too_long = |kept: &KeptFiles| {
        kept.name.len() > KeptFiles::NAME_BYTES_MAX || kept.note.len() > KeptFiles::NOTE_BYTES_MAX
    };
    if files.len() > KeptFiles::PER_WORKER_MAX || files.iter().any(is_too_long) {
        let what = "a worker has too many kept files, or their names or notes are too long".into();
        return Err(CommandError::Invalid { what });
    }
    Ok(())
}

/// Drops the files of the oldest attempts, so that retries cannot fill the state or the store.
fn drop_excess_files(task: &mut Task) {
    let (mut newer_trees, mut newer_partial_attempts) = (0, 0);
    for attempt in task.attempts.iter_mut().rev() {
        if newer_trees >= TREES_PER_TASK_MAX {
            attempt.workers.iter_mut().for_each(|worker| worker.kept.clear());
        } else if newer_partial_attempts >= PARTIAL_ATTEMPTS_MAX {
            drop_partial_outputs(attempt);
        }

        newer_trees += attempt.workers.iter().map(|worker| worker.kept.len()).sum::<usize>();
        newer_partial_attempts += usize::from(has_partial_outputs(attempt));
    }
}

fn has_partial_outputs(attempt: &Attempt) -> bool {
    let mut files = attempt.workers.iter().flat_map(|worker| &worker.kept);
    files.any(|kept| kept.kind == KeptKind::Partial)
}

fn drop_partial_outputs(attempt: &mut Attempt) {
    for worker in &mut attempt.workers {
        worker.kept.retain(|kept| kept.kind != KeptKind::Partial);
    }
}

/// Counts the lost work from a checkpoint that was recorded after the attempt's end.
fn correct_lost_work(attempt: &mut Attempt) {
    if let (Some(progress), Some(ended_at)) = (&mut attempt.checkpoints, attempt.ended_at)
        && matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Cancelled, .. }))
        && let (Some(lost), Some(newest)) = (&mut progress.lost_work, &progress.newest_complete)
    {
        *lost = DurationMs(lost.0.min(ended_at.since(newest.saved_at).0));
    }
}
