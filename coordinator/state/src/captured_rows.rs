//! Tells which rows of a captured dataset have expired, and what that means for the runs that read them.
//!
//! A version expires with its oldest row. A *selection*, the output of a `NAME.select` stage, outlives
//! its version until its own oldest row expires.

use std::sync::Arc;

use runyard_pipeline_model::{
    DatasetAt, DatasetRef, Pipeline, PreparationStep, SelectedRows, Source, Stage,
};
use runyard_types::{DatasetName, Digest, ProjectName, TimestampMs};

use crate::entity::{Dataset, DatasetVersion, Run, Selection, Task, TaskResult, TaskState};
use crate::error::CommandError;
use crate::state::State;

/// How far one captured dataset has expired.
#[derive(Debug, Clone)]
pub(crate) struct RowExpiry {
    dataset: Arc<Dataset>,
    expired_before: TimestampMs,
    last_removed_version: u64,
}

impl RowExpiry {
    /// Says why the `rows` that were selected from version `number` are gone, in words that follow
    /// "has". `rows` is `None` for an empty selection. Once rows are gone, they stay so.
    pub(crate) fn describe_loss(&self, number: u64, rows: Option<SelectedRows>) -> Option<String> {
        match self.dataset.version(number).map(|version| &version.removed) {
            Some(None) => None,
            Some(Some(removal)) if removal.erased => {
                Some(format!("been {removal} with dataset {}@{number}", self.dataset.name))
            }
            Some(Some(_)) | None => rows
                .is_some_and(|rows| {
                    rows.oldest < self.expired_before || number <= self.last_removed_version
                })
                .then(|| format!("expired with the rows of dataset {}", self.dataset.name)),
        }
    }
}

/// Returns the dataset that a source such as `dataset://traffic@latest` names.
pub(crate) fn dataset_named_by(source: &str) -> Option<DatasetName> {
    source.strip_prefix("dataset://")?.split('@').next()?.parse().ok()
}

/// Returns the source from which `stage` selects rows, if it is a `NAME.select` stage.
fn selected_source(stage: &Stage) -> Option<&Source> {
    let preparation = stage.preparation.as_ref()?;
    (preparation.step == PreparationStep::Select).then_some(&preparation.input.source)
}

/// Returns the values that a built-in stage restores from the run that is reproduced, as a result.
fn recorded_result(stage: &Stage) -> Option<TaskResult> {
    let values = stage.preparation.as_ref()?.recorded.as_ref()?.values.clone();
    Some(TaskResult { values, ..TaskResult::default() })
}

impl Run {
    /// Returns the dataset and the version from which `task` selects rows, if it does.
    pub(crate) fn version_selected_by(&self, task: &Task) -> Option<(&DatasetName, u64)> {
        let source = selected_source(self.pipeline.stage(task.stage.as_ref()?.as_str())?)?;
        let Source::Dataset(dataset) = source else { return None };
        Some((&dataset.name, self.pinned.get(&source.to_string())?.number))
    }
}

impl State {
    /// Returns the time before which the requests of a captured dataset have expired or were removed.
    /// It never goes back.
    pub fn requests_gone_before(
        &self,
        project: &ProjectName,
        dataset: &DatasetName,
    ) -> TimestampMs {
        self.capture(project, dataset)
            .map_or(TimestampMs(0), |capture| capture.requests_gone_before())
    }

    /// Returns `None` unless the dataset is captured and has had a version.
    pub(crate) fn row_expiry(
        &self,
        project: &ProjectName,
        name: &DatasetName,
    ) -> Option<RowExpiry> {
        let capture = self.capture(project, name)?;
        let dataset = Arc::clone(self.datasets.get(&(project.clone(), name.clone()))?);
        Some(RowExpiry {
            dataset,
            expired_before: capture.expired_before,
            last_removed_version: capture.removal.last_version,
        })
    }

    /// Returns whether an input's declared source is a captured dataset, or a selection from one.
    pub fn is_captured_source(&self, project: &ProjectName, source: &str) -> bool {
        !self.captures.is_empty()
            && dataset_named_by(source).is_some_and(|name| self.capture(project, &name).is_some())
    }

