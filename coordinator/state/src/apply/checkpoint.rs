//! Records the checkpoints that an attempt saves, from which the next attempt resumes.
//!
//! Checkpoints are stored with the attempt that saved them, and only a task's current attempt can
//! add one. Late reports and reports from a superseded worker are therefore rejected.
//! A checkpoint's `step` is its name within the stage's checkpoint directory.

use runyard_pipeline_model::{self as pipeline, Collect};
use runyard_types::{AttemptKey, Cause, DurationMs, Outcome, TaskKey};

use crate::command::{LoseCheckpoint, SaveCheckpoint};
use crate::entity::{
    Attempt, Checkpoint, CheckpointPart, CheckpointRef, ResumePoint, SweepRole, Task,
};
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};
use crate::version::V4;

/// Maximum length of a checkpoint's name, which is the limit for a file name.
const STEP_BYTES_MAX: usize = 255;

impl State {
    pub(crate) fn save_checkpoint(
        &mut self,
        command: SaveCheckpoint,
    ) -> Result<CommandReply, CommandError> {
        let SaveCheckpoint { worker, step, saved_at, root, bytes, metrics } = command;
        let key = &worker.attempt;
        if !self.accepts_late_checkpoint(&worker) {
            self.check_current_attempt(key)?;
        }
        let config = self.stage_checkpoint_config(&key.task).cloned().ok_or_else(|| {
            CommandError::precondition(format!("the stage of {key} has no `checkpoint`"))
        })?;
        if config.from == Collect::First && worker.rank != 0 {
            return Err(CommandError::precondition(format!(
                "{worker} cannot save checkpoints: with `from: first`, only the first worker does"
            )));
        }
        if step.is_empty() || step.len() > STEP_BYTES_MAX {
            return Err(CommandError::Invalid {
                what: "a checkpoint name must be 1 to 255 bytes long".into(),
            });
        }

        let task = self.task_mut(&key.task)?;
        let known_metrics = task.known_metrics(key.number);
        let Some(attempt) = task.attempt_mut(key.number) else {
            return Err(CommandError::not_found("attempt", key));
        };
        let ranks = attempt.workers.len();
        if worker.rank as usize >= ranks {
            return Err(CommandError::not_found("worker", &worker));
        }

        let expected_parts = part_count(&config, ranks);
        let is_recorded = |checkpoint: &Checkpoint| {
            let part = checkpoint.parts.get(&worker.rank);
            checkpoint.step == step
                && part.is_some_and(|part| expected_parts > 1 || part.root == root)
        };
        if attempt.checkpoints.iter().flat_map(|progress| &progress.saved).any(is_recorded) {
            return Err(CommandError::precondition(format!(
                "checkpoint {step} of {worker} is already recorded"
            )));
        }

        let progress = attempt.checkpoints.get_or_insert_default();
        // The parts of a gang's checkpoint are matched by name. A single writer may save under the
        // same name repeatedly.
        let existing = progress
            .saved
            .iter()
            .position(|checkpoint| expected_parts > 1 && checkpoint.step == step);
        if expected_parts > 1
            && existing.is_none()
            && progress.is_too_old_for_partial_limit(saved_at)
        {
            return Err(CommandError::precondition(format!(
                "checkpoint {step} of {worker} is older than all checkpoints still waiting for other \
                 workers' parts"
            )));
        }

        let index_by_time =
            || progress.saved.partition_point(|checkpoint| checkpoint.saved_at <= saved_at);
        let index = existing.unwrap_or_else(index_by_time);
        if existing.is_none() {
            let empty = Checkpoint {
                step: step.clone(),
                saved_at,
                parts: Default::default(),
                is_complete: false,
                metrics: known_metrics,
            };
            progress.saved.insert(index, empty);
        }

        let checkpoint = &mut progress.saved[index];
        checkpoint.parts.insert(worker.rank, CheckpointPart { root, bytes });
        checkpoint.metrics = metrics.or(checkpoint.metrics.take());
        checkpoint.saved_at = checkpoint.saved_at.max(saved_at);
        checkpoint.is_complete = checkpoint.parts.len() == expected_parts;
        let saved_at = checkpoint.saved_at;
        if checkpoint.is_complete
            && progress.newest_complete.as_ref().is_none_or(|last| last.saved_at <= saved_at)
        {
            progress.newest_complete = Some(CheckpointRef { attempt: key.number, step, saved_at });
        }

        progress.drop_excess_partial();
        prune_old_checkpoints(task, config.keep as usize);
        Ok(CommandReply::Done)
    }

