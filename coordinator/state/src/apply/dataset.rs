//! Adds and removes dataset versions, and moves their aliases.
//!
//! An *in-place* version leaves its data in a bucket or on a mount, outside the blob store.

use std::sync::Arc;

use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_types::{DatasetName, PipelineName, ProjectName};

use crate::command::{AddDatasetVersion, RemoveDataset, SetDatasetAlias};
use crate::entity::{Ancestor, Dataset, DatasetAlias, DatasetVersion, VersionRemoval, WatchedData};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of datasets per project. A list of all of them fits in one response.
const DATASETS_MAX: usize = 1_000;
/// Maximum number of versions of a dataset or of an added model, including removed ones.
pub(super) const VERSIONS_MAX: usize = 100_000;
const ALIASES_MAX: usize = 32;
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Maximum length of an in-place location and of an added model's source.
pub(super) const LOCATION_BYTES_MAX: usize = 2 << 10;

/// Checks the length of a text that a user gave.
pub(super) fn check_length(subject: &str, text: &str, limit: usize) -> Result<(), CommandError> {
    if text.len() <= limit {
        return Ok(());
    }
    let message =
        format!("{subject} is {} bytes long, over the limit of {limit}; shorten it", text.len());
    Err(CommandError::Invalid { what: message })
}

impl State {
    pub(crate) fn add_dataset_version(
        &mut self,
        ctx: &mut ApplyContext,
        command: AddDatasetVersion,
    ) -> Result<CommandReply, CommandError> {
        let AddDatasetVersion { project, dataset, content, in_place, message, principal } = command;
        check_length("the message", &message, MESSAGE_BYTES_MAX)?;
        check_length("the location", in_place.as_deref().unwrap_or(""), LOCATION_BYTES_MAX)?;

        let version = DatasetVersion {
            in_place,
            message,
            ..DatasetVersion::new(
                content.root,
                content.bytes,
                content.files,
                self.clock.wall,
                principal,
            )
        };
        let causing_pipelines = &[];
        let (version, existed) =
            self.push_dataset_version(ctx, (project, dataset), version, causing_pipelines)?;
        Ok(CommandReply::Registered { version, existed })
    }

    /// Gives `version` the dataset's next number and fires the triggers that watch the dataset. If
    /// the latest version has the same content, returns its number and `true` instead.
    pub(super) fn push_dataset_version(
        &mut self,
        ctx: &mut ApplyContext,
        key: (ProjectName, DatasetName),
        version: DatasetVersion,
        causing_pipelines: &[PipelineName],
    ) -> Result<(u64, bool), CommandError> {
        let (project, name) = key.clone();
        let existing = self.dataset(&project, &name);
        match existing.and_then(Dataset::latest) {
            Some(latest)
                if (latest.root, &latest.in_place) == (version.root, &version.in_place) =>
            {
                return Ok((latest.number, true));
            }
            Some(_) => {}
            None => self.check_dataset_count(&project)?,
        }

        let mut dataset = existing.cloned().unwrap_or_else(|| Dataset {
            project: project.clone(),
            name: name.clone(),
            versions: Default::default(),
            aliases: Default::default(),
        });
        if dataset.versions.len() >= VERSIONS_MAX {
            let message = format!(
                "dataset `{name}` has reached the limit of {VERSIONS_MAX} versions; continue under \
                 another name"
            );
            return Err(CommandError::Exhausted { what: message });
        }

        let number = dataset.versions.len() as u64 + 1;
        let kind = EventKind::DatasetVersionAdded {
            dataset: name.clone(),
            version: number,
            principal: version.principal.clone(),
            task: version.task.clone(),
        };
        // A version is outdated if a newer run has already registered one.
        let is_latest = !version.outdated;
        dataset.versions.push_back_mut(DatasetVersion { number, ..version });
        self.datasets.insert_mut(key, Arc::new(dataset));

        self.emit(ctx, Some(&project), kind);
        if is_latest {
            self.fire_data_triggers(
                ctx,
                &project,
                &WatchedData::Dataset(name),
                number,
                causing_pipelines,
            );
        }
        Ok((number, false))
    }

    fn check_dataset_count(&self, project: &ProjectName) -> Result<(), CommandError> {
        let datasets = self.datasets.values().filter(|dataset| dataset.project == *project);
        if datasets.filter(|dataset| dataset.latest().is_some()).count() < DATASETS_MAX {
            return Ok(());
        }

        let message = format!(
            "project {project} has reached its limit of {DATASETS_MAX} datasets; remove one with \
             `runyard datasets rm NAME`"
        );
        Err(CommandError::Exhausted { what: message })
    }

    /// Returns a copy of the dataset, if it has `version`.
    fn dataset_to_change(
        &self,
        project: &ProjectName,
        name: &DatasetName,
        version: Option<u64>,
    ) -> Result<Dataset, CommandError> {
        let dataset = self.dataset(project, name).filter(|dataset| dataset.latest().is_some());
        let dataset = dataset.ok_or_else(|| CommandError::not_found("dataset", name))?;
        if let Some(number) = version {
            let reference = DatasetRef { name: name.clone(), at: DatasetAt::Version(number) };
            self.dataset_version(project, &reference)?;
        }
        Ok(dataset.clone())
    }

