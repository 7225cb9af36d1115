//! Adds and removes dataset versions, and moves their aliases.
//!
//! An *in-place* version leaves its data in a bucket or on a mount, outside the blob store.

use std::sync::Arc;

use runyard_pipeline_model::{DatasetAt, DatasetRef};
use runyard_types::{DatasetName, PipelineName, ProjectName, RunName};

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
        let AddDatasetVersion { project, dataset, content, in_place, base, message, principal } =
            command;
        self.check_not_captured(&project, &dataset).map_err(CommandError::precondition)?;
        check_length("the message", &message, MESSAGE_BYTES_MAX)?;
        check_length("the location", in_place.as_deref().unwrap_or(""), LOCATION_BYTES_MAX)?;

        let latest = self.dataset(&project, &dataset).and_then(Dataset::latest);
        if base.is_some_and(|base| base != latest.map_or(0, |latest| latest.number)) {
            return Err(CommandError::conflict(format!(
                "the latest version of dataset `{dataset}` changed while the new one was made from \
                 it; repeat the command"
            )));
        }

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

        let number = self.skip_lost_versions(dataset.next_version_number());
        let kind = EventKind::DatasetVersionAdded {
            dataset: name.clone(),
            version: number,
            principal: version.principal.clone(),
            task: version.task.clone(),
        };
        // A version is outdated if a newer run has already registered one.
        let fires_triggers =
            !version.outdated && !version.captured.is_some_and(|captured| captured.adds_nothing);
        dataset.versions.push_back_mut(DatasetVersion { number, ..version });
        self.datasets.insert_mut(key, Arc::new(dataset));

        self.emit(ctx, Some(&project), kind);
        if fires_triggers {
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
        let has_versions = self.dataset(&project, &name).and_then(Dataset::latest).is_some();
        if version.is_none() && !has_versions && self.capture(&project, &name).is_some() {
            self.discard_captured_rows(&project, &name);
            return Ok(CommandReply::Version(0));
        }

        let mut dataset = self.dataset_to_change(&project, &name, version)?;
        self.check_captured_removal(&dataset, version)?;
        let needed = self
            .find_source_of_other_version(&dataset, version)
            .or_else(|| self.find_version_in_use(&dataset, version));
        if let Some((number, reason)) = needed {
            let message = format!("cannot remove dataset version {name}@{number}: {reason}");
            return Err(CommandError::precondition(message));
        }

        if version.is_none() {
            self.discard_captured_rows(&project, &name);
        }

        let numbers: Vec<u64> = match version {
            Some(number) => vec![number],
            None => dataset.live_versions().map(|version| version.number).collect(),
        };
        let removal = VersionRemoval::by_user(self.clock.wall, &principal);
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

    /// Returns a version that another was made from, with the reason and the remedy. It looks at the
    /// version `selected`, or else at all versions, ignoring those that only the same dataset was
    /// made from.
    fn find_source_of_other_version(
        &self,
        dataset: &Dataset,
        selected: Option<u64>,
    ) -> Option<(u64, String)> {
        let Dataset { project, name, .. } = dataset;
        let source_of = |made_from: &[Ancestor]| find_selected(dataset, selected, made_from);

        for model in self.models.values().filter(|model| model.project == *project) {
            let mut versions = model.versions.iter();
            if let Some((needed, derived_number)) =
                versions.find_map(|derived| Some((source_of(&derived.made_from)?, derived.number)))
            {
                let derived = format!("{}@{derived_number}", model.name);
                // The refusals of released state versions keep their text.
                let remedy = if self.version_removes_used_versions() {
                    format!(
                        "; remove that first with `runyard models rm {derived}`, or have an admin \
                         erase the data with `--force`"
                    )
                } else {
                    String::new()
                };
                let reason =
                    format!("model {derived} was made from it, and must stay reproducible{remedy}");
                return Some((needed, reason));
            }
        }

        let datasets = self.datasets.values().filter(|dependant| dependant.project == *project);
        let mut dependants =
            datasets.filter(|dependant| selected.is_some() || dependant.name != *name);
        dependants.find_map(|dependant| {
            let (needed, derived_number) = dependant
                .live_versions()
                .find_map(|derived| Some((source_of(&derived.made_from)?, derived.number)))?;
            let derived = format!("{}@{derived_number}", dependant.name);
            Some((needed, format!("dataset {derived} was made from it; remove that first")))
        })
    }

    /// Returns a version that an unfinished run or an alias has, with the reason and the remedy. It
    /// looks at the version `selected`, or else at all versions.
    pub(super) fn find_version_in_use(
        &self,
        dataset: &Dataset,
        selected: Option<u64>,
    ) -> Option<(u64, String)> {
        let runs = self.runs.values().filter(|run| run.project == dataset.project);
        for run in runs.filter(|run| !run.state.is_final()) {
            let mut versions = run.dataset_versions();
            versions.extend(run.drift_reference_data().cloned());
            versions.extend(run.baseline_input_versions());
            if let Some(needed) = find_selected(dataset, selected, &versions) {
                return Some((needed, describe_use_by_run(&run.name)));
            }
        }

        let mut aliases = dataset.aliases.iter();
        let (alias, target) =
            aliases.find(|(_, target)| selected.is_none_or(|number| number == target.version))?;
        let reason = format!(
            "the alias `{alias}` points to it; move or remove it with `runyard datasets alias`"
        );
        Some((target.version, reason))
    }
}

/// Says why an unfinished run prevents the removal of a version, with the remedy.
pub(super) fn describe_use_by_run(run: &RunName) -> String {
    format!("run {run} uses it; wait for the run, or use `runyard cancel {run}`")
}

/// Returns a version of `dataset` among `ancestors` that is `selected`, or any if that is `None`.
/// Erased versions do not count: nothing can need them.
fn find_selected(dataset: &Dataset, selected: Option<u64>, ancestors: &[Ancestor]) -> Option<u64> {
    let is_selected = |number: u64| {
        selected.is_none_or(|selected| selected == number)
            && !dataset.version(number).is_some_and(DatasetVersion::is_erased)
    };
    ancestors.iter().find_map(|ancestor| match ancestor {
        Ancestor::Dataset { name, version } if *name == dataset.name && is_selected(*version) => {
            Some(*version)
        }
        _ => None,
    })
}
