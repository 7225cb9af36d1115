//! Finds and pins the references of a run's `drift` checks.
//!
//! Like models, they are pinned once nothing holds the run, because the run ahead of it may promote
//! a new champion.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::{
    DriftBaseline, Input, ModelAt, ModelRef, Pipeline, RemoteSource, Source,
};
use runyard_types::{ProjectName, RunName};

use crate::entity::{Ancestor, DriftReference, ModelVersion, Run};
use crate::error::CommandError;
use crate::state::State;

/// The most ancestors of a model that are searched for an input's source.
const ANCESTORS_MAX: usize = 10_000;

/// Returns each input with each baseline that it is compared with.
fn comparisons(pipeline: &Pipeline) -> impl Iterator<Item = (&Input, &DriftBaseline)> {
    let inputs = pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
    inputs.flat_map(|input| {
        input.drift_baselines().into_iter().map(move |baseline| (input, baseline))
    })
}

impl State {
    /// Checks that the versions which `against:` names exist. A model's alias need not.
    pub(super) fn check_drift_baselines(
        &self,
        project: &ProjectName,
        pipeline: &Pipeline,
    ) -> Result<(), CommandError> {
        for (_, baseline) in comparisons(pipeline) {
            let error = match baseline {
                DriftBaseline::Dataset(dataset) => self.dataset_version(project, dataset).err(),
                DriftBaseline::Model(model @ ModelRef { at: ModelAt::Version(_), .. }) => {
                    self.usable_model_version(project, model).err()
                }
                DriftBaseline::Model(_) => None,
            };
            if let Some(error) = error {
                let what = format!("`drift` cannot compare with `{baseline}`: {error}");
                return Err(CommandError::Invalid { what });
            }
        }
        Ok(())
    }

    /// Pins the references of a run that has none yet, unless it is still held.
    pub(super) fn pin_drift_references(&mut self, project: &ProjectName, name: &RunName) {
        let Some(run) = self.run(project, name) else { return };
        if !run.drift_references.is_empty() || self.start_hold(run).is_some() {
            return;
        }

        let mut references = BTreeMap::new();
        for (input, baseline) in comparisons(&run.pipeline) {
            let find = || self.find_drift_reference(run, input, baseline);
            references.entry(DriftReference::key(input, baseline)).or_insert_with(find);
        }

        if !references.is_empty()
            && let Ok(run) = self.run_mut(project, name)
        {
            run.drift_references = references;
        }
    }

    fn find_drift_reference(
        &self,
        run: &Run,
        input: &Input,
        baseline: &DriftBaseline,
    ) -> DriftReference {
        let (project, view) = (&run.project, self.alias_view(run));
        match baseline {
            DriftBaseline::Dataset(dataset) => match self.dataset_version(project, dataset) {
                Ok(found) => {
                    let named =
                        Ancestor::Dataset { name: dataset.name.clone(), version: found.number };
                    DriftReference::Found { data: vec![named], origin: String::new() }
                }
                Err(error) => DriftReference::Missing(error.to_string()),
            },
            DriftBaseline::Model(model) => match self.model_in_view(project, &view, model) {
                Ok(version) => self.find_data_of_model(project, input, model, version),
                Err(_) => DriftReference::Missing(format!("there is no model {model} yet")),
            },
        }
    }

