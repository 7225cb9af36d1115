//! Applies the users' commands for sweeps, `ExtendSweep` and `StopSweep`, and prepares a sweep for
//! a retry.
//!
//! Each change increments the sweep's `revision`, so that a decision of the leader that rests on an
//! older state is refused.

use std::collections::BTreeSet;

use runyard_pipeline_model::{Tune, TuneMethod};
use runyard_types::{DurationMs, Parent, TaskKey};

use super::retry::depends_on;
use crate::command::{ExtendSweep, StopSweep};
use crate::entity::{Run, Sweep, SweepStop, Task, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};
use crate::wording::Wording;

impl State {
    pub(crate) fn stop_sweep(
        &mut self,
        ctx: &mut ApplyContext,
        command: StopSweep,
    ) -> Result<CommandReply, CommandError> {
        let StopSweep { task: key, is_immediate, principal } = command;
        if let Some(run) = key.run().filter(|run| self.is_archived(&key.project, run)) {
            return Err(CommandError::precondition(format!("run {run} has already finished")));
        }
        let (task, sweep) = self.sweep(&key)?;
        if task.state.is_final() {
            return Err(CommandError::precondition(format!(
                "sweep {key} has already finished ({})",
                task.state.as_str()
            )));
        }
        if sweep.trials_created == 0 {
            return Err(CommandError::precondition(format!(
                "sweep {key} has no trial yet, so it has no result to pass on; cancel the run \
                 instead, with `runyard cancel`"
            )));
        }

        let is_immediate =
            is_immediate || sweep.stop.as_ref().is_some_and(|stop| stop.is_immediate);
        let reason = format!("the sweep was stopped by {principal}");
        let sweep = self.sweep_mut(&key)?;
        sweep.revision += 1;
        sweep.stop = Some(SweepStop { principal: principal.clone(), is_immediate });
        let kind = EventKind::SweepStopped { task: key.clone(), principal, now: is_immediate };
        self.emit(ctx, Some(&key.project), kind);

        // A trial that `confirms` another one repeats it, and is no part of the search.
        let is_searching = |task: &Task| task.trial().is_some_and(|trial| trial.confirms.is_none());
        self.cancel_trials(
            ctx,
            &key,
            |task| is_immediate || is_searching(task) && task.is_unstarted(),
            &reason,
        );
        Ok(CommandReply::Done)
    }

    pub(crate) fn extend_sweep(
        &mut self,
        ctx: &mut ApplyContext,
        command: ExtendSweep,
    ) -> Result<CommandReply, CommandError> {
        let key = &command.task;
        if key.run().is_some_and(|run| self.is_archived(&key.project, run)) {
            return Err(cannot_extend(self.wording(), key, "its run is archived"));
        }
        let (task, sweep) = self.sweep(key)?;
        let (run, tune) =
            self.run_and_tune_of(task).ok_or_else(|| CommandError::not_found("sweep", key))?;
        if let Some((_, original)) = run.reuse_of(key) {
            return Err(CommandError::precondition(format!(
                "cannot extend {key}, which reuses the trials of {original}; extend that sweep"
            )));
        }
        let (trials, gpu_time_budget) =
            extended_limits(run, tune, sweep, &command, self.wording())?;
        let run = run.clone();
        let has_ended = task.state.is_final();
        if let Some(reason) = &run.cancelled
            && !run.state.is_final()
        {
            return Err(CommandError::precondition(format!(
                "run {} is about to end: {reason}; extend the sweep once it has ended",
                run.name
            )));
        }

        if has_ended {
            let keys = self.tasks_to_reopen(&run, task)?;
            if run.state.is_final() {
                self.reopen_run(ctx, &run, &keys, &command.principal)?;
            } else {
                self.reset_task(ctx, key)?;
                self.mark_resolvable_if_waiting(key);
            }
        }

        let sweep = self.sweep_mut(key)?;
        sweep.revision += 1;
        sweep.trials_max = trials;
        sweep.gpu_time_budget = gpu_time_budget;
        sweep.stop = None;

        let ExtendSweep { task, principal, .. } = command;
        let kind = EventKind::SweepExtended { task, principal, trials, gpu_time_budget };
        self.emit(ctx, Some(&run.project), kind);
        Ok(CommandReply::Done)
    }

