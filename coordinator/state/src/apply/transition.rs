//! Task state transitions and their effects on the task's stage and run.
//!
//! A stage is *resolvable* while it has waiting tasks and all its dependencies have ended.

use std::sync::Arc;

use runyard_types::FrozenText::StagesFailed;
use runyard_types::{Parent, ProjectName, RunName, StageName, TaskKey};

use crate::entity::{RunState, StageProgress, TaskState};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    /// Moves a task to state `to`, updates the indexes, and propagates the change to its stage and
    /// run.
    ///
    /// The task must exist: callers have already looked it up.
    pub(super) fn transition_task(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        to: TaskState,
        reason: &str,
    ) {
        let wall = self.clock.wall;
        let Some(task) = self.tasks.get_mut(key).map(Arc::make_mut) else { return };
        let from = std::mem::replace(&mut task.state, to);
        if to == TaskState::Queued {
            task.queued_at = Some(wall);
        }
        task.ended_at = to.is_final().then_some(wall);
        task.reason = reason.to_owned();
        let is_trial = task.trial().is_some();
        // `stopped_at` is the step at which early stopping stopped the trial.
        // A trial that finished before the stop reached it is complete.
        if let Some(trial) = task.trial_mut()
            && to == TaskState::Succeeded
        {
            trial.stopped_at = None;
        }

        match from {
            TaskState::Queued => {
                self.queued_tasks.remove_mut(key);
                self.preemption_reservations.remove_mut(key);
            }
            TaskState::Active => drop(self.active_tasks.remove_mut(key)),
            _ => {}
        }
        match to {
            TaskState::Queued => self.queued_tasks.insert_mut(key.clone()),
            TaskState::Active => self.active_tasks.insert_mut(key.clone()),
            _ => {}
        }
        if from.is_final() != to.is_final() {
            let (opened, finished) = if to.is_final() { (0, 1) } else { (1, 0) };
            self.update_unfinished_task_counts(&key.project, opened, finished);
        }

        let kind = match to {
            TaskState::Waiting | TaskState::Active => None,
            TaskState::Queued => {
                Some(EventKind::TaskQueued { task: key.clone(), reason: reason.to_owned() })
            }
            TaskState::Skipped => {
                Some(EventKind::TaskSkipped { task: key.clone(), reason: reason.to_owned() })
            }
            TaskState::Succeeded | TaskState::Failed | TaskState::Error | TaskState::Cancelled => {
                let is_cached = self.tasks.get(key).is_some_and(|task| task.cached);
                (!is_cached).then(|| EventKind::TaskFinished {
                    task: key.clone(),
                    state: to.as_str().to_owned(),
                    reason: reason.to_owned(),
                })
            }
        };
        if let Some(kind) = kind {
            self.emit(ctx, Some(&key.project), kind);
        }

        if to == TaskState::Succeeded && !from.is_final() {
            self.register_outputs(ctx, key);
            self.report_registry_drafts(ctx, key);
        }
        if let Parent::Stage { run, stage } = &key.parent {
            self.count_task_transition(ctx, (&key.project, run, stage), from, to, is_trial);
        }
    }

    fn count_task_transition(
        &mut self,
        ctx: &mut ApplyContext,
        (project, run_name, stage): (&ProjectName, &RunName, &StageName),
        from: TaskState,
        to: TaskState,
        is_trial: bool,
    ) {
        let wall = self.clock.wall;
        let Ok(run) = self.run_mut(project, run_name) else { return };
        let Some(progress) = run.stages.get_mut(stage) else { return };
        *progress.counter_mut(from, is_trial) -= 1;
        *progress.counter_mut(to, is_trial) += 1;
        let waiting = progress.waiting;
        let is_stage_final = progress.is_final();

        if to == TaskState::Active && run.started_at.is_none() {
            run.started_at = Some(wall);
            run.state = RunState::Running;
            self.emit(ctx, Some(project), EventKind::RunStarted { run: run_name.clone() });
        }

        if from == TaskState::Waiting && waiting == 0 {
            self.resolvable_stages.remove_mut(&(project.clone(), run_name.clone(), stage.clone()));
        }
        if is_stage_final {
            self.unlock_dependants(project, run_name, stage);
            self.finish_run_if_done(ctx, project, run_name);
        }
    }

    /// Marks the stages whose last unfinished dependency was `stage` as resolvable.
    fn unlock_dependants(&mut self, project: &ProjectName, run_name: &RunName, stage: &StageName) {
        let Some(run) = self.run(project, run_name).cloned() else { return };
        for dependant in
            run.pipeline.stages.iter().filter(|candidate| candidate.needs.contains(stage))
        {
            let is_ready = dependant
                .needs
                .iter()
                .all(|need| run.stages.get(need).is_none_or(|progress| progress.is_final()));
            let has_waiting =
                run.stages.get(&dependant.name).is_some_and(|progress| progress.waiting > 0);
            if is_ready && has_waiting {
                self.resolvable_stages.insert_mut((
                    project.clone(),
                    run_name.clone(),
                    dependant.name.clone(),
                ));
            }
        }
    }

    fn finish_run_if_done(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        run_name: &RunName,
    ) {
        let wall = self.clock.wall;
        let Ok(run) = self.run_mut(project, run_name) else { return };
        if run.state.is_final() || !run.stages.values().all(StageProgress::is_final) {
            return;
        }

        let count = |counter: fn(&StageProgress) -> u32| -> u32 {
            run.stages.values().filter(|progress| !progress.is_added_by_gate).map(counter).sum()
        };
        let failed = count(|progress| progress.failed);
        let errors = count(|progress| progress.error);
        let cancelled = count(|progress| progress.cancelled);
        let state = match (failed, errors, cancelled) {
            _ if run.cancelled.is_some() => RunState::Cancelled,
            (1.., _, _) => RunState::Failed,
            (0, 1.., _) => RunState::Error,
            (0, 0, 1..) => RunState::Cancelled,
            (0, 0, 0) => RunState::Succeeded,
        };

        let failed_stages: Vec<&str> = run
            .stages
            .iter()
            .filter(|(_, progress)| {
                !progress.is_added_by_gate && progress.failed + progress.error > 0
            })
            .map(|(name, _)| name.as_str())
            .collect();
        let reason = match (&run.cancelled, failed_stages.is_empty()) {
            (Some(reason), _) => reason.clone(),
            (None, false) => format!("{}{StagesFailed}", failed_stages.join(", ")),
            (None, true) => String::new(),
        };

        run.state = state;
        run.ended_at = Some(wall);
        let is_opening = false;
        self.update_unfinished_run_count(project, is_opening);
        self.leave_concurrency_groups(project, run_name);
        self.update_failed_days(project, run_name);

        let kind = EventKind::RunFinished {
            run: run_name.clone(),
            state: state.as_str().to_owned(),
            reason,
        };
        self.emit(ctx, Some(project), kind);
    }
}