    /// Applies `LoseCheckpoint`: drops the checkpoint that the attempt could not resume from, and
    /// stops the attempt without counting a retry. The next attempt resumes from the previous
    /// checkpoint. An inherited checkpoint has no previous one, so its loss is an error: the task must
    /// not start from the beginning instead.
    pub(crate) fn lose_checkpoint(
        &mut self,
        ctx: &mut ApplyContext,
        command: &LoseCheckpoint,
    ) -> Result<CommandReply, CommandError> {
        let LoseCheckpoint { attempt: key, reason } = command;
        self.check_current_attempt(key)?;
        let resumed_from = self
            .attempt(key)
            .and_then(|(_, attempt)| attempt.checkpoints.as_ref()?.resumed_from.clone());
        let Some(reference) = resumed_from else {
            return Err(CommandError::precondition(format!(
                "attempt {key} does not resume from a checkpoint"
            )));
        };

        if reference.is_inherited() {
            let reason = format!(
                "{reason}; the checkpoint that the run resumes from is lost, so resume from another \
                 run, or start from the beginning without `--resume-from`"
            );
            let is_requeued = false;
            self.record_stop_request(ctx, key, Cause::Error, &reason, is_requeued);
            return Ok(CommandReply::Done);
        }

        let counts_loss = self.version >= V4;
        let task = self.task_mut(&key.task)?;
        if let Some(saving_attempt) = task.attempt_mut(reference.attempt)
            && let Some(progress) = &mut saving_attempt.checkpoints
        {
            progress.saved.retain(|checkpoint| !matches_reference(checkpoint, &reference));
            // The work that only this checkpoint held is lost too.
            let previous = progress
                .saved
                .iter()
                .rfind(|checkpoint| checkpoint.is_complete)
                .map(|checkpoint| checkpoint.saved_at);
            if counts_loss
                && let (Some(lost), Some(since)) =
                    (&mut progress.lost_work, previous.or(saving_attempt.started_at))
            {
                lost.0 = lost.0.saturating_add(reference.saved_at.0.saturating_sub(since.0));
            }
        }

        let is_requeued = true;
        self.record_stop_request(ctx, key, Cause::Error, reason, is_requeued);
        Ok(CommandReply::Done)
    }

