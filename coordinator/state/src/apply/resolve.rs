//! Applies resolutions: the leader's decisions on tasks whose dependencies have finished. A task is
//! queued, restored from the cache, begun on the leader itself, skipped or failed.
//!
//! A task's *content key* is the key of its result in the stage cache.

use runyard_pipeline_model::StageKind;
use runyard_types::{Cause, TaskKey};

use super::checkpoint::discard_checkpoints;
use crate::command::{Resolution, ResolveTasks};
use crate::entity::{ResolvedInput, ResolvedSource, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn resolve_tasks(
        &mut self,
        ctx: &mut ApplyContext,
        command: ResolveTasks,
    ) -> CommandReply {
        let items = command
            .items
            .into_iter()
            .map(|(key, resolution)| self.resolve_task(ctx, &key, resolution));
        CommandReply::Items(items.collect())
    }

    /// Checks that the task is due to be resolved, and that `resolution` is valid for it.
    fn check_resolution(&self, key: &TaskKey, resolution: &Resolution) -> Result<(), CommandError> {
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        if task.state != TaskState::Waiting {
            return Err(CommandError::precondition(format!(
                "task {key} is {}, not waiting",
                task.state.as_str()
            )));
        }

        if let (Some(run), Some(stage)) = (key.run(), task.stage.as_ref()) {
            let run =
                self.run(&key.project, run).ok_or_else(|| CommandError::not_found("run", run))?;
            // A hold is a reason why none of the run's tasks may start yet.
            if self.start_hold(run).is_some() {
                return Err(CommandError::precondition(format!(
                    "run {} may not start yet",
                    run.name
                )));
            }

            let needs = run
                .pipeline
                .stage(stage.as_str())
                .map(|stage| stage.needs.as_slice())
                .unwrap_or_default();
            if let Some(unfinished) = needs
                .iter()
                .find(|need| run.stages.get(*need).is_some_and(|progress| !progress.is_final()))
            {
                return Err(CommandError::precondition(format!(
                    "task {key} is still waiting for {unfinished}"
                )));
            }
        }

        let runs_on_leader = task.sweep().is_some()
            || matches!(self.stage_kind_of(key), Some(StageKind::Gate(_) | StageKind::Deploy(_)));
        let fits_executor = match resolution {
            Resolution::Queue { .. } | Resolution::Restore { .. } => !runs_on_leader,
            Resolution::Begin { .. } => runs_on_leader,
            Resolution::Expand { .. } => return self.check_awaits_shards(task),
            Resolution::Skip { .. }
            | Resolution::Fail { .. }
            | Resolution::RequestApproval
            | Resolution::WaiveApproval => true,
        };
        if !fits_executor {
            return Err(CommandError::precondition(if runs_on_leader {
                format!("{key} is executed by the leader and cannot run on a worker")
            } else {
                format!("{key} runs on a worker and cannot be executed by the leader")
            }));
        }

        let starts_task = matches!(
            resolution,
            Resolution::Queue { .. } | Resolution::Restore { .. } | Resolution::Begin { .. }
        );
        if starts_task && self.missing_approval(task).is_some() {
            return Err(CommandError::precondition(format!("{key} has not been approved")));
        }
        Ok(())
    }

    fn resolve_task(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        resolution: Resolution,
    ) -> Result<(), CommandError> {
        self.check_resolution(key, &resolution)?;
        if let Some((role, objection)) = self.approval_owed_for(key, &resolution) {
            self.record_run_asking_approval(key);
            return self.record_approval_request(ctx, key, role, vec![objection]);
        }

        let no_reason = "";
        match resolution {
            Resolution::RequestApproval => self.request_approval(ctx, key)?,
            Resolution::WaiveApproval => self.waive_approval(key)?,
            Resolution::Queue { content_key, inputs, env, reason } => {
                let task = self.task_mut(key)?;
                if !are_inputs_unchanged(&task.inputs, &inputs) || *task.env != env {
                    discard_checkpoints(task);
                }
                task.content_key = content_key;
                task.inputs = inputs;
                task.env = env.into();
                task.cache_reason = reason.into();
                self.inherit_rungs(key);
                self.transition_task(ctx, key, TaskState::Queued, no_reason);
                self.cancel_unasked_training(ctx, key);
            }
            Resolution::Restore { content_key, inputs, result, reason } => {
                let task = self.task_mut(key)?;
                task.content_key = Some(content_key);
                task.inputs = inputs;
                task.result = result.into();
                task.cached = true;
                task.cache_reason = reason.clone().into();

                self.emit(
                    ctx,
                    Some(&key.project),
                    EventKind::TaskRestored { task: key.clone(), reason: reason.clone() },
                );
                self.transition_task(ctx, key, TaskState::Succeeded, &reason);
            }
            Resolution::Begin { inputs } => {
                self.task_mut(key)?.inputs = inputs;
                self.emit(ctx, Some(&key.project), EventKind::TaskStarted { task: key.clone() });
                self.transition_task(ctx, key, TaskState::Active, no_reason);
            }
            Resolution::Expand { input, shards } => self.expand_shards(ctx, key, &input, shards)?,
            Resolution::Skip { reason } => {
                self.transition_task(ctx, key, TaskState::Skipped, &reason)
            }
            Resolution::Fail { cause, reason } => {
                let state = match cause {
                    Cause::Failure => TaskState::Failed,
                    Cause::Error => TaskState::Error,
                    Cause::Cancelled => TaskState::Cancelled,
                };
                self.transition_task(ctx, key, state, &reason);
            }
        }
        Ok(())
    }
}

/// Returns whether a task's inputs are unchanged, as far as is known. A mount whose fingerprint is
/// unknown counts as unchanged.
fn are_inputs_unchanged(old: &[ResolvedInput], new: &[ResolvedInput]) -> bool {
    let is_same = |(old, new): (&ResolvedInput, &ResolvedInput)| {
        let (mut old, mut new) = (old.clone(), new.clone());
        (old.warning, new.warning) = (None, None);
        if let (
            ResolvedSource::Mount { fingerprint: old_fingerprint, .. },
            ResolvedSource::Mount { fingerprint: new_fingerprint, .. },
        ) = (&mut old.source, &mut new.source)
            && (old_fingerprint.is_none() || new_fingerprint.is_none())
        {
            (*old_fingerprint, *new_fingerprint) = (None, None);
        }
        old == new
    };

    old.len() == new.len() && old.iter().zip(new).all(is_same)
}

#[cfg(test)]
mod tests {
    use runyard_types::Digest;

    use super::*;

    #[test]
    fn mount_with_unknown_fingerprint_matches_same_path() {
        let mount = |path: &str, found: Option<&str>| ResolvedInput {
            name: "data".into(),
            declared_source: format!("mount:{path}"),
            source: ResolvedSource::Mount {
                listing: None,
                path: path.into(),
                digest: false,
                fingerprint: found.map(|text| Digest::of(text.as_bytes())),
            },
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        let fingerprinted = [mount("/data", Some("a"))];
        assert!(are_inputs_unchanged(&fingerprinted, &[mount("/data", None)]));
        assert!(are_inputs_unchanged(&[mount("/data", None)], &fingerprinted));
        assert!(are_inputs_unchanged(&fingerprinted, &fingerprinted));
        assert!(!are_inputs_unchanged(&fingerprinted, &[mount("/data", Some("b"))]));
        assert!(!are_inputs_unchanged(&fingerprinted, &[mount("/other", None)]));
        assert!(!are_inputs_unchanged(&fingerprinted, &[]));
    }
}
