//! Pins a run's `dataset://` and `model://` inputs, so that all its stages, retries and trials read
//! the same versions.
//!
//! Datasets are pinned at submission, because a version decides which stages prepare it. Models are
//! pinned once no concurrency group or approval holds the run, because the run ahead of it may move
//! their aliases.
//!
//! A *firing* is a new dataset version, an alias move or an alarm that starts a run.

use std::collections::BTreeMap;

use runyard_pipeline_model::{
    DatasetAt, DatasetRef, ModelAt, ModelRef, Pipeline, Source, StageKind,
};
use runyard_types::{ProjectName, RunName, StageName};

use super::retry::depends_on;
use super::selection::inputs_with_data;
use crate::entity::{Ancestor, DataFiring, ModelVersion, PinnedVersion, Run, WatchedData};
use crate::error::CommandError;
use crate::state::State;

/// Pinned versions by source.
type Pins = BTreeMap<String, PinnedVersion>;

fn input_sources(pipeline: &Pipeline) -> impl Iterator<Item = &Source> {
    pipeline.stages.iter().flat_map(|stage| stage.required_inputs()).map(|input| &input.source)
}

/// Returns the model inputs that are pinned, with their stages. A version 1 file resolves a model
/// for each task, as release 0.1.0 does.
fn pinned_models(pipeline: &Pipeline) -> impl Iterator<Item = (&StageName, &Source, &ModelRef)> {
    let stages = if pipeline.version > 1 { &pipeline.stages[..] } else { &[] };
    stages.iter().flat_map(|stage| {
        stage.inputs.values().filter_map(|input| match &input.source {
            Source::Model(model) => Some((&stage.name, &input.source, model)),
            _ => None,
        })
    })
}

/// Returns whether `stage` can run without the model `source`.
fn is_optional(pipeline: &Pipeline, stage: &StageName, source: &Source) -> bool {
    let mut inputs = pipeline.stage(stage.as_str()).into_iter().flat_map(|it| it.inputs.values());
    inputs.all(|it| it.source != *source || it.is_optional_model())
}

/// Returns whether `stage` runs after a gate that moves the alias `model`.
fn follows_promotion(pipeline: &Pipeline, stage: &StageName, model: &ModelRef) -> bool {
    let ModelAt::Alias(alias) = &model.at else { return false };
    pipeline.stages.iter().any(|gate_stage| {
        let StageKind::Gate(gate) = &gate_stage.kind else { return false };
        gate.promote
            .as_ref()
            .is_some_and(|promote| promote.model == model.name && promote.alias == *alias)
            && depends_on(pipeline, stage, &gate_stage.name)
    })
}

impl Run {
    /// Returns the version that `stage` gets for an input. `None` for a model that is resolved when
    /// the task starts: one that is not pinned, or whose alias an earlier gate of this run moves.
    pub fn pin_for(&self, stage: &StageName, source: &Source) -> Option<&PinnedVersion> {
        let pin = self.pinned.get(&source.to_string())?;
        (!self.moves_alias_before(stage, source)).then_some(pin)
    }

    /// Returns whether `stage` runs without an optional model, even if that exists by now.
    pub fn lacks_model(&self, stage: &StageName, source: &Source) -> bool {
        self.absent_models.contains(&source.to_string()) && !self.moves_alias_before(stage, source)
    }

    fn moves_alias_before(&self, stage: &StageName, source: &Source) -> bool {
        self.policy.no_promote.is_none()
            && matches!(source, Source::Model(model) if follows_promotion(&self.pipeline, stage, model))
    }

    /// Returns the dataset versions that the run reads, and those that it has registered, which its
    /// later stages may read.
    pub(crate) fn dataset_versions(&self) -> Vec<Ancestor> {
        let inputs = input_sources(&self.pipeline).filter_map(|source| {
            let Source::Dataset(dataset) = source else { return None };
            let version = self.pinned.get(&source.to_string())?.number;
            Some(Ancestor::Dataset { name: dataset.name.clone(), version })
        });
        let registered = self.registered.values().filter_map(|output| output.version());
        inputs
            .chain(registered)
            .chain(self.reused_stages().flat_map(|reused| &reused.made_from).cloned())
            .filter(|ancestor| matches!(ancestor, Ancestor::Dataset { .. }))
            .collect()
    }
}