    /// Returns the checkpoint of an earlier run from which a task starts until it has one of its own.
    pub fn inherited_point<'a>(&'a self, task: &Task) -> Option<&'a ResumePoint> {
        self.run(&task.key.project, task.key.run()?)?.inherited_checkpoint(task)
    }

    /// Gives a trial that is about to start from an inherited checkpoint its values at the earlier rungs.
    pub(super) fn inherit_rungs(&mut self, key: &TaskKey) {
        let point = self.tasks.get(key).and_then(|task| self.inherited_point(task));
        let Some(inherited) = point.and_then(|point| point.trial.clone()) else { return };

        if let Ok(task) = self.task_mut(key)
            && let Some(SweepRole::Trial(trial)) = task.sweep_role.as_deref_mut()
        {
            trial.rungs.extend(inherited.rungs);
        }
    }

    /// Returns the checkpoint configuration of the task's stage, if it has one.
    pub fn stage_checkpoint_config(&self, key: &TaskKey) -> Option<&pipeline::Checkpoint> {
        let run = self.runs.get(&(key.project.clone(), key.run()?.clone()))?;
        run.definition_of(self.tasks.get(key)?)?.checkpoint.as_ref()
    }

    /// Returns whether each of the task's workers restores only the shards that it wrote.
    pub fn restores_own_shards(&self, key: &TaskKey) -> bool {
        self.stage_checkpoint_config(key).is_some_and(|config| !config.own_shards.is_empty())
    }

    /// Returns the number of parts in each of the attempt's checkpoints, or 0 if its stage saves
    /// none.
    pub fn checkpoint_part_count(&self, key: &TaskKey, attempt: &Attempt) -> usize {
        self.stage_checkpoint_config(key)
            .map_or(0, |config| part_count(config, attempt.workers.len()))
    }

    /// Records how much work is lost when an attempt ends, and drops partial checkpoints, which can
    /// no longer be completed.
    pub(super) fn record_lost_work(&mut self, key: &AttemptKey, outcome: &Outcome) {
        if self.stage_checkpoint_config(&key.task).is_none() {
            return;
        }
        let Some((_, attempt)) = self.attempt(key) else { return };

        // A silent node may have died as soon as it fell silent, so do not count the time since
        // then.
        let silence = attempt.workers.iter().filter_map(|worker| self.node_silence(worker)).max();
        let until = self.clock.wall.0.saturating_sub(silence.unwrap_or_default().0);

        let Ok(task) = self.task_mut(&key.task) else { return };
        let Some(attempt) = task.attempt_mut(key.number) else { return };
        if let Some(progress) = &mut attempt.checkpoints {
            progress.saved.retain(|checkpoint| checkpoint.is_complete);
            progress.inherited_metrics = None;
        }

        let Some(started_at) = attempt.started_at else { return };
        let progress = attempt.checkpoints.get_or_insert_default();
        if *outcome != Outcome::Succeeded {
            let since = progress.newest_complete.as_ref().map_or(started_at, |last| last.saved_at);
            progress.lost_work = Some(DurationMs(until.saturating_sub(since.0)));
        }
    }
}

/// Returns the number of parts in a checkpoint: one for each worker that saves.
fn part_count(config: &pipeline::Checkpoint, ranks: usize) -> usize {
    match config.from {
        Collect::First => 1,
        Collect::All | Collect::Merged => ranks,
    }
}

fn matches_reference(checkpoint: &Checkpoint, reference: &CheckpointRef) -> bool {
    checkpoint.step == reference.step && checkpoint.saved_at == reference.saved_at
}

/// Returns the task's newest complete checkpoint.
pub(super) fn newest_checkpoint(task: &Task) -> Option<CheckpointRef> {
    let (attempt, newest) = task.resumable_checkpoints().next()?;
    Some(CheckpointRef { attempt, step: newest.step.clone(), saved_at: newest.saved_at })
}

/// Discards the task's checkpoints. Called when its inputs or variables change, which invalidates
/// them.
pub(super) fn discard_checkpoints(task: &mut Task) {
    for progress in task.attempts.iter_mut().filter_map(|attempt| attempt.checkpoints.as_mut()) {
        progress.saved.clear();
    }
}

/// Drops every checkpoint older than the newest `keep` complete ones, across all attempts.
fn prune_old_checkpoints(task: &mut Task, keep: usize) {
    let mut retained = 0;
    for attempt in task.attempts.iter_mut().rev() {
        let Some(progress) = &mut attempt.checkpoints else { continue };
        let mut index = progress.saved.len();
        while index > 0 {
            index -= 1;
            if retained >= keep {
                progress.saved.remove(index);
            } else {
                retained += usize::from(progress.saved[index].is_complete);
            }
        }
    }
}

impl Task {
    /// Returns the complete checkpoints, newest first, each with the number of its attempt.
    pub fn resumable_checkpoints(&self) -> impl Iterator<Item = (u32, &Checkpoint)> {
        self.attempts.iter().rev().flat_map(|attempt| {
            let saved = attempt.checkpoints.iter().flat_map(|progress| progress.saved.iter().rev());
            saved.filter(|saved| saved.is_complete).map(|saved| (attempt.number, saved))
        })
    }

    /// Returns the checkpoint that `reference` refers to, if it is still retained.
    pub fn checkpoint(&self, reference: &CheckpointRef) -> Option<&Checkpoint> {
        let progress = self.attempt(reference.attempt)?.checkpoints.as_ref()?;
        progress.saved.iter().find(|checkpoint| matches_reference(checkpoint, reference))
    }
}
