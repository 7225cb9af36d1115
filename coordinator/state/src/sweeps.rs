//! Queries about sweeps and their trials.
//!
//! A *confirmation run* repeats the best trial with another seed. A *rung* is a training step at
//! which trials are compared for early stopping.

use std::sync::Arc;

use runyard_pipeline_model::{CurveScore, RunsScore, SearchPoint, Tune, TuneMetric};
use runyard_types::{Cause, Name, ProjectName, StageName, TaskKey};

use crate::entity::{
    ObjectiveRun, ObjectiveSummary, Run, RungValues, Sweep, SweepRole, Task, TaskState, Trial,
};
use crate::state::State;

/// Returns whether the task is a trial or a confirmation run of a sweep.
pub fn is_trial(_state: &State, task: &Task) -> bool {
    task.trial().is_some()
}

impl Task {
    /// Returns the sweep that this task executes, if it is a sweep task.
    pub fn sweep(&self) -> Option<&Sweep> {
        match self.sweep_role.as_deref()? {
            SweepRole::Sweep(sweep) => Some(sweep),
            SweepRole::Trial(_) => None,
        }
    }

    /// Returns the trial's details, if the task is a trial or a confirmation run.
    pub fn trial(&self) -> Option<&Trial> {
        match self.sweep_role.as_deref()? {
            SweepRole::Trial(trial) => Some(trial),
            SweepRole::Sweep(_) => None,
        }
    }

    pub(crate) fn sweep_mut(&mut self) -> Option<&mut Sweep> {
        match self.sweep_role.as_deref_mut()? {
            SweepRole::Sweep(sweep) => Some(sweep),
            SweepRole::Trial(_) => None,
        }
    }

    pub(crate) fn trial_mut(&mut self) -> Option<&mut Trial> {
        match self.sweep_role.as_deref_mut()? {
            SweepRole::Trial(trial) => Some(trial),
            SweepRole::Sweep(_) => None,
        }
    }

    /// Returns whether the task is a trial that has ended because of its sweep's stopping rule.
    pub fn is_stopped_early(&self) -> bool {
        self.state == TaskState::Cancelled
            && self.trial().is_some_and(|trial| trial.stopped_at.is_some())
    }

    /// Returns whether the task is open, has never started, and is not being cancelled.
    pub fn is_unstarted(&self) -> bool {
        let has_started = self.attempts.iter().any(|attempt| attempt.started_at.is_some());
        !self.state.is_final() && !has_started && !self.is_being_cancelled()
    }

    pub(crate) fn is_being_cancelled(&self) -> bool {
        let live = self.attempts.last().filter(|attempt| attempt.outcome.is_none());
        live.and_then(|attempt| attempt.stop.as_ref())
            .is_some_and(|stop| stop.cause == Cause::Cancelled)
    }

    /// Returns a trial's hyperparameter values. Empty for any other task.
    pub fn search_point(&self) -> SearchPoint {
        let values = self.trial().into_iter().flat_map(|_| self.param_values.iter());
        values.filter_map(|(name, value)| Some((Name::new(name).ok()?, value.to_owned()))).collect()
    }

    /// Returns the summary of the curve of `metric` in a trial's result. An agent of release 0.2.0
    /// reports none, and a cached result may have that of another metric.
    pub fn objective(&self, metric: &TuneMetric) -> Option<&ObjectiveSummary> {
        self.result.objective.as_deref().filter(|objective| objective.metric == metric.name)
    }

    /// Returns the last or the best value of the curve of `metric` in a trial's result. With
    /// `runs: mean`, that is the mean over its runs, and unknown if some were omitted.
    pub fn curve_value(&self, metric: &TuneMetric, which: CurveScore) -> Option<f64> {
        let value_of = |run: &ObjectiveRun| match which {
            CurveScore::Last => run.last,
            CurveScore::Best => run.best(metric.goal),
        };
        let objective = self.objective(metric);
        if let Some(ObjectiveSummary { runs, has_omitted_runs, .. }) = objective
            && metric.runs == RunsScore::Mean
            && runs.len() > 1
        {
            let mean = runs.iter().map(value_of).sum::<f64>() / runs.len() as f64;
            return (!has_omitted_runs).then_some(mean);
        }

        let of_last_run = objective.and_then(|objective| objective.runs.last()).map(value_of);
        match which {
            CurveScore::Last => self.result.metrics.get(&metric.name).copied().or(of_last_run),
            // One training may use several TensorBoard directories, such as one for each phase.
            CurveScore::Best => {
                let directories = objective?.runs.iter().filter(|run| run.family != 0);
                let values = directories.map(value_of).filter(|value| value.is_finite());
                values.min_by(|a, b| metric.loss(*a).total_cmp(&metric.loss(*b))).or(of_last_run)
            }
        }
    }

