//! A run as a search sees it.

use runyard_proto::v1;

use crate::run_values::RunValues;

/// A pipeline run, a part of one, or an MLflow run.
#[derive(Debug, Clone, Default)]
pub struct SearchRow {
    /// The run's API message, without parameters and metrics. Its `target` identifies the run, and
    /// its `label` is an MLflow run's name or the values of a matrix task or trial.
    pub message: v1::ExperimentRun,
    pub values: RunValues,
}

impl SearchRow {
    /// Returns the row of a pipeline run with this summary.
    pub fn of_run(run: v1::Run, values: RunValues) -> Self {
        let message = v1::ExperimentRun {
            target: run.name.clone(),
            title: run.title.clone(),
            state: run.state.clone(),
            created_ms: run.created_ms,
            ended_ms: run.ended_ms,
            run: Some(run),
            ..v1::ExperimentRun::default()
        };
        Self { message, values }
    }

    /// Returns the run's message with its parameters and metrics.
    pub fn into_message(self) -> v1::ExperimentRun {
        let (params, metrics) = (self.values.params_by_key(), self.values.metrics_by_key());
        v1::ExperimentRun {
            params: params.map(|(key, value)| (key.into_owned(), value.clone())).collect(),
            metrics: metrics.map(|(key, value)| (key.into_owned(), *value)).collect(),
            ..self.message
        }
    }

    /// Returns the tags of the pipeline run or the MLflow run.
    pub(super) fn tags(&self) -> impl Iterator<Item = (&String, &String)> {
        let mlflow_tags = self.message.mlflow.iter().flat_map(|info| &info.tags);
        self.message.run.iter().flat_map(|run| &run.tags).chain(mlflow_tags)
    }

    /// Returns whether the run's name, title, tags, command, branch, commit, commit message or user
    /// contains `lowercase_text`.
    pub(super) fn contains(&self, lowercase_text: &str) -> bool {
        let message = &self.message;
        let git = message.run.iter().flat_map(|run| &run.git);
        let tags = message.run.iter().flat_map(|run| &run.tags);
        [&message.target, &message.label, &message.title]
            .into_iter()
            .chain(tags.flat_map(|(key, value)| [key, value]))
            .chain(git.flat_map(|git| [&git.branch, &git.commit, &git.subject]))
            .chain(message.run.iter().flat_map(|run| [&run.principal, &run.command]))
            .chain(message.mlflow.iter().flat_map(|info| [&info.user, &info.experiment]))
            .any(|text| text.to_lowercase().contains(lowercase_text))
    }
}