    pub(crate) fn set_dataset_alias(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetDatasetAlias,
    ) -> Result<CommandReply, CommandError> {
        let SetDatasetAlias { project, dataset: name, alias, version, principal } = command;
        if alias.as_str() == "latest" || alias.as_str().bytes().all(|byte| byte.is_ascii_digit()) {
            let message = format!(
                "`{alias}` cannot be an alias: `latest` is always the newest version, and a number \
                 is a version; choose a name such as `train`"
            );
            return Err(CommandError::Invalid { what: message });
        }

        let mut dataset = self.dataset_to_change(&project, &name, version)?;
        let from = dataset.aliases.get(&alias).map(|target| target.version);
        match (from, version) {
            (None, None) => {
                return Err(CommandError::not_found("alias", format!("{name}@{alias}")));
            }
            (None, Some(_)) if dataset.aliases.len() >= ALIASES_MAX => {
                let message = format!(
                    "dataset `{name}` has reached its limit of {ALIASES_MAX} aliases; remove one first"
                );
                return Err(CommandError::Exhausted { what: message });
            }
            (Some(from), Some(to)) if from == to => return Ok(CommandReply::Version(to)),
            (_, Some(version)) => {
                let target = DatasetAlias {
                    version,
                    moved_at: self.clock.wall,
                    principal: principal.clone(),
                };
                dataset.aliases.insert(alias.clone(), target);
            }
            (Some(_), None) => drop(dataset.aliases.remove(&alias)),
        }

        self.datasets.insert_mut((project.clone(), name.clone()), Arc::new(dataset));
        let alias = alias.to_string();
        let kind =
            EventKind::DatasetAliasMoved { dataset: name, alias, from, to: version, principal };
        self.emit(ctx, Some(&project), kind);
        // Version 0 means that the alias was removed.
        Ok(CommandReply::Version(version.unwrap_or(0)))
    }

    /// Replies with the number of versions that it removed.
    pub(crate) fn remove_dataset(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveDataset,
    ) -> Result<CommandReply, CommandError> {
        let RemoveDataset { project, dataset: name, version, principal } = command;
        let mut dataset = self.dataset_to_change(&project, &name, version)?;
        if let Some((number, reason)) = self.find_needed_version(&dataset, version) {
            let message = format!("cannot remove dataset version {name}@{number}: {reason}");
            return Err(CommandError::precondition(message));
        }

        let numbers: Vec<u64> = match version {
            Some(number) => vec![number],
            None => dataset.live_versions().map(|version| version.number).collect(),
        };
        let removal = VersionRemoval { at: self.clock.wall, principal: principal.clone() };
        for number in &numbers {
            if let Some(version) = dataset.version_mut(*number) {
                version.removed = Some(removal.clone());
            }
        }
        self.datasets.insert_mut((project.clone(), name.clone()), Arc::new(dataset));

        self.emit(
            ctx,
            Some(&project),
            EventKind::DatasetRemoved { dataset: name, version, principal },
        );
        Ok(CommandReply::Version(numbers.len() as u64))
    }

    /// Returns a version that must stay, with the reason and the remedy. It looks at the version
    /// `selected`, or else at all versions, ignoring those that only the same dataset was made from.
    fn find_needed_version(
        &self,
        dataset: &Dataset,
        selected: Option<u64>,
    ) -> Option<(u64, String)> {
        let Dataset { project, name, .. } = dataset;
        let is_selected = |number: &u64| selected.is_none_or(|selected| selected == *number);
        let source_of = |made_from: &[Ancestor]| {
            made_from.iter().find_map(|ancestor| match ancestor {
                Ancestor::Dataset { name: source, version }
                    if source == name && is_selected(version) =>
                {
                    Some(*version)
                }
                _ => None,
            })
        };

        // Models come first: their versions are never removed, so users would clear the other
        // obstacles in vain.
        for model in self.models.values().filter(|model| model.project == *project) {
            let mut versions = model.versions.iter();
            if let Some((needed, derived_number)) =
                versions.find_map(|derived| Some((source_of(&derived.made_from)?, derived.number)))
            {
                let model = &model.name;
                let reason = format!(
                    "model {model}@{derived_number} was made from it, and must stay reproducible"
                );
                return Some((needed, reason));
            }
        }

        let datasets = self.datasets.values().filter(|dependant| dependant.project == *project);
        for dependant in datasets.filter(|dependant| selected.is_some() || dependant.name != *name)
        {
            let mut versions = dependant.live_versions();
            if let Some((needed, derived_number)) =
                versions.find_map(|derived| Some((source_of(&derived.made_from)?, derived.number)))
            {
                let dependant = &dependant.name;
                return Some((
                    needed,
                    format!(
                        "dataset {dependant}@{derived_number} was made from it; remove that first"
                    ),
                ));
            }
        }

        let runs =
            self.runs.values().filter(|run| run.project == *project && !run.state.is_final());
        for run in runs {
            if let Some(needed) = source_of(&run.dataset_versions()) {
                let run = &run.name;
                let reason =
                    format!("run {run} uses it; wait for the run, or use `runyard cancel {run}`");
                return Some((needed, reason));
            }
        }

        let (alias, target) =
            dataset.aliases.iter().find(|(_, target)| is_selected(&target.version))?;
        let reason = format!(
            "the alias `{alias}` points to it; move or remove it with `runyard datasets alias`"
        );
        Some((target.version, reason))
    }
}