    /// Returns the version of `input` on which a model was trained, or else last judged.
    fn find_data_of_model(
        &self,
        project: &ProjectName,
        input: &Input,
        model: &ModelRef,
        version: &ModelVersion,
    ) -> DriftReference {
        let label = format!("model {}@{}", model.name, version.number);
        let judged_on = self.judged_on(version).unwrap_or_default();
        let training = |is_wanted: &dyn Fn(&Ancestor) -> bool| {
            let mut generations = self.generations(project, &version.made_from);
            let data = generations.find_map(|generation| {
                let wanted = generation.into_iter().filter(|data| is_wanted(data));
                Some(Vec::from_iter(wanted.cloned())).filter(|data| !data.is_empty())
            })?;
            Some(DriftReference::Found { data, origin: format!("training data of {label}") })
        };
        let test = |is_wanted: &dyn Fn(&Ancestor) -> bool| {
            let data = vec![judged_on.iter().rfind(|data| is_wanted(data))?.clone()];
            Some(DriftReference::Found { data, origin: format!("test data of {label}") })
        };

        let source = &input.source;
        let is_selection = |data: &Ancestor| {
            matches!((data, source), (Ancestor::Selection(selection), Source::Dataset(dataset))
                if input.rows.is_some() && selection.dataset == dataset.name)
        };
        let has_same_selector = |data: &Ancestor| {
            is_selection(data)
                && matches!(data, Ancestor::Selection(it) if Some(it.selector) == input.rows)
        };
        let is_version = |data: &Ancestor| is_version_of(data, source);

        training(&has_same_selector)
            .or_else(|| test(&has_same_selector))
            .or_else(|| training(&is_selection))
            .or_else(|| training(&is_version))
            .or_else(|| test(&is_version))
            .unwrap_or_else(|| {
                DriftReference::Missing(format!(
                    "the lineage of {label} has no version of {source}; name one with `against: \
                     dataset://NAME@VERSION`"
                ))
            })
    }

    /// Returns `made_from`, and what those were made from in turn.
    pub fn all_ancestors<'a>(
        &'a self,
        project: &'a ProjectName,
        made_from: &'a [Ancestor],
    ) -> Vec<&'a Ancestor> {
        self.generations(project, made_from).flatten().collect()
    }

    /// Returns the generations of ancestors, nearest first. Later ones are the sources of derived
    /// datasets, of base models and of checkpoints.
    fn generations<'a>(
        &'a self,
        project: &'a ProjectName,
        made_from: &'a [Ancestor],
    ) -> impl Iterator<Item = BTreeSet<&'a Ancestor>> {
        let mut seen: BTreeSet<&Ancestor> = BTreeSet::new();
        let mut generation: BTreeSet<&Ancestor> = made_from.iter().collect();
        std::iter::from_fn(move || {
            if generation.is_empty() || seen.len() >= ANCESTORS_MAX {
                return None;
            }

            seen.extend(generation.iter().copied());
            let parents = generation.iter().flat_map(|&data| self.sources_of(project, data));
            let parents = parents.filter(|parent| !seen.contains(parent)).collect();
            Some(std::mem::replace(&mut generation, parents))
        })
    }

    /// Returns what `data` was made from, even if it has been removed.
    fn sources_of<'a>(&'a self, project: &ProjectName, data: &'a Ancestor) -> &'a [Ancestor] {
        let made_from = match data {
            Ancestor::Dataset { name, version } => self
                .dataset(project, name)
                .and_then(|dataset| dataset.version(*version))
                .map(|version| &version.made_from),
            Ancestor::Model { name, version } => self
                .model(project, name)
                .and_then(|model| model.recorded_version(*version))
                .map(|version| &version.made_from),
            Ancestor::Checkpoint { trained_on, .. } => Some(trained_on),
            Ancestor::Remote { .. }
            | Ancestor::File { .. }
            | Ancestor::Selection(_)
            | Ancestor::Reused { .. } => None,
        };
        made_from.map_or(&[], Vec::as_slice)
    }
}

/// Returns whether `data` is from the same dataset, address or hub repository as `input`.
fn is_version_of(data: &Ancestor, input: &Source) -> bool {
    match (data, input) {
        (Ancestor::Dataset { name, .. }, Source::Dataset(dataset)) => *name == dataset.name,
        (
            Ancestor::Remote { source, .. },
            Source::Remote(RemoteSource::HuggingFace { kind, repo, .. }),
        ) => matches!(
            source.parse::<RemoteSource>(),
            Ok(RemoteSource::HuggingFace { kind: earlier_kind, repo: earlier_repo, .. })
                if earlier_kind == *kind && earlier_repo == *repo
        ),
        (Ancestor::Remote { source, .. }, Source::Remote(_)) => *source == input.to_string(),
        _ => false,
    }
}
