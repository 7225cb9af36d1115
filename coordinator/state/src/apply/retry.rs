//! Applies `RetryRun`, which reruns the tasks of a finished run that did not succeed, and the
//! evaluations whose error rows may have stopped a gate.

use std::collections::BTreeSet;

use runyard_pipeline_model::{Source, Stage, StageKind};
use runyard_types::{DurationMs, Parent, StageName, TaskKey};

use super::checkpoint::discard_checkpoints;
use crate::command::RetryRun;
use crate::entity::{Run, RunState, Task, TaskState, promoted_alias};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn retry_run(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RetryRun,
    ) -> Result<CommandReply, CommandError> {
        let RetryRun { project, run: name, stage, principal } = command;
        let run =
            self.run(project, name).ok_or_else(|| self.missing_run_error(project, name))?.clone();
        if !run.state.is_final() {
            return Err(CommandError::precondition(format!(
                "run {name} is {}; cancel it first, or wait for it to finish",
                run.state.as_str()
            )));
        }
        // A finished shell does not keep the files that it took over.
        if let Some(origin) = run.policy.shell.as_ref().and_then(|shell| shell.origin.as_ref()) {
            return Err(CommandError::precondition(format!(
                "run {name} was a shell with the files of {origin}, and cannot be retried; open a \
                 new one with `runyard shell`"
            )));
        }
        if let Some(stage) = stage
            && run.pipeline.stage(stage.as_str()).is_none()
        {
            return Err(CommandError::not_found("stage", format!("{name}/{stage}")));
        }

        // A sweep reruns its own trials.
        let is_retried = |task: &Task| {
            task.trial().is_none()
                && matches!(
                    task.state,
                    TaskState::Failed
                        | TaskState::Error
                        | TaskState::Cancelled
                        | TaskState::Skipped
                )
                && match (stage, &task.stage) {
                    (None, _) => true,
                    (Some(selected), Some(task_stage)) => {
                        task_stage == selected || depends_on(&run.pipeline, task_stage, selected)
                    }
                    (Some(_), None) => false,
                }
        };
        let mut keys: BTreeSet<TaskKey> = run
            .stages
            .keys()
            .flat_map(|stage| self.stage_tasks(project, name, stage))
            .filter(|task| is_retried(task))
            .map(|task| task.key.clone())
            .collect();

        let tasks = keys.iter().filter_map(|key| self.tasks.get(key));
        let repeated = BTreeSet::from_iter(tasks.flat_map(|task| self.evaluations_to_repeat(task)));
        let mut rerun_stages: Vec<StageName> =
            keys.iter().flat_map(|key| self.stages_to_rerun_for_deploy(&run, key)).collect();
        // What was made from the replaced results is out of date too.
        let is_outdated = |stage: &&StageName| {
            repeated.iter().any(|it| it == *stage || depends_on(&run.pipeline, stage, it))
                && run.policy.reused_stage(stage).is_none()
        };
        rerun_stages.extend(run.stages.keys().filter(is_outdated).cloned());
        let reruns = rerun_stages.iter().flat_map(|stage| self.stage_tasks(project, name, stage));
        keys.extend(reruns.filter(|task| task.trial().is_none()).map(|task| task.key.clone()));
        self.add_skipped_preparations(&run, &mut keys);

        if keys.is_empty() {
            let is_failed_trial = |task: &Task| {
                task.trial().is_some() && matches!(task.state, TaskState::Failed | TaskState::Error)
            };
            if self.version_keeps_guarantees() && self.tasks_of(&run).any(|it| is_failed_trial(it))
            {
                return Err(CommandError::precondition(format!(
                    "run {name} has nothing to retry: its sweep succeeded although trials failed; \
                     `runyard run` repeats those, and takes the others from the cache"
                )));
            }
            return Err(CommandError::precondition(format!(
                "run {name} has nothing to retry: all its tasks succeeded"
            )));
        }
        self.reopen_run(ctx, &run, &keys, principal)?;

        // A checkpoint would bring the error rows back.
        for key in &keys {
            if matches!(&key.parent, Parent::Stage { stage, .. } if repeated.contains(stage)) {
                discard_checkpoints(self.task_mut(key)?);
            }
        }
        self.run_mut(project, name)?.repeated_evaluations.extend(repeated);
        Ok(CommandReply::Tasks(keys.into_iter().collect()))
    }

    /// Returns the evaluations with error rows that a retry of `gate` repeats without the cache.
    pub fn evaluations_to_repeat(&self, gate: &Task) -> Vec<StageName> {
        let basis = gate.gate.as_ref().and_then(|outcome| outcome.basis.as_ref());
        match (basis, self.run_of(&gate.key)) {
            (Some(basis), Ok(run)) if gate.state != TaskState::Succeeded => {
                let stages = basis.stages_with_error_rows.iter();
                stages.filter(|stage| run.policy.reused_stage(stage).is_none()).cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds the built-in stages that prepare the inputs of `keys`, if they were skipped with them.
    pub(super) fn add_skipped_preparations(&self, run: &Run, keys: &mut BTreeSet<TaskKey>) {
        let stages = keys.iter().filter_map(|key| self.tasks.get(key)?.stage.clone()).collect();
        for stage in run.pipeline.preparations_of(&stages) {
            let tasks = self.stage_tasks(&run.project, &run.name, &stage);
            let skipped = tasks.filter(|task| task.state == TaskState::Skipped);
            keys.extend(skipped.map(|task| task.key.clone()));
        }
    }

    /// Makes the finished `run` live again, with the tasks `keys` waiting.
    pub(super) fn reopen_run(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        keys: &BTreeSet<TaskKey>,
        principal: &str,
    ) -> Result<(), CommandError> {
        let Run { project, name, .. } = run;
        self.check_may_retry(project, name, &run.policy)?;
        self.check_pins_remain(run)?;
        self.check_outputs_retained(run)?;
        self.check_run_limits(project, keys.len() as u32)?;

        self.mark_run_retried(ctx, run, keys.len() as u32, principal)?;
        self.reset_tasks(ctx, run, keys)
    }

    /// Makes the finished `run` live again, acting for `principal`. The caller reopens `tasks` tasks.
    pub(super) fn mark_run_retried(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        tasks: u32,
        principal: &str,
    ) -> Result<(), CommandError> {
        let Run { project, name, .. } = run;
        self.join_concurrency_groups(run);
        let is_opening = true;
        self.update_unfinished_run_count(project, is_opening);
        let retried_by = self.version_records_retrying_user().then(|| principal.to_owned());
        let reopened = self.run_mut(project, name)?;
        reopened.retried_by = retried_by;
        reopened.state = RunState::Queued;
        reopened.started_at = None;
        reopened.ended_at = None;
        reopened.cancelled = None;
        reopened.retries = reopened.retries.saturating_add(1);
        // The run may have been cancelled before it could start, and then has no pinned models yet.
        self.pin_models(project, name);

        let kind =
            EventKind::RunRetried { run: name.clone(), principal: principal.to_owned(), tasks };
        self.emit(ctx, Some(project), kind);

        self.forget_expired_data(ctx, run);
        Ok(())
    }

    /// Makes finished tasks of a live run wait again, and marks the stages that can start.
    pub(super) fn reset_tasks(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        keys: &BTreeSet<TaskKey>,
    ) -> Result<(), CommandError> {
        let Run { project, name, .. } = run;
        for key in keys {
            self.reset_task(ctx, key)?;
        }
        self.forget_outdated_shards(run, keys)?;

        let reopened =
            self.run(project, name).ok_or_else(|| CommandError::not_found("run", name))?.clone();
        // Iterate over the run's stages to include those added by a gate, which are not in the
        // pipeline file.
        for (stage, progress) in &reopened.stages {
            let needs = run.pipeline.stage(stage.as_str()).map_or(&[][..], |stage| &stage.needs);
            let is_ready = needs
                .iter()
                .all(|need| reopened.stages.get(need).is_none_or(|needed| needed.is_final()));
            if progress.waiting > 0 && is_ready {
                self.resolvable_stages.insert_mut((project.clone(), name.clone(), stage.clone()));
            }
        }
        Ok(())
    }

    /// Makes a finished task wait again. The caller marks its stage as resolvable.
    pub(super) fn reset_task(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
    ) -> Result<(), CommandError> {
        let emits_rerun_events = self.version_emits_rerun_events();
        let is_exclusive = self.exclusive_lease_of(key).is_some();
        self.reset_sweep(key);
        self.forget_approval(key)?;

        let task = self.task_mut(key)?;
        task.failures = 0;
        task.errors = 0;
        if !is_exclusive {
            task.not_before = DurationMs::ZERO;
        }
        // A gate task's decision, and the revision that a deploy task created.
        task.gate = None;
        task.revision = None;
        // Clear the previous result so that it is not mistaken for the retry's. The earlier
        // attempt and its log remain.
        task.result = task.result_for_rerun().into();
        task.cached &= !emits_rerun_events;
        task.cache_reason = Default::default();

        let no_reason = "";
        self.transition_task(ctx, key, TaskState::Waiting, no_reason);
        Ok(())
    }

    /// Returns the stages to rerun before retrying a deploy stage. If a gate of this run moved an
    /// alias that the stage follows, and another release has the alias now, these are that gate and
    /// the stages between the two.
    ///
    /// The alias then points to the model that is already serving, so the deploy stage alone would
    /// redeploy that model and report success. Only a gate may move the alias forward, by comparing
    /// against the current champion.
    fn stages_to_rerun_for_deploy(&self, run: &Run, deploy: &TaskKey) -> Vec<StageName> {
        let Some(StageKind::Deploy(deployment)) = self.stage_kind_of(deploy) else {
            return Vec::new();
        };
        let Parent::Stage { stage: deploy_stage, .. } = &deploy.parent else { return Vec::new() };
        let is_input = |source: Source| {
            self.version_has_pins()
                && run
                    .stage_of(deploy)
                    .is_some_and(|stage| stage.inputs.values().any(|input| input.source == source))
        };

        let was_promotion_undone = |stage: &&Stage| {
            let StageKind::Gate(gate) = &stage.kind else { return false };
            let (Some(promote), Some(alias)) = (&gate.promote, promoted_alias(stage)) else {
                return false;
            };
            let alias_root = self.model_at(&run.project, &alias).map(|version| version.root);
            let has_other_evaluation = self
                .result_task(run, &stage.name)
                .and_then(|task| task.gate.as_ref()?.evaluation.as_ref())
                .is_some_and(|it| self.alias_evaluation_key(&run.project, &alias) != Some(it.key));

            // Of a sweep, only the best trial counts: another may be the earlier champion.
            let mut promoted_roots = self
                .stage_tasks(&run.project, &run.name, &promote.stage)
                .filter(|task| task.sweep_role.is_none())
                .chain(self.result_task(run, &promote.stage))
                .filter_map(|task| Some(task.result.outputs.get(promote.output.as_str())?.root));
            (alias == deployment.model || is_input(Source::Model(alias)))
                && run.stages.get(&stage.name).is_some_and(|progress| progress.is_success())
                && (has_other_evaluation || !promoted_roots.any(|root| Some(root) == alias_root))
        };

        let gates = run.pipeline.stages.iter().filter(was_promotion_undone);
        // Ignore gates that the deploy stage does not depend on.
        gates
            .filter_map(|gate| {
                run.pipeline.stages_between(gate.name.as_str(), deploy_stage.as_str()).ok()
            })
            .flatten()
            .collect()
    }
}

/// Returns whether `stage` depends on `dependency`, directly or transitively.
pub(super) fn depends_on(
    pipeline: &runyard_pipeline_model::Pipeline,
    stage: &runyard_types::StageName,
    dependency: &runyard_types::StageName,
) -> bool {
    let mut to_visit = vec![stage];
    let mut seen = BTreeSet::new();
    while let Some(name) = to_visit.pop() {
        for need in
            pipeline.stage(name.as_str()).map(|stage| stage.needs.as_slice()).unwrap_or_default()
        {
            if need == dependency {
                return true;
            }
            if seen.insert(need) {
                to_visit.push(need);
            }
        }
    }
    false
}
