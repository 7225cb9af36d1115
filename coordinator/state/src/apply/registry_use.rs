//! Records what a task does with the model registry through MLflow.
//!
//! A *draft* is a change that a run which may not promote asked for. Only that run sees it.
//! A sibling's changes are always drafts, which only the stages of its seed see.

use std::collections::BTreeSet;

use runyard_types::{Digest, ModelName, TaskKey, encode};

use super::version_tags::check_notes;
use crate::command::{RecordRegistryUse, RegistryAction};
use crate::entity::{
    Ancestor, DraftChange, OutputRoot, RegistryRead, RegistryUse, Run, StageAliasMove, Task,
    TaskMlflow, TaskResult, TaskState,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// The most distinct reads that a task records.
pub const REGISTRY_READS_MAX: usize = 100;
/// The size of all of a task's reads together.
const READS_BYTES_MAX: usize = 32 << 10;
/// The most changed models that a task records, and likewise registered versions.
const CHANGES_MAX: usize = 256;
/// The size of a task's drafts. With the other limits, a cached result still fits in a log entry.
const DRAFTS_BYTES_MAX: usize = 128 << 10;
/// The size of the drafts of all tasks of a run.
const RUN_DRAFTS_BYTES_MAX: usize = 1 << 20;
/// Draft versions have numbers above this, which no real version reaches.
const DRAFT_NUMBER_STEP: u64 = 1_000_000;
/// The most warnings that a run gets about drafts.
const WARNINGS_MAX: usize = 20;

impl RegistryUse {
    /// Returns the action that records `read`, or `None` if it is recorded or no more reads fit.
    pub fn action_for_read(&self, read: RegistryRead) -> Option<RegistryAction> {
        if self.has_more_reads || self.reads.contains(&read) {
            return None;
        }

        let bytes = encode(&self.reads).len() + encode(&read).len();
        let fits = self.reads.len() < REGISTRY_READS_MAX && bytes <= READS_BYTES_MAX;
        Some(if fits { RegistryAction::Read(read) } else { RegistryAction::UnrecordedRead })
    }

    fn record_read(&mut self, read: RegistryRead) {
        match self.action_for_read(read) {
            Some(RegistryAction::Read(read)) => self.reads.push(read),
            Some(_) => self.has_more_reads = true,
            None => {}
        }
    }

    fn record_change(&mut self, model: ModelName, version: Option<u64>) {
        if self.registered.len() < CHANGES_MAX {
            self.registered.extend(version.map(|number| (model.clone(), number)));
        }
        if self.changed_models.len() < CHANGES_MAX {
            self.changed_models.insert(model);
        }
    }
}

impl TaskResult {
    /// Returns what the task did with the registry, if it has used MLflow.
    pub fn registry_use(&self) -> Option<&RegistryUse> {
        self.mlflow.as_ref().map(|mlflow| &mlflow.registry)
    }

    /// Returns the trees that a cached result needs: the outputs, and the files of its models.
    pub fn trees(&self) -> impl Iterator<Item = &OutputRoot> {
        let models = self.mlflow.iter().flat_map(|mlflow| mlflow.trees());
        self.outputs.values().chain(models.map(|(_, tree)| tree))
    }

    /// Takes over the use of the registry from the task's `earlier` result. It covers all attempts,
    /// because a checkpoint can carry what an earlier one read.
    pub fn keep_registry_use_of(&mut self, earlier: &Self) {
        if let Some(registry) = earlier.registry_use().filter(|it| **it != RegistryUse::default()) {
            self.mlflow.get_or_insert_default().registry = registry.clone();
        }
    }

    /// Returns the MLflow run in which the task made the tree `root`, or an empty ID.
    pub(super) fn mlflow_run_of(&self, root: Digest) -> String {
        let Some(TaskMlflow { run_id, models, .. }) = self.mlflow.as_deref() else {
            return String::new();
        };
        let logged =
            models.iter().find(|model| model.tree.root == root && !model.run_id.is_empty());
        logged.map_or(run_id, |model| &model.run_id).clone()
    }
}

impl Task {
    /// Returns the result with which the task starts over.
    pub(super) fn result_for_rerun(&self) -> TaskResult {
        let mut result = TaskResult::default();
        if !self.cached {
            result.keep_registry_use_of(&self.result);
            result.reads.clone_from(&self.result.reads);
        }
        result
    }

    /// Returns the model versions that the task read through MLflow.
    pub fn versions_read(&self) -> impl Iterator<Item = Ancestor> {
        let reads = self.result.registry_use().into_iter().flat_map(|registry| &registry.reads);
        let versions = reads.filter_map(|read| read.version.clone());
        let registered = versions.filter(|(_, number)| *number < DRAFT_NUMBER_STEP);
        registered.map(|(name, version)| Ancestor::Model { name, version })
    }
}

impl State {
    /// Returns the drafts that a task of `run` with this `sibling_seed` sees. Those of the task that
    /// ended first are at the start, and those of its own seed at the end.
    pub fn registry_drafts<'a>(
        &'a self,
        run: &'a Run,
        sibling_seed: Option<u32>,
    ) -> Vec<&'a (ModelName, DraftChange)> {
        if run.policy.no_promote.is_none() && sibling_seed.is_none() {
            return Vec::new();
        }

        let uses = self.tasks_of(run).filter_map(|task| {
            let registry = task.result.registry_use().filter(|it| !it.drafts.is_empty())?;
            let seed = run.sibling_seed(&task.key);
            let order = (seed, task.ended_at.map_or(u64::MAX, |at| at.0));
            (seed.is_none() || seed == sibling_seed).then_some((order, registry))
        });
        let mut uses = Vec::from_iter(uses);
        uses.sort_by_key(|(order, _)| *order);
        uses.into_iter().flat_map(|(_, registry)| &registry.drafts).collect()
    }

    fn drafts_seen_by(&self, task: &TaskKey) -> Vec<&(ModelName, DraftChange)> {
        let run = task.run().and_then(|run| self.run(&task.project, run));
        run.map(|run| self.registry_drafts(run, run.sibling_seed(task))).unwrap_or_default()
    }

    /// Applies `RecordRegistryUse`.
    pub(crate) fn record_registry_use(
        &mut self,
        RecordRegistryUse { attempt, action }: RecordRegistryUse,
    ) -> Result<CommandReply, CommandError> {
        self.check_current_attempt(&attempt)?;

        let task = &attempt.task;
        match action {
            RegistryAction::Read(read) => self.registry_use_mut(task)?.record_read(read),
            RegistryAction::UnrecordedRead => self.registry_use_mut(task)?.has_more_reads = true,
            RegistryAction::Change(model, version) => {
                self.registry_use_mut(task)?.record_change(model, version);
            }
            RegistryAction::Refusal => self.registry_use_mut(task)?.was_refused = true,
            RegistryAction::Draft(model, change) => return self.record_draft(task, model, change),
        }
        Ok(CommandReply::Done)
    }

    /// Marks the tasks that may yet succeed with what an attempt has done so far, without a record.
    pub(super) fn mark_unrecorded_registry_use(&mut self) {
        let runs = self.runs.values().filter(|run| run.pipeline.version > 1);
        let begun = runs
            .flat_map(|run| self.tasks_of(run))
            .filter(|task| task.state != TaskState::Succeeded && !task.attempts.is_empty());

        for task in Vec::from_iter(begun.map(|task| task.key.clone())) {
            if let Ok(registry) = self.registry_use_mut(&task) {
                registry.began_unrecorded = true;
            }
        }
    }

    pub(super) fn registry_use_mut(
        &mut self,
        task: &TaskKey,
    ) -> Result<&mut RegistryUse, CommandError> {
        Ok(&mut self.task_mut(task)?.result.mlflow.get_or_insert_default().registry)
    }

    fn record_draft(
        &mut self,
        task: &TaskKey,
        model: ModelName,
        mut change: DraftChange,
    ) -> Result<CommandReply, CommandError> {
        // A pull request should fail where its release would.
        if let DraftChange::Version { notes, .. } | DraftChange::VersionNotes { notes, .. } =
            &change
        {
            check_notes(notes, self.version_records_mlflow_use())?;
        }

        let mut reply = CommandReply::Done;
        let mut added_version = None;
        if let DraftChange::Version { number, tree, .. } = &mut change {
            let existed;
            (*number, existed) = self.draft_number(task, &model, tree.root);
            reply = CommandReply::Registered { version: *number, existed };
            added_version = Some(*number);
        }

        let draft = (model.clone(), change);
        let registry = self.tasks.get(task).and_then(|task| task.result.registry_use());
        let drafts = registry.map_or(&[][..], |registry| registry.drafts.as_slice());
        if drafts.last() == Some(&draft) {
            return Ok(reply);
        }
        let run_drafts = self.drafts_seen_by(task);
        let added_bytes = encode(&draft).len();
        if encode(&drafts).len() + added_bytes > DRAFTS_BYTES_MAX
            || encode(&run_drafts).len() + added_bytes > RUN_DRAFTS_BYTES_MAX
        {
            return Err(CommandError::Exhausted {
                what: format!(
                    "in a run that may not promote, a task's changes to the model registry are \
                     limited to {} KiB, and those of all its tasks to {} KiB; register fewer models \
                     there, or use shorter tags",
                    DRAFTS_BYTES_MAX >> 10,
                    RUN_DRAFTS_BYTES_MAX >> 10
                ),
            });
        }

        let registry = self.registry_use_mut(task)?;
        registry.drafts.push(draft);
        registry.record_change(model, added_version);
        Ok(reply)
    }

    /// Returns the number of a draft version with the files `root`, and whether the run has it
    /// already. Numbers rise as real ones do. They also depend on the files, because a run can
    /// restore drafts from the cached results of several others.
    fn draft_number(&self, task: &TaskKey, model: &ModelName, root: Digest) -> (u64, bool) {
        let drafts = self.drafts_seen_by(task).into_iter().filter(|(name, _)| name == model);
        let versions = drafts.filter_map(|(_, change)| change.added_version());

        match versions.max_by_key(|(number, _)| *number) {
            Some((number, tree)) if tree.root == root => (number, true),
            newest => {
                let position = newest.map_or(0, |(number, _)| number / DRAFT_NUMBER_STEP) + 1;
                let hash = root
                    .as_bytes()
                    .iter()
                    .fold(0, |hash, byte| (hash * 256 + u64::from(*byte)) % DRAFT_NUMBER_STEP);
                (position * DRAFT_NUMBER_STEP + hash, false)
            }
        }
    }

    /// Says in the run which models a task that has just succeeded, or was restored, left unchanged.
    pub(super) fn report_registry_drafts(&mut self, ctx: &mut ApplyContext, task: &TaskKey) {
        let registry = self.tasks.get(task).and_then(|task| task.result.registry_use());
        let drafts = registry.into_iter().flat_map(|registry| &registry.drafts);
        let models: BTreeSet<ModelName> = drafts.map(|(model, _)| model.clone()).collect();

        for model in models {
            let Some(Ok(run)) = task.run().map(|run| self.run_mut(&task.project, run)) else {
                return;
            };
            let Some(reason) = &run.policy.no_promote else { return };
            // No alias has such a name.
            let subject = format!("model://{model}");
            if run.alias_moves.len() >= WARNINGS_MAX || run.alias_moves.contains_key(&subject) {
                continue;
            }

            let message =
                format!("{subject} was not registered or changed through MLflow: {reason}");
            let warning = StageAliasMove::new(None, Some(message.clone()));
            run.alias_moves.insert(subject, warning);
            let event = EventKind::RegistrationSkipped { task: task.clone(), message };
            self.emit(ctx, Some(&task.project), event);
        }
    }
}
