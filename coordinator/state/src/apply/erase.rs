//! Removes model versions, and erases dataset versions that others were made from.
//!
//! Both leave a marker for the lineage. From then on, finished runs do not keep the version's files
//! as their input (see `released_content.rs`), and cannot be retried.

use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, ModelRef, Source, StageKind};
use runyard_types::{Digest, ModelName};

use super::dataset::describe_use_by_run;
use crate::command::{RemoveDataset, RemoveModelVersion};
use crate::entity::{
    Ancestor, Dataset, Model, ModelVersion, RemovedModelVersion, ResolvedSource, Run, Task,
    TaskState, VersionRemoval, WatchedData,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// Replies with the number of versions that it removed: 0 if the version was removed before.
    pub(crate) fn remove_model_version(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveModelVersion,
    ) -> Result<CommandReply, CommandError> {
        let RemoveModelVersion { project, model: name, version: number, principal } = command;
        let model =
            self.model(&project, &name).ok_or_else(|| CommandError::not_found("model", &name))?;
        if model.removed.contains_key(&number) {
            return Ok(CommandReply::Version(0));
        }

        let missing = || CommandError::not_found("model version", format!("{name}@{number}"));
        let version = model.version(number).ok_or_else(missing)?;
        let obstacle = self
            .describe_release_use(model, version)
            .or_else(|| self.describe_unfinished_use(model, version));
        if let Some(reason) = obstacle {
            let message = format!("cannot remove model version {name}@{number}: {reason}");
            return Err(CommandError::precondition(message));
        }

        // Descriptions and tags are users' text, which the lineage does not need.
        let (description, tags) = Default::default();
        let removed = RemovedModelVersion {
            version: ModelVersion { description, tags, ..version.clone() },
            removal: VersionRemoval::by_user(self.clock.wall, &principal),
        };
        let mut model = Model::clone(model);
        model.versions =
            model.versions.iter().filter(|other| other.number != number).cloned().collect();
        model.removed.insert_mut(number, removed);
        self.models.insert_mut((project.clone(), name.clone()), Arc::new(model));

        let event = EventKind::ModelVersionRemoved { model: name, version: number, principal };
        self.emit(ctx, Some(&project), event);
        Ok(CommandReply::Version(1))
    }

    /// Names an unfinished run that uses the version, or a trigger that is about to start one.
    fn describe_unfinished_use(&self, model: &Model, version: &ModelVersion) -> Option<String> {
        let Model { project, name, .. } = model;
        let ancestor = Ancestor::Model { name: name.clone(), version: version.number };
        let fixed = ModelRef { name: name.clone(), at: ModelAt::Version(version.number) };
        let uses_version = |run: &Run| {
            version.task.as_ref().and_then(|task| task.run()) == Some(&run.name)
                || run.names_model(&fixed)
                || self.versions_used_by(run).contains(&ancestor)
                || self
                    .tasks_of(run)
                    .any(|task| version.roots().any(|it| task.reads_model(name, it)))
        };

        let runs = self.runs.values().filter(|run| run.project == *project);
        if let Some(run) = runs.filter(|run| !run.state.is_final()).find(|run| uses_version(run)) {
            return Some(describe_use_by_run(&run.name));
        }

        let (_, trigger) = self.data_triggers_of(project).find(|(_, trigger)| {
            trigger.pending.iter().any(|firing| {
                firing.version == version.number
                    && matches!(&firing.data, WatchedData::Model(watched, _) if watched == name)
            })
        })?;
        Some(format!(
            "the data trigger of {} has yet to start a run for it; see `runyard triggers ls`",
            trigger.declaration.pipeline
        ))
    }

    /// Returns the versions that the run has pinned, registered, put forward or read through MLflow.
    fn versions_used_by(&self, run: &Run) -> Vec<Ancestor> {
        let inputs = run.pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
        let pinned_models = inputs.filter_map(|input| {
            let Source::Model(model) = &input.source else { return None };
            let version = run.pinned.get(&input.source.to_string())?.number;
            Some(Ancestor::Model { name: model.name.clone(), version })
        });
        let releases = self
            .releases_in(&run.project)
            .filter(|release| release.run.as_ref() == Some(&run.name));
        let released = releases.filter_map(|release| {
            Some(Ancestor::Model { name: release.model.name.clone(), version: release.version? })
        });

        let mut versions = run.dataset_versions();
        versions.extend(pinned_models.chain(released).chain(run.baseline_input_versions()));
        versions.extend(run.registered.values().filter_map(|output| output.version()));
        versions.extend(self.tasks_of(run).flat_map(|task| task.versions_read()));
        versions
    }

    /// Checks that a finished run used no version that was erased, or removed with `models rm`.
    ///
    /// # Errors
    /// Fails with the reason why the run cannot be retried.
    pub fn check_nothing_erased(&self, run: &Run) -> Result<(), CommandError> {
        for version in self.versions_used_by(run) {
            if let Some(removal) = self.removal_of(&run.project, &version)
                && (removal.erased || matches!(version, Ancestor::Model { .. }))
            {
                return Err(CommandError::precondition(format!(
                    "cannot retry {}: {version} was {removal}; start a new run",
                    run.name
                )));
            }
        }

        // A retry repeats a gate's unfinished evaluation of a baseline, on the same files.
        for task in self.tasks_of(run).filter(|task| task.state != TaskState::Succeeded) {
            if let Some((_, root)) = task.variant.as_deref()
                && let Some(removal) = self.describe_removed_model(run, *root)
            {
                return Err(CommandError::precondition(format!(
                    "cannot retry {}: its baseline {removal}; start a new run",
                    run.name
                )));
            }
        }
        Ok(())
    }

    /// Names a removed model version with the files `root`, unless a remaining one has them too.
    fn describe_removed_model(&self, run: &Run, root: Digest) -> Option<String> {
        let models = || self.models.values().filter(|model| model.project == run.project);
        let has_root = |version: &ModelVersion| version.roots().any(|kept| kept == root);
        if models().any(|model| model.versions.iter().any(has_root)) {
            return None;
        }

        models().find_map(|model| {
            let removed = model.removed.values().find(|removed| has_root(&removed.version))?;
            Some(format!("{}@{} was {}", model.name, removed.version.number, removed.removal))
        })
    }

    /// Replies with the number of versions that it erased, which includes those that were only
    /// removed before.
    pub(crate) fn erase_dataset(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveDataset,
    ) -> Result<CommandReply, CommandError> {
        let RemoveDataset { project, dataset: name, version: selected, principal } = command;
        let is_captured = self.capture(&project, &name).is_some();
        if selected.is_none() && is_captured && self.dataset(&project, &name).is_none() {
            self.discard_captured_rows(&project, &name);
            return Ok(CommandReply::Version(0));
        }

        let dataset = self.dataset(&project, &name);
        let dataset = dataset.ok_or_else(|| CommandError::not_found("dataset", &name))?;
        if let Some(number) = selected.filter(|number| dataset.version(*number).is_none()) {
            return Err(CommandError::not_found("dataset version", format!("{name}@{number}")));
        }
        self.check_captured_removal(dataset, selected)?;
        if let Some((number, reason)) = self.find_version_in_use(dataset, selected) {
            let message = format!("cannot erase dataset version {name}@{number}: {reason}");
            return Err(CommandError::precondition(message));
        }

        let versions = dataset.versions.iter().filter(|version| !version.is_erased());
        let numbers: Vec<u64> = versions
            .map(|version| version.number)
            .filter(|number| selected.is_none_or(|selected| selected == *number))
            .collect();
        let mut dataset = Dataset::clone(dataset);
        if selected.is_none() {
            self.discard_captured_rows(&project, &name);
        }
        if numbers.is_empty() {
            return Ok(CommandReply::Version(0));
        }

        let removal =
            VersionRemoval { erased: true, ..VersionRemoval::by_user(self.clock.wall, &principal) };
        for number in &numbers {
            if let Some(version) = dataset.version_mut(*number) {
                version.removed = Some(removal.clone());
            }
        }
        self.datasets.insert_mut((project.clone(), name.clone()), Arc::new(dataset));

        let event = EventKind::DatasetErased { dataset: name, version: selected, principal };
        self.emit(ctx, Some(&project), event);
        Ok(CommandReply::Version(numbers.len() as u64))
    }

    /// Says why the run's output `root` is gone, if it is the content of an erased dataset version, or
    /// a selection of expired rows. The text follows "the output has".
    pub fn describe_erased_output(&self, run: &Run, root: Digest) -> Option<String> {
        if let Some(reason) = self.describe_lost_selected_output(run, root) {
            return Some(reason);
        }

        run.registered.values().find_map(|output| {
            let Ancestor::Dataset { name, version: number } = output.version()? else {
                return None;
            };
            let version = self.dataset(&run.project, &name)?.version(number)?;
            let removal = version.removed.as_ref()?;
            (removal.erased && version.root == root)
                .then(|| format!("been {removal} as dataset {name}@{number}"))
        })
    }
}

impl Run {
    /// Returns whether an input, a gate or a deploy stage has exactly this reference.
    fn names_model(&self, reference: &ModelRef) -> bool {
        self.pipeline.stages.iter().any(|stage| {
            let is_named = match &stage.kind {
                StageKind::Deploy(deploy) => deploy.model == *reference,
                StageKind::Gate(gate) => gate.against.as_ref().is_some_and(|against| {
                    against.model == *reference
                        || against.anchor.as_ref().is_some_and(|anchor| anchor.model == *reference)
                }),
                _ => false,
            };
            let mut sources = stage.inputs.values().map(|input| &input.source);
            is_named
                || sources
                    .any(|source| matches!(source, Source::Model(model) if model == reference))
        })
    }
}

impl Task {
    /// Returns whether the task has the files `root` of `model` as an input, or evaluates them as a
    /// gate's baseline.
    fn reads_model(&self, model: &ModelName, root: Digest) -> bool {
        let source_prefix = format!("model://{model}@");
        self.variant.as_deref().is_some_and(|(_, baseline)| *baseline == root)
            || self.inputs.iter().any(|input| {
                input.source == ResolvedSource::Tree(root)
                    && input.declared_source.starts_with(&source_prefix)
            })
    }
}