    /// Returns the score in a trial's result. It is not finite if the curve ends that way, even with
    /// `summary: best`: the outputs of a training that diverged may be useless.
    pub fn trial_score(&self, metric: &TuneMetric) -> Option<f64> {
        let last = self.curve_value(metric, CurveScore::Last)?;
        if last.is_finite() { self.curve_value(metric, metric.summary) } else { Some(last) }
    }

    /// Returns a trial's value of `metric` at the rung `step`, as reported while it ran or else
    /// with its result.
    pub fn rung_value(&self, metric: &str, step: u64) -> Option<f64> {
        let result_rungs = || -> Option<&RungValues> {
            self.result
                .rungs
                .as_ref()
                .filter(|rungs| rungs.metric == metric)
                .map(|rungs| &rungs.values)
        };
        self.trial()?.rungs.get(&step).or_else(|| result_rungs()?.get(&step)).copied()
    }
}

impl State {
    /// Returns the run and the settings of a sweep task or a trial.
    pub fn run_and_tune_of(&self, task: &Task) -> Option<(&Arc<Run>, &Tune)> {
        let run = self.run(&task.key.project, task.key.run()?)?;
        Some((run, run.definition_of(task)?.tune.as_deref()?))
    }

    /// Returns the sweep tasks that the leader is executing.
    pub fn running_sweeps(&self) -> impl Iterator<Item = &Arc<Task>> {
        // Trials have an index in their key, and the sweep task has none.
        let unindexed = self.active_tasks.iter().filter(|key| key.index.is_none());
        unindexed.filter_map(|key| self.tasks.get(key)).filter(|task| task.sweep().is_some())
    }

    /// Returns the task that stands for a stage's result: the best trial of a sweep that has
    /// succeeded, and the first task of any other stage.
    pub fn result_task(&self, run: &Run, stage: &StageName) -> Option<&Arc<Task>> {
        let first = self.stage_tasks(&run.project, &run.name, stage).next()?;
        let Some(sweep) = first.sweep() else { return Some(first) };
        self.tasks.get(&TaskKey { index: Some(sweep.best?.number), ..first.key.clone() })
    }

    /// Returns how many more tasks the cluster's limit and the project's quota allow.
    pub fn task_headroom(&self, project: &ProjectName) -> u32 {
        let quota = self.quotas.get(project).and_then(|quota| quota.tasks);
        let by_quota = quota.map_or(u32::MAX, |limit| {
            let (_, open_tasks) = self.unfinished_counts(project);
            limit.saturating_sub(open_tasks)
        });
        by_quota.min(self.limits.open_tasks.saturating_sub(self.open_tasks))
    }

    /// Returns the number of unfinished trials and confirmation runs of a running sweep.
    pub fn open_trials(&self, sweep_task: &Task) -> u32 {
        let progress = self.run_and_tune_of(sweep_task).zip(sweep_task.stage.as_ref());
        let progress = progress.and_then(|((run, _), stage)| run.stages.get(stage));
        // The sweep task itself is one of the stage's open tasks.
        progress.map_or(0, |progress| progress.open_tasks().saturating_sub(1))
    }

    /// Returns how many more trials a running sweep may open now. A sweep without an open trial may
    /// open one whatever the quota, so that a run that was admitted can finish.
    pub fn free_trial_slots(&self, sweep_task: &Task) -> u32 {
        let Some((run, tune)) = self.run_and_tune_of(sweep_task) else { return 0 };
        let open = self.open_trials(sweep_task);
        let allowed = self.task_headroom(&run.project).max(u32::from(open == 0));
        tune.parallel.saturating_sub(open).min(allowed)
    }
}
