//! Gives a stage with `for-each` a task for each shard of its input.
//!
//! Until the input is known, the stage has one task without a shard. That task takes its conditions and
//! its approval, and then becomes the first shard's.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{FanOut, Matrix};
use runyard_types::{Digest, TaskKey};

use crate::entity::{ResolvedInput, Run, Task, TaskState};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

impl State {
    pub(super) fn check_awaits_shards(&self, task: &Task) -> Result<(), CommandError> {
        let stage = self.run_of(&task.key)?.definition_of(task);
        if !stage.is_some_and(|it| it.fan_out().is_shards()) || task.shard.is_some() {
            return Err(CommandError::precondition(format!("{} awaits no shards", task.key)));
        }
        Ok(())
    }

    pub(super) fn expand_shards(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        input: &ResolvedInput,
        shards: Vec<(String, Digest)>,
    ) -> Result<(), CommandError> {
        let first = self.task_mut(key)?;
        first.inputs = vec![input.clone()];
        let Some(added) = (shards.len() as u32).checked_sub(1) else {
            let reason = format!("the optional input `{}` has no shard", input.name);
            self.transition_task(ctx, key, TaskState::Succeeded, &reason);
            return Ok(());
        };

        let first = first.clone();
        for (index, (name, root)) in (0..).zip(shards) {
            let task = Task {
                key: TaskKey { index: Some(index), ..key.clone() },
                param_values: [(Matrix::SHARD_AXIS.to_owned(), name.clone())].into_iter().collect(),
                label: name,
                shard: Some(Box::new(root)),
                ..first.clone()
            };
            self.tasks.insert_mut(task.key.clone(), Arc::new(task));
        }
        // The limits on open tasks do not apply, so that a run that was admitted can finish.
        self.update_unfinished_task_counts(&key.project, added, /* finished */ 0);
        let progress = self.stage_progress_mut(key);
        progress.ok_or_else(|| CommandError::not_found("task", key))?.waiting += added;
        Ok(())
    }

    /// Removes the input of each shard among `keys` whose producer is among them too, and may now write
    /// other shards. Such a task fails when it is resolved.
    pub(super) fn forget_outdated_shards(
        &mut self,
        run: &Run,
        keys: &BTreeSet<TaskKey>,
    ) -> Result<(), CommandError> {
        let tasks = Vec::from_iter(keys.iter().filter_map(|key| self.tasks.get(key).cloned()));
        let stages =
            tasks.iter().filter(|it| it.variant.is_none()).filter_map(|it| it.stage.as_ref());
        let stages = BTreeSet::from_iter(stages);
        for task in tasks.iter().filter(|task| task.shard.is_some()) {
            if let Some(stage) = run.definition_of(task)
                && let FanOut::Shards(input) = stage.fan_out()
                && stage
                    .inputs
                    .get(input)
                    .and_then(|it| it.source.stage())
                    .is_some_and(|it| stages.contains(it))
            {
                self.task_mut(&task.key)?.inputs.clear();
            }
        }
        Ok(())
    }
}
