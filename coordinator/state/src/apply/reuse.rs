//! Gives a new run the finished tasks that it reuses.
//!
//! They are never resolved and have no attempts, so nothing enters the stage cache for them.

use runyard_types::{Parent, ProjectName, RunName, StageName, TaskKey};

use crate::command::SubmitRun;
use crate::entity::{Ancestor, ReusedStage, Task, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl ReusedStage {
    /// Returns the tasks as those of `stage` in `run`, still waiting.
    pub(super) fn waiting_tasks(&self, run: &RunName, stage: &StageName) -> Vec<Task> {
        let copies = self.tasks.iter().map(|task| Task {
            key: key_in(run, stage, task),
            state: TaskState::Waiting,
            ..task.clone()
        });
        copies.collect()
    }
}

fn key_in(run: &RunName, stage: &StageName, task: &Task) -> TaskKey {
    TaskKey { parent: Parent::Stage { run: run.clone(), stage: stage.clone() }, ..task.key.clone() }
}

impl State {
    /// Refuses results whose data has been removed, because no version can be made from that.
    pub(super) fn check_reused_data(&self, command: &SubmitRun) -> Result<(), CommandError> {
        let SubmitRun { project, pipeline, policy, .. } = command;
        let is_removed = |data: &Ancestor| {
            self.is_removed_dataset_version(project, data)
                && !self.has_expired_version(project, data)
        };

        for stage in pipeline.stages.iter().map(|stage| &stage.name) {
            let Some(reused) = policy.reused_stage(stage) else { continue };
            let versions = reused.registered.values().filter_map(|output| output.version());
            if let Some(data) = reused.made_from.iter().cloned().chain(versions).find(is_removed) {
                return Err(CommandError::precondition(format!(
                    "cannot reuse {}/{stage}: {data} has been removed; run that stage again with \
                     `--from {stage}`",
                    reused.run
                )));
            }
        }
        Ok(())
    }

    /// Ends the reused tasks of a run that has just been created, as their originals ended.
    pub(super) fn finish_reused_tasks(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        name: &RunName,
    ) {
        let Some(run) = self.run(project, name).cloned() else { return };
        for stage in run.pipeline.stages.iter().map(|stage| &stage.name) {
            let Some(reused) = run.policy.reused_stage(stage) else { continue };
            if let Ok(run) = self.run_mut(project, name) {
                run.registered.extend(reused.registered.clone());
            }

            for task in &reused.tasks {
                let key = key_in(name, stage, task);
                if task.trial().is_none() {
                    let reason = task.reason.clone();
                    let event = EventKind::TaskRestored { task: key.clone(), reason };
                    self.emit(ctx, Some(project), event);
                }
                self.transition_task(ctx, &key, task.state, &task.reason);
            }
        }
    }
}