    /// Says why a selection can no longer be read, such as `has expired with the rows of dataset traffic`.
    pub fn describe_lost_selection(
        &self,
        project: &ProjectName,
        selection: &Selection,
    ) -> Option<String> {
        let expiry = self.row_expiry(project, &selection.dataset)?;
        Some(format!("has {}", expiry.describe_loss(selection.version, Some(selection.rows))?))
    }

    /// Says why the output `root` of a finished run is gone, if it is a selection. The text follows "the
    /// output has".
    pub(crate) fn describe_lost_selected_output(&self, run: &Run, root: Digest) -> Option<String> {
        let is_selection =
            |stage: &&Stage| run.state.is_final() && selected_source(stage).is_some();
        run.pipeline.stages.iter().filter(is_selection).find_map(|stage| {
            let task = self.result_task(run, &stage.name)?;
            task.result.outputs.values().find(|output| output.root == root)?;
            let (name, number) = run.version_selected_by(task)?;
            self.row_expiry(&run.project, name)?.describe_loss(number, task.result.selected_rows())
        })
    }

    /// Returns the version to which a new run pins `source`. It may have expired if the run only
    /// restores selections from it.
    pub(crate) fn version_to_pin(
        &self,
        project: &ProjectName,
        (pipeline, source): (&Pipeline, &Source),
        reference: &DatasetRef,
    ) -> Result<&DatasetVersion, CommandError> {
        self.dataset_version(project, reference).or_else(|error| {
            let DatasetAt::Version(number) = reference.at else { return Err(error) };
            let version = self.dataset(project, &reference.name).and_then(|it| it.version(number));
            version
                .filter(|version| version.is_expired())
                .filter(|_| {
                    self.selections_suffice(project, (pipeline, source), number, recorded_result)
                })
                .ok_or(error)
        })
    }

    /// Checks that a finished run that is to be retried needs no expired rows.
    pub(crate) fn check_rows_remain(&self, run: &Run) -> Result<(), CommandError> {
        let result_of = |stage: &Stage| {
            let task = self.result_task(run, &stage.name);
            let succeeded = task.filter(|task| task.state == TaskState::Succeeded);
            succeeded.map(|task| TaskResult::clone(&task.result)).or_else(|| recorded_result(stage))
        };

        for input in run.pipeline.stages.iter().flat_map(|stage| stage.required_inputs()) {
            let source = &input.source;
            if let Source::Dataset(DatasetRef { name, .. }) = source
                && let Some(number) = run.pinned.get(&source.to_string()).map(|pin| pin.number)
                && let Some(dataset) = self.dataset(&run.project, name)
                && dataset.version(number).is_some_and(DatasetVersion::is_expired)
                && !self.selections_suffice(
                    &run.project,
                    (&*run.pipeline, source),
                    number,
                    result_of,
                )
            {
                return Err(CommandError::precondition(format!(
                    "cannot retry {}: the rows that it read from dataset://{name}@{number} have \
                     expired; start a new run",
                    run.name
                )));
            }
        }
        Ok(())
    }

    /// Returns whether the pipeline reads version `number` of `source` only through selections that
    /// were already made and have not expired.
    fn selections_suffice(
        &self,
        project: &ProjectName,
        (pipeline, source): (&Pipeline, &Source),
        number: u64,
        result_of: impl Fn(&Stage) -> Option<TaskResult>,
    ) -> bool {
        let Source::Dataset(dataset) = source else { return false };
        let Some(expiry) = self.row_expiry(project, &dataset.name) else { return false };

        let mut inputs = pipeline.user_stages().flat_map(|stage| stage.required_inputs());
        let reads_whole_version =
            inputs.any(|input| input.source == *source && input.rows.is_none());

        let stages = pipeline.stages.iter();
        let mut selecting =
            stages.filter(|stage| selected_source(stage) == Some(source)).peekable();
        let remains =
            |result: TaskResult| expiry.describe_loss(number, result.selected_rows()).is_none();
        !reads_whole_version
            && selecting.peek().is_some()
            && selecting.all(|stage| result_of(stage).is_some_and(remains))
    }
}
