//! Checks the inputs that have `rows:`, and finds what their built-in stages have selected.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::{
    DatasetAt, Input, PinnedCapture, Pipeline, Preparation, PreparationStep, Source, Stage,
    StageKind,
};
use runyard_types::{CaptureSettings, DatasetName, Digest, LabelSettings, ProjectName};

use crate::entity::{Ancestor, PinnedVersion, Run, Selection, Task};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns whether a run may go without a version of `input`, because it is optional and nothing
    /// has been captured yet.
    pub(super) fn awaits_capture(&self, project: &ProjectName, input: &Input) -> bool {
        let Source::Dataset(reference) = &input.source else { return false };
        input.optional
            && input.rows.is_some()
            && reference.at == DatasetAt::Latest
            && self.dataset(project, &reference.name).and_then(|it| it.latest()).is_none()
    }

    /// Checks that an input with `rows:` names a captured dataset that has a version.
    pub(super) fn check_selectable(
        &self,
        project: &ProjectName,
        input: &Input,
    ) -> Result<(), CommandError> {
        let (Some(_), Source::Dataset(reference)) = (input.rows, &input.source) else {
            return Ok(());
        };
        let name = &reference.name;

        let has_version = self.dataset(project, name).and_then(|it| it.latest()).is_some();
        let problem = match self.capture(project, name) {
            None if has_version => format!(
                "`rows` needs a dataset that a deployment captures, and `{name}` is an ordinary one; \
                 select its files with `include`"
            ),
            // The version that is named gets an error of its own.
            Some(_) if has_version || reference.at != DatasetAt::Latest => return Ok(()),
            _ => format!(
                "nothing has been captured to `{name}` yet; to run with an empty folder until then, \
                 give the input `optional: true` and no version"
            ),
        };
        let what = format!("cannot use the input `{}`: {problem}", input.source);
        Err(CommandError::Invalid { what })
    }

    /// Returns the settings with which `dataset` is captured. Those in `file` take precedence: they reach
    /// the deployment only after the training that needs them.
    pub fn capture_settings<'a>(
        &'a self,
        project: &ProjectName,
        file: &'a Pipeline,
        dataset: &DatasetName,
    ) -> Option<&'a CaptureSettings> {
        let in_file = file.stages.iter().find_map(|stage| {
            let StageKind::Deploy(deploy) = &stage.kind else { return None };
            deploy.capture.as_deref().filter(|settings| settings.to == *dataset)
        });
        in_file.or_else(|| self.capture(project, dataset).map(|capture| &capture.settings))
    }

    /// Gives the built-in stages of `pipeline` the capture settings that their `rows:` depend on. `whole`
    /// is the run's file.
    ///
    /// # Errors
    /// Returns the cause and the remedy if keys are to be excluded, and the capture has none.
    pub fn pin_captures(
        &self,
        project: &ProjectName,
        pipeline: &mut Pipeline,
        whole: &Pipeline,
        pins: &BTreeMap<String, PinnedVersion>,
    ) -> Result<(), String> {
        let built_in = pipeline.stages.iter_mut().filter_map(|it| it.preparation.as_deref_mut());
        for preparation in built_in.filter(|it| it.step != PreparationStep::Overlap) {
            let Input { rows, source, .. } = &preparation.input;
            let (Some(rows), Source::Dataset(dataset)) = (rows, source) else { continue };
            let name = &dataset.name;

            let Some(settings) = self.capture_settings(project, whole, name) else { continue };

            // `within` applies when labels are stored, so it must not make this another selection.
            let labels = settings.labels.clone().map(|it| LabelSettings { within: None, ..it });
            let key = rows.exclude_keys.and(settings.key.clone());
            if rows.exclude_keys.is_some() && key.is_none() {
                return Err(format!(
                    "`exclude-keys` needs a key, and `{name}` is captured without one; set \
                     `capture.key` to a field such as `customer_id`"
                ));
            }
            if labels.is_some() || key.is_some() {
                let version_time_ms = match pins.get(&source.to_string()) {
                    Some(pin) if labels.is_some() => {
                        self.selection_time_ms(project, settings, pin.number)
                    }
                    _ => 0,
                };
                preparation.capture = Some(PinnedCapture { labels, key, version_time_ms });
            }
        }
        Ok(())
    }

    /// Returns the time at which a selection takes the age of a version's rows, or 0 if the version
    /// does not exist. That is when it was created, or so much earlier that no row gets the default
    /// label before its outcome can have been sent.
    pub fn selection_time_ms(
        &self,
        project: &ProjectName,
        settings: &CaptureSettings,
        number: u64,
    ) -> u64 {
        let version =
            self.dataset(project, &settings.to).and_then(|dataset| dataset.version(number));
        let Some(version) = version else { return 0 };

        match (&settings.labels, version.captured.and_then(|it| it.labels_sent_at)) {
            (Some(LabelSettings { delay, within, default: Some(_) }), Some(sent_at)) => {
                // What `delay` has beyond `within` is the time that it allows for uploads.
                let allowance_ms = delay.0.saturating_sub(within.map_or(0, |within| within.0));
                version.created_at.0.min(sent_at.0.saturating_add(allowance_ms))
            }
            _ => version.created_at.0,
        }
    }

    /// Returns the folder that was selected for `input` of `stage`, even if it is empty.
    pub fn selected_root(&self, run: &Run, stage: &Stage, input: &Input) -> Option<Digest> {
        Some(self.select_task(run, stage, input)?.result.outputs.get(Preparation::FILES)?.root)
    }

    /// Returns the rows that were selected for `input` of `stage`, or by `stage` itself. `None` until
    /// then, and if there are none.
    pub fn selection(&self, run: &Run, stage: &Stage, input: &Input) -> Option<Selection> {
        let Source::Dataset(dataset) = &input.source else { return None };
        Some(Selection {
            selector: input.rows?,
            dataset: dataset.name.clone(),
            version: run.pinned.get(&input.source.to_string())?.number,
            rows: self.select_task(run, stage, input)?.result.selected_rows()?,
            root: self.selected_root(run, stage, input)?,
        })
    }

    fn select_task(&self, run: &Run, stage: &Stage, input: &Input) -> Option<&Task> {
        let select_stage = match &stage.preparation {
            Some(preparation) if preparation.step == PreparationStep::Select => stage,
            _ => run.pipeline.preparing_need(stage, input, PreparationStep::Select)?,
        };
        self.result_task(run, &select_stage.name).map(|task| &**task)
    }
}

/// Returns the pipeline's inputs, except those whose selection was empty in the run that it reproduces.
/// Those stay empty, so they need no version.
pub(super) fn inputs_with_data(pipeline: &Pipeline) -> impl Iterator<Item = &Input> {
    let was_empty = |stage: &Stage, input: &Input| {
        let select_stage = pipeline.preparing_need(stage, input, PreparationStep::Select);
        let recorded = select_stage.and_then(|it| it.preparation.as_ref()?.recorded.as_ref());
        recorded.is_some_and(|result| !result.values.contains_key(Preparation::ROWS_VALUE))
    };

    pipeline.stages.iter().flat_map(move |stage| {
        stage.required_inputs().filter(move |input| !(input.optional && was_empty(stage, input)))
    })
}

/// Adds the version of each selection, so that the rules for versions need not know selections.
pub(super) fn add_selected_versions(ancestors: &mut BTreeSet<Ancestor>) {
    let versions = ancestors.iter().filter_map(|ancestor| {
        let Ancestor::Selection(selection) = ancestor else { return None };
        Some(Ancestor::Dataset { name: selection.dataset.clone(), version: selection.version })
    });
    let versions = Vec::from_iter(versions);
    ancestors.extend(versions);
}
