//! Adds reference tasks, which evaluate another model for comparison in a gate.

use std::sync::Arc;

use runyard_pipeline_model::{Point, expand_matrix};
use runyard_types::{Parent, TaskKey};

use super::submit::new_tasks;
use crate::command::AddReferenceTask;
use crate::entity::{StageProgress, Task};
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn add_reference_task(
        &mut self,
        _ctx: &mut ApplyContext,
        command: AddReferenceTask,
    ) -> Result<CommandReply, CommandError> {
        let AddReferenceTask {
            project,
            run: name,
            stage,
            name: added_stage,
            input: model_input,
            root: model_root,
            released,
        } = command;
        let run = self.run(&project, &name).ok_or_else(|| CommandError::not_found("run", &name))?;
        if run.state.is_final() {
            return Err(CommandError::precondition(format!(
                "run {name} is {}",
                run.state.as_str()
            )));
        }
        if let Some(reason) = &run.cancelled {
            return Err(CommandError::precondition(format!(
                "run {name} is about to end: {reason}"
            )));
        }
        if run.stages.contains_key(&added_stage) {
            return Err(CommandError::conflict(format!(
                "run {name} already has a stage `{added_stage}`"
            )));
        }

        let definition = run
            .pipeline
            .stage(stage.as_str())
            .ok_or_else(|| CommandError::not_found("stage", &stage))?;
        let definition = released.as_ref().map_or(definition, |released| &released.definition);
        let has_matrix =
            definition.fan_out().is_matrix_or_shards() && self.version_supports_matrix_references();
        let points = if has_matrix {
            expand_matrix(definition).map_err(|error| CommandError::Invalid {
                what: format!("stage {stage}: {error}"),
            })?
        } else {
            vec![Point { index: 0, label: String::new(), values: Default::default() }]
        };

        let parent = Parent::Stage { run: name.clone(), stage: added_stage.clone() };
        let tasks: Vec<Task> = new_tasks(&project, &name, definition, points, run.priority)
            .map(|task| Task {
                key: TaskKey {
                    project: project.clone(),
                    parent: parent.clone(),
                    index: if has_matrix { task.key.index } else { None },
                },
                priority: run.priority,
                // The task reads this model in place of the input's own.
                variant: Some(Box::new((model_input.clone(), model_root))),
                ..task
            })
            .collect();

        let keys: Vec<TaskKey> = tasks.iter().map(|task| task.key.clone()).collect();
        for task in tasks {
            self.tasks.insert_mut(task.key.clone(), Arc::new(task));
        }

        // The limits on open tasks do not apply, so that a run that was admitted can finish.
        let waiting = keys.len() as u32;
        let finished = 0;
        self.update_unfinished_task_counts(&project, waiting, finished);
        let run = self.run_mut(&project, &name)?;
        run.released_stages.extend(released.map(|released| (added_stage.clone(), released.into())));
        run.stages.insert(
            added_stage.clone(),
            StageProgress { waiting, is_added_by_gate: true, ..StageProgress::default() },
        );
        self.resolvable_stages.insert_mut((project, name, added_stage));
        Ok(CommandReply::Tasks(keys))
    }
}
