//! Applies `AdvanceSweep`: creates a sweep's trials, stops them at rungs, and ends the sweep.
//! A rung is a training step at which trials are compared for early stopping.
//!
//! A confirmation run repeats the trial that it `confirms` with another seed. A sweep's `revision`
//! counts its changes, so that a step decided on an outdated state is refused.
//! An *open* trial has not finished. A *resolvable* stage is ready to have its inputs resolved.

use std::sync::Arc;

use runyard_pipeline_model::Point;
use runyard_types::{AttemptKey, Cause, Outcome, Parent, TaskKey};

use super::submit::new_tasks;
use crate::command::{AdvanceSweep, NewTrial, RungReport, SweepStep};
use crate::entity::{Sweep, SweepRole, Task, TaskState, Trial};
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn advance_sweep(
        &mut self,
        ctx: &mut ApplyContext,
        command: AdvanceSweep,
    ) -> Result<CommandReply, CommandError> {
        let AdvanceSweep { task: key, revision, step } = command;
        self.check_sweep_step(&key, revision, &step)?;
        self.sweep_mut(&key)?.revision += 1;

        match step {
            SweepStep::Start(origin) => self.sweep_mut(&key)?.origin = Some(Arc::new(origin)),
            SweepStep::AddTrials(trials) => {
                for trial in trials {
                    self.add_trial(ctx, &key, trial)?;
                }
            }
            SweepStep::Rerun(numbers) => {
                for number in numbers {
                    if self.sweep_mut(&key)?.reruns.remove(&number) {
                        self.reset_task(ctx, &trial_key(&key, number))?;
                    }
                }
            }
            SweepStep::RecordRungs(reports) => {
                reports.into_iter().for_each(|report| self.record_rungs(ctx, &key, report));
            }
            SweepStep::DropUnstarted { reason } => {
                self.cancel_trials(ctx, &key, Task::is_unstarted, &reason);
            }
            SweepStep::Succeed { best, reason } => {
                let sweep = self.sweep_mut(&key)?;
                sweep.best = Some(best);
                sweep.reruns.clear();
                self.transition_task(ctx, &key, TaskState::Succeeded, &reason);
            }
            SweepStep::Fail { cause, reason } => {
                let every_trial = |_: &Task| true;
                self.cancel_trials(ctx, &key, every_trial, "the sweep has failed");
                let state =
                    TaskState::from_outcome(&Outcome::Ended { cause, reason: String::new() });
                self.transition_task(ctx, &key, state, &reason);
            }
        }

        self.mark_resolvable_if_waiting(&key);
        Ok(CommandReply::Done)
    }

    /// Checks everything about a step, so that applying it cannot fail halfway.
    fn check_sweep_step(
        &self,
        key: &TaskKey,
        revision: u64,
        step: &SweepStep,
    ) -> Result<(), CommandError> {
        let (task, sweep) = self.sweep(key)?;
        let refuse =
            |problem: &str| Err(CommandError::precondition(format!("sweep {key} {problem}")));
        if task.state != TaskState::Active {
            return refuse("is not running");
        }
        if sweep.revision != revision {
            return refuse("has changed since this step was decided");
        }

        let has_succeeded = |number: u32| {
            let trial = self.tasks.get(&trial_key(key, number));
            number < sweep.trials_created
                && trial.is_some_and(|trial| trial.state == TaskState::Succeeded)
        };
        let slots = self.free_trial_slots(task) as usize;
        match step {
            SweepStep::Start(_) if sweep.origin.is_some() => refuse("has already started"),
            SweepStep::AddTrials(trials) => {
                let search_trials = trials.iter().filter(|trial| trial.confirms.is_none()).count();
                // A trial that an identical sweep stopped early does not run, so it needs no slot.
                if trials.iter().filter(|trial| trial.rungs_of_earlier_stop.is_none()).count()
                    > slots
                {
                    refuse("may not have this many open trials")
                } else if search_trials
                    > sweep.trials_max.saturating_sub(sweep.trials_created) as usize
                {
                    refuse("has reached its limit on trials")
                } else if sweep
                    .stop
                    .as_ref()
                    .is_some_and(|stop| stop.is_immediate || search_trials > 0)
                {
                    refuse("was stopped")
                } else if !trials.iter().filter_map(|trial| trial.confirms).all(has_succeeded) {
                    refuse("cannot confirm a trial that has not succeeded")
                } else {
                    Ok(())
                }
            }
            SweepStep::Rerun(numbers) if numbers.len() > slots => {
                refuse("may not have this many open trials")
            }
            SweepStep::Succeed { .. } if self.open_trials(task) > 0 => refuse("has open trials"),
            SweepStep::Succeed { best, .. } if !has_succeeded(best.number) => {
                refuse("cannot be won by a trial that has not succeeded")
            }
            SweepStep::Start(_)
            | SweepStep::Rerun(_)
            | SweepStep::RecordRungs(_)
            | SweepStep::DropUnstarted { .. }
            | SweepStep::Succeed { .. }
            | SweepStep::Fail { .. } => Ok(()),
        }
    }

    fn add_trial(
        &mut self,
        ctx: &mut ApplyContext,
        sweep_key: &TaskKey,
        NewTrial { point, seed, confirms, rungs_of_earlier_stop: earlier_rungs }: NewTrial,
    ) -> Result<(), CommandError> {
        let sweep = self.sweep_mut(sweep_key)?;
        let (number, label) = if confirms.is_some() {
            sweep.confirmations_created += 1;
            let count = sweep.confirmations_created;
            (Trial::FIRST_CONFIRMATION + count - 1, format!("confirmation={count}"))
        } else {
            sweep.trials_created += 1;
            let values: Vec<_> =
                point.iter().map(|(name, value)| format!("{name}={value}")).collect();
            (sweep.trials_created - 1, values.join(","))
        };

        let missing = || CommandError::not_found("sweep", sweep_key);
        let Parent::Stage { run, stage } = &sweep_key.parent else { return Err(missing()) };
        let run = self.run(&sweep_key.project, run).ok_or_else(missing)?;
        let stage = run.pipeline.stage(stage.as_str()).ok_or_else(missing)?;
        let points = vec![Point { index: number, label, values: point }];
        let task = new_tasks(&run.project, &run.name, stage, points, run.priority).next();

        let rungs = earlier_rungs.unwrap_or_default();
        let stopped_at = rungs.keys().next_back().copied();
        let key = trial_key(sweep_key, number);
        let task = Task {
            key: key.clone(),
            cached: stopped_at.is_some(),
            sweep_role: Some(Box::new(SweepRole::Trial(Trial {
                seed,
                confirms,
                rungs,
                stopped_at,
            }))),
            ..task.ok_or_else(missing)?
        };

        self.tasks.insert_mut(key.clone(), Arc::new(task));
        let (opened, finished) = (1, 0);
        self.update_unfinished_task_counts(&key.project, opened, finished);
        self.stage_progress_mut(&key).ok_or_else(missing)?.waiting += 1;

        if let Some(step) = stopped_at {
            let reason = format!("stopped early at step {step} by an identical sweep");
            self.transition_task(ctx, &key, TaskState::Cancelled, &reason);
        }
        Ok(())
    }

    /// Records a trial's rung values. The trial may have ended or been requeued since the leader
    /// read them.
    fn record_rungs(&mut self, ctx: &mut ApplyContext, sweep_key: &TaskKey, report: RungReport) {
        let key = trial_key(sweep_key, report.number);
        let Ok(task) = self.task_mut(&key) else { return };
        // A cancellation that came first remains the reason why the trial ends.
        let is_ending = task.state.is_final() || task.is_being_cancelled();
        let Some(trial) = task.trial_mut() else { return };

        let last = report.values.last_key_value().map(|(step, value)| (*step, *value));
        for (step, value) in report.values {
            trial.rungs.entry(step).or_insert(value);
        }

        if let Some((step, value)) = last
            && report.stop
            && !is_ending
        {
            trial.stopped_at = Some(step);
            let reason =
                if value.is_finite() { "other trials did better" } else { "its metric diverged" };
            self.cancel_trial(ctx, &key, &format!("stopped early at step {step}: {reason}"));
        }
    }

    /// Cancels the open trials and confirmation runs that `is_selected` selects.
    pub(super) fn cancel_trials(
        &mut self,
        ctx: &mut ApplyContext,
        sweep_key: &TaskKey,
        is_selected: impl Fn(&Task) -> bool,
        reason: &str,
    ) {
        let Parent::Stage { run, stage } = &sweep_key.parent else { return };
        // The stage's first task is the sweep task itself.
        let trials = self.stage_tasks(&sweep_key.project, run, stage).skip(1);
        let selected = trials.filter(|task| !task.state.is_final() && is_selected(task));
        for key in selected.map(|task| task.key.clone()).collect::<Vec<_>>() {
            self.cancel_trial(ctx, &key, reason);
        }
    }

    fn cancel_trial(&mut self, ctx: &mut ApplyContext, key: &TaskKey, reason: &str) {
        let attempt = self.tasks.get(key).and_then(|task| task.attempts.last());
        match attempt.filter(|attempt| attempt.outcome.is_none()) {
            Some(attempt) => {
                let attempt = AttemptKey { task: key.clone(), number: attempt.number };
                self.request_stop(ctx, &attempt, Cause::Cancelled, reason);
            }
            None => self.transition_task(ctx, key, TaskState::Cancelled, reason),
        }
    }

    /// Makes a sweep's stage resolvable if it has waiting tasks and its dependencies have finished.
    pub(super) fn mark_resolvable_if_waiting(&mut self, key: &TaskKey) {
        let Parent::Stage { run, stage } = &key.parent else { return };
        let Some(entity) = self.run(&key.project, run) else { return };
        let mut needs = entity
            .pipeline
            .stage(stage.as_str())
            .into_iter()
            .flat_map(|definition| &definition.needs);
        let is_ready =
            needs.all(|need| entity.stages.get(need).is_none_or(|progress| progress.is_final()));
        if is_ready && entity.stages.get(stage).is_some_and(|progress| progress.waiting > 0) {
            self.resolvable_stages.insert_mut((key.project.clone(), run.clone(), stage.clone()));
        }
    }

    pub(super) fn sweep(&self, key: &TaskKey) -> Result<(&Task, &Sweep), CommandError> {
        let sweep = self.tasks.get(key).and_then(|task| Some((&**task, task.sweep()?)));
        sweep.ok_or_else(|| CommandError::not_found("sweep", key))
    }

    pub(super) fn sweep_mut(&mut self, key: &TaskKey) -> Result<&mut Sweep, CommandError> {
        self.task_mut(key)?.sweep_mut().ok_or_else(|| CommandError::not_found("sweep", key))
    }
}

fn trial_key(sweep: &TaskKey, number: u32) -> TaskKey {
    TaskKey { index: Some(number), ..sweep.clone() }
}
