//! Registers model versions that no gate promoted, and changes descriptions and tags.

use std::sync::Arc;

use runyard_pipeline_model::RegisterAs;
use runyard_types::{ModelName, ProjectName};

use super::dataset::{LOCATION_BYTES_MAX, VERSIONS_MAX, check_length};
use super::version_tags::{check_description, check_tag, check_tag_totals, tag_bytes};
use crate::command::{AddModelVersion, ModelNotes, SetAlias, UpdateModelVersion};
use crate::entity::{Model, ModelVersion};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// The number of models in a project at which only a gate can create another.
const MODELS_MAX: usize = 1_000;

impl State {
    pub(crate) fn add_model_version(
        &mut self,
        ctx: &mut ApplyContext,
        command: AddModelVersion,
    ) -> Result<CommandReply, CommandError> {
        let AddModelVersion { project, model, content, source, notes, alias, principal, task } =
            command;
        check_length("the source", &source, LOCATION_BYTES_MAX)?;

        let target = RegisterAs::Model(model.clone());
        let run = task.as_ref().and_then(|task| self.run(&project, task.run()?)).cloned();
        let base = match &task {
            Some(task) => {
                let run = run.as_ref().ok_or_else(|| CommandError::not_found("task", task))?;
                self.check_may_register(run, &target)
                    .map_err(|message| CommandError::Denied { what: message })?;
                let outdated = self.newer_registering_run(run, &target).is_some();
                ModelVersion { outdated, ..self.unnumbered_model_version(task, content.root) }
            }
            // `push_model_version` replaces the number 0.
            None => ModelVersion::new(0, content.root, self.clock.wall),
        };
        let version = ModelVersion {
            source: Some(source),
            principal: principal.clone(),
            bytes: content.bytes,
            files: content.files,
            ..base
        };

        // The alias or a tag can be refused after the version was added.
        self.all_or_nothing(ctx, |state, ctx| {
            let key = (project.clone(), model.clone());
            let (version, existed) = state.push_model_version(ctx, key.clone(), version)?;
            state.change_notes(&key, version, notes)?;
            if let Some(run) = &run {
                state.record_registering_run(run, &target);
            }

            let aliases = state.model_or_new(&key).aliases;
            let alias = alias.filter(|alias| {
                aliases.get(alias).is_none_or(|current| current.version != version)
            });
            if let Some(alias) = alias {
                let set_alias = SetAlias {
                    project,
                    model,
                    alias,
                    version: Some(version),
                    principal,
                    override_reason: None,
                    expected_revision: None,
                    task: None,
                };
                state.set_alias(ctx, &set_alias)?;
            }
            Ok(CommandReply::Registered { version, existed })
        })
    }

    /// Gives `version` the model's next number. If the latest version has the same content, returns
    /// its number and `true` instead.
    pub(super) fn push_model_version(
        &mut self,
        ctx: &mut ApplyContext,
        key: (ProjectName, ModelName),
        version: ModelVersion,
    ) -> Result<(u64, bool), CommandError> {
        let (project, name) = key.clone();
        let mut model = self.model_or_new(&key);
        // A removed version leaves a marker in the state, so it counts towards both limits.
        let version_count = |model: &Model| model.versions.len() + model.removed.size();
        let model_count = || {
            let models = self.models.values().filter(|model| model.project == project);
            models.filter(|model| version_count(model) > 0).count()
        };

        // An outdated version, which comes from an older run, never becomes the latest. So compare
        // it with the last one, or a client's retry would add it again.
        let repeated =
            model.versions.last().filter(|last| version.outdated && last.root == version.root);
        let limit_error = match repeated.or(model.latest()) {
            Some(latest) if latest.root == version.root => return Ok((latest.number, true)),
            _ if version_count(&model) > 0 => (version_count(&model) >= VERSIONS_MAX).then(|| {
                format!(
                    "model `{name}` has reached the limit of {VERSIONS_MAX} versions; continue under \
                     another name"
                )
            }),
            _ => (model_count() >= MODELS_MAX).then(|| {
                format!(
                    "project {project} has reached its limit of {MODELS_MAX} models; add a version \
                     to one of them, or use another project"
                )
            }),
        };
        if let Some(message) = limit_error {
            return Err(CommandError::Exhausted { what: message });
        }

        let number = self.skip_lost_versions(model.next_version_number());
        let kind = EventKind::ModelVersionAdded {
            model: name,
            version: number,
            principal: version.principal.clone(),
            task: version.task.clone(),
        };
        model.versions.push_back_mut(ModelVersion { number, ..version });
        self.models.insert_mut(key, Arc::new(model));
        self.emit(ctx, Some(&project), kind);
        Ok((number, false))
    }

    /// Returns a copy of the model, which shares its versions, or a model without versions.
    pub(super) fn model_or_new(&self, key: &(ProjectName, ModelName)) -> Model {
        let (project, name) = key.clone();
        let empty = || Model::new(project, name);
        self.models.get(key).map_or_else(empty, |model| Model::clone(model))
    }

    pub(crate) fn update_model_version(
        &mut self,
        ctx: &mut ApplyContext,
        command: UpdateModelVersion,
    ) -> Result<CommandReply, CommandError> {
        let UpdateModelVersion { project, model, version, notes, principal } = command;
        let key = (project.clone(), model.clone());
        let is_described = notes.description.is_some() && self.version_records_mlflow_use();
        self.change_notes(&key, version, notes)?;

        let now = self.clock.wall;
        if is_described
            && let Some(stored) = self.models.get_mut(&key).map(Arc::make_mut)
            && let Some(stored) = stored.version_mut(version)
        {
            stored.described_at = Some(now);
        }
        self.emit(
            ctx,
            Some(&project),
            EventKind::ModelVersionUpdated { model, version, principal },
        );
        Ok(CommandReply::Version(version))
    }

    fn change_notes(
        &mut self,
        key @ (_, name): &(ProjectName, ModelName),
        number: u64,
        notes: ModelNotes,
    ) -> Result<(), CommandError> {
        let mut model = self.model_or_new(key);
        let missing = || CommandError::not_found("model version", format!("{name}@{number}"));
        let version = model.version_mut(number).ok_or_else(missing)?;
        let has_mlflow_limits = self.version_records_mlflow_use();
        let old_tag_bytes = tag_bytes(version);

        if let Some(description) = notes.description {
            check_description(&description)?;
            version.description = description;
        }

        for (tag, value) in notes.tags {
            check_tag(&tag, value.as_deref().unwrap_or(""), has_mlflow_limits)?;
            match value {
                Some(value) => drop(version.tags.insert(tag, value)),
                None if version.tags.remove(&tag).is_some() => {}
                None => return Err(CommandError::not_found("tag", tag)),
            }
        }
        check_tag_totals(&model, number, old_tag_bytes, has_mlflow_limits)?;

        self.models.insert_mut(key.clone(), Arc::new(model));
        Ok(())
    }
}