impl State {
    /// Returns the pins that a submission of `pipeline` has: those of `requested` that it reads, and its
    /// other datasets as they are now.
    ///
    /// # Errors
    /// Fails, naming the input, if a version is missing or was removed.
    pub fn resolve_pins(
        &self,
        project: &ProjectName,
        pipeline: &Pipeline,
        requested: &Pins,
    ) -> Result<Pins, CommandError> {
        let mut pins = Pins::new();
        for input in inputs_with_data(pipeline) {
            let source = &input.source;
            let number = || requested.get(&source.to_string()).map(|pin| pin.number);
            if number().is_none() && self.awaits_capture(project, input) {
                continue;
            }
            self.check_selectable(project, input)?;

            let pin = match source {
                Source::Dataset(DatasetRef { name, at }) => {
                    let at = number().map_or_else(|| at.clone(), DatasetAt::Version);
                    let dataset = DatasetRef { name: name.clone(), at };
                    self.version_to_pin(project, (pipeline, source), &dataset)
                        .map(PinnedVersion::from)
                }
                Source::Model(model) => {
                    let Some(number) = number() else { continue };
                    let model = ModelRef { name: model.name.clone(), at: ModelAt::Version(number) };
                    self.usable_model_version(project, &model).map(PinnedVersion::from)
                }
                _ => continue,
            };
            pins.insert(
                source.to_string(),
                pin.map_err(|error| unusable_input_error(source, &error))?,
            );
        }

        let view = self.alias_view_at_submission(pipeline);
        for (stage, source, model) in pinned_models(pipeline) {
            if !is_optional(pipeline, stage, source)
                && !pins.contains_key(&source.to_string())
                && !follows_promotion(pipeline, stage, model)
            {
                self.model_in_view(project, &view, model)
                    .map_err(|error| unusable_input_error(source, &error))?;
            }
        }

        self.check_drift_baselines(project, pipeline)?;
        Ok(pins)
    }

    pub(super) fn usable_model_version(
        &self,
        project: &ProjectName,
        reference: &ModelRef,
    ) -> Result<&ModelVersion, CommandError> {
        let ModelRef { name, at } = reference;
        let model = self.model(project, name).ok_or_else(|| {
            CommandError::precondition(format!(
                "model `{name}` not found in project {project}; add it with `runyard models add \
                 {name} PATH`"
            ))
        })?;
        model.version_at(at).ok_or_else(|| CommandError::precondition(model.describe_missing(at)))
    }

    /// Returns the pin that makes a triggered run read the version that started it.
    pub fn pins_of_firing(&self, project: &ProjectName, firing: &DataFiring) -> Pins {
        let pin = match &firing.data {
            WatchedData::Dataset(name) => self
                .dataset(project, name)
                .and_then(|dataset| dataset.version(firing.version))
                .map(PinnedVersion::from),
            WatchedData::Model(name, _) => self
                .model(project, name)
                .and_then(|model| model.version(firing.version))
                .map(PinnedVersion::from),
            WatchedData::Alarm(_) => None,
        };

        firing.data.source().map(|source| source.to_string()).zip(pin).into_iter().collect()
    }

    /// Pins the models of a run that is new or has waited, and the data of those with which its checks
    /// compare, unless it is still held.
    pub(super) fn pin_models(&mut self, project: &ProjectName, name: &RunName) {
        self.pin_drift_references(project, name);

        let Some(run) = self.run(project, name) else { return };
        let view = self.alias_view(run);
        let (mut pins, mut absent) = (Pins::new(), Vec::new());
        for (stage, source, model) in pinned_models(&run.pipeline) {
            let name = source.to_string();
            if run.moves_alias_before(stage, source)
                || run.pinned.contains_key(&name)
                || run.absent_models.contains(&name)
            {
                continue;
            }
            match self.model_in_view(project, &view, model) {
                Ok(version) => drop(pins.insert(name, version.into())),
                Err(_)
                    if is_optional(&run.pipeline, stage, source)
                        && self.model_at(project, model).is_none() =>
                {
                    absent.push(name)
                }
                // The task that needs it fails with the reason.
                Err(_) => {}
            }
        }

        if (!pins.is_empty() || !absent.is_empty())
            && self.start_hold(run).is_none()
            && let Ok(run) = self.run_mut(project, name)
        {
            run.pinned.extend(pins);
            run.absent_models.extend(absent);
        }
    }

    /// Checks that the dataset versions of a finished run still exist, before it is retried.
    pub(super) fn check_pins_remain(&self, run: &Run) -> Result<(), CommandError> {
        self.check_nothing_erased(run)?;
        self.check_rows_remain(run)?;
        for version in run.dataset_versions() {
            if self.is_removed_dataset_version(&run.project, &version)
                && !self.has_expired_version(&run.project, &version)
            {
                return Err(CommandError::precondition(format!(
                    "cannot retry {}: {version} has been removed; start a new run",
                    run.name
                )));
            }
        }
        Ok(())
    }

    /// Returns whether `ancestor` is a dataset version that is not available.
    pub(crate) fn is_removed_dataset_version(
        &self,
        project: &ProjectName,
        ancestor: &Ancestor,
    ) -> bool {
        let Ancestor::Dataset { name, version } = ancestor else { return false };
        let version = self.dataset(project, name).and_then(|dataset| dataset.version(*version));
        version.is_none_or(|version| version.removed.is_some())
    }
}

fn unusable_input_error(source: &Source, error: &CommandError) -> CommandError {
    CommandError::Invalid { what: format!("cannot use the input `{source}`: {error}") }
}