    /// Returns the tasks that wait again when a finished sweep continues: its own, and those of the
    /// later stages. Fails if one of these may have used the sweep's result.
    fn tasks_to_reopen(&self, run: &Run, task: &Task) -> Result<BTreeSet<TaskKey>, CommandError> {
        let key = &task.key;
        let Parent::Stage { stage, .. } = &key.parent else { return Ok(BTreeSet::new()) };
        if task.state == TaskState::Skipped {
            return Err(CommandError::precondition(format!(
                "sweep {key} was skipped ({}), so there is nothing to extend",
                task.reason
            )));
        }

        let mut keys = BTreeSet::from([key.clone()]);
        for later in
            run.pipeline.stages.iter().filter(|later| depends_on(&run.pipeline, &later.name, stage))
        {
            let tasks = || self.stage_tasks(&run.project, &run.name, &later.name);
            let never_began = |task: &Task| {
                matches!(task.state, TaskState::Skipped | TaskState::Cancelled)
                    && task.attempts.is_empty()
                    && task.inputs.is_empty()
                    // A sweep gets its `origin` when the leader looks up what it starts from.
                    && task.sweep().is_none_or(|sweep| sweep.origin.is_none())
            };
            if !run.state.is_final() || !tasks().all(|task| never_began(task)) {
                let reason = self.wording().sweep_result_used(&later.name);
                return Err(cannot_extend(self.wording(), key, &reason));
            }
            keys.extend(tasks().map(|task| task.key.clone()));
        }
        Ok(keys)
    }

    /// Prepares an ended sweep to continue. If it did not succeed, its trials without a result run
    /// again, as the tasks of any retried stage do. They wait for the leader, which observes
    /// `parallel`.
    pub(super) fn reset_sweep(&mut self, key: &TaskKey) {
        let Parent::Stage { run, stage } = &key.parent else { return };
        let Ok((_, sweep)) = self.sweep(key) else { return };
        let is_rerun = |task: &Task| {
            sweep.best.is_none()
                && matches!(task.state, TaskState::Failed | TaskState::Error | TaskState::Cancelled)
                && !task.is_stopped_early()
        };
        let trials = self.stage_tasks(&key.project, run, stage).filter(|task| is_rerun(task));
        let reruns = trials.filter_map(|task| task.key.index).collect();

        let records_continuation = self.version_summarizes_metrics();
        if let Ok(sweep) = self.sweep_mut(key) {
            sweep.revision += 1;
            sweep.is_continued = records_continuation && sweep.trials_created > 0;
            sweep.reruns = reruns;
            sweep.stop = None;
            sweep.best = None;
        }
    }
}

/// Returns the limit on trials and the budget after an extension. Fails if the extension would not
/// let any further trial run.
fn extended_limits(
    run: &Run,
    tune: &Tune,
    sweep: &Sweep,
    command: &ExtendSweep,
    wording: Wording,
) -> Result<(u32, Option<DurationMs>), CommandError> {
    let key = &command.task;
    let invalid = |message: String| Err(CommandError::Invalid { what: message });
    let adds_time = command.gpu_time != DurationMs::ZERO;
    if command.trials == 0 && !adds_time {
        return invalid(format!("nothing to add to sweep {key}; give more trials or GPU time"));
    }
    if adds_time && sweep.gpu_time_budget.is_none() {
        return invalid(format!("sweep {key} has no budget to raise; add trials instead"));
    }

    // The trials that a stop left out do not come back on top of the added ones.
    let is_cut_short = sweep.stop.is_some() && command.trials > 0;
    let base = if is_cut_short { sweep.trials_created } else { sweep.trials_max };
    let trials = base.saturating_add(command.trials);
    let confirmation_runs = tune.confirm;
    let limit = Tune::TRIALS_MAX.saturating_sub(confirmation_runs);
    if trials > limit {
        return Err(cannot_extend(
            wording,
            key,
            &format!("it would have {trials} trials, over the limit of {limit}"),
        ));
    }

    let grid = (tune.method == TuneMethod::Grid).then(|| tune.grid()).flatten();
    if let Some(size) =
        grid.map(|grid| grid.len()).filter(|size| *size <= sweep.trials_max as usize)
        && !adds_time
        && sweep.stop.is_none()
    {
        return Err(cannot_extend(
            wording,
            key,
            &format!("it already covers all {size} points of its grid"),
        ));
    }
    if trials <= sweep.trials_created {
        return invalid(format!("sweep {key} has had all its {trials} trials; add trials too"));
    }

    let budget =
        sweep.gpu_time_budget.map(|budget| DurationMs(budget.0.saturating_add(command.gpu_time.0)));
    let Parent::Stage { stage, .. } = &key.parent else { return Ok((trials, budget)) };
    let spent = DurationMs(run.stages.get(stage).map_or(0, |progress| progress.spent.device_ms));
    match budget.filter(|budget| *budget <= spent) {
        Some(budget) => invalid(format!(
            "sweep {key} has used {spent} of GPU time, and its budget would be {budget}; add more GPU time"
        )),
        None => Ok((trials, budget)),
    }
}

fn cannot_extend(wording: Wording, key: &TaskKey, reason: &str) -> CommandError {
    CommandError::precondition(wording.cannot_extend_sweep(key, reason))
}
