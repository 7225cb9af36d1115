//! Finds entities in a snapshot. Unless its name says `active`, a method includes deleted entities.
//!
//! Errors use MLflow's wording, because clients and their users match on it.

use std::sync::Arc;

use runyard_types::{Digest, RunName, TaskKey};
use serde_json::Value;

use super::TrackingSnapshot;
use crate::entity::{Experiment, LoggedModel, TrackedRun};
use crate::error::{TrackingError, escape_for_message};
use crate::storage::TreePath;

impl TrackingSnapshot {
    /// Returns an experiment. The empty ID means "Default".
    pub fn experiment(&self, id: &str) -> Result<&Arc<Experiment>, TrackingError> {
        let id = if id.is_empty() { Experiment::DEFAULT_ID } else { id };
        self.experiments.get(id).ok_or_else(|| {
            TrackingError::NotFound(format!(
                "No Experiment with id={} exists",
                escape_for_message(id)
            ))
        })
    }

    pub fn active_experiment(&self, id: &str) -> Result<&Arc<Experiment>, TrackingError> {
        let experiment = self.experiment(id)?;
        if experiment.is_deleted() { Err(not_active("experiment", id)) } else { Ok(experiment) }
    }

    pub fn experiment_named(&self, name: &str) -> Option<&Arc<Experiment>> {
        self.experiments_by_name.get(name)
    }

    pub fn experiments(&self) -> impl Iterator<Item = &Arc<Experiment>> {
        self.experiments.values()
    }

    pub fn run(&self, id: &str) -> Result<&Arc<TrackedRun>, TrackingError> {
        self.runs.get(id).ok_or_else(|| run_not_found(id))
    }

    pub fn active_run(&self, id: &str) -> Result<&Arc<TrackedRun>, TrackingError> {
        let run = self.run(id)?;
        if run.is_deleted() { Err(not_active("run", id)) } else { Ok(run) }
    }

    /// Returns all runs, ordered by ID.
    pub fn runs(&self) -> impl Iterator<Item = &Arc<TrackedRun>> {
        self.runs.values()
    }

    /// Returns the active runs that a pipeline run's tasks created, nested ones too, oldest first.
    pub fn active_runs_of_pipeline_run(&self, run: &RunName) -> Vec<&Arc<TrackedRun>> {
        let index_entries = self.runs_by_pipeline_run.range((run.clone(), String::new())..);
        self.active_by_age(
            index_entries.take_while(|(pipeline_run, _)| pipeline_run == run).map(|(_, id)| id),
        )
    }

    /// Returns the active runs that a task's attempts created, nested ones too, oldest first.
    pub fn active_runs_of_task(&self, task: &TaskKey) -> Vec<&Arc<TrackedRun>> {
        let mut runs =
            task.run().map(|run| self.active_runs_of_pipeline_run(run)).unwrap_or_default();
        runs.retain(|run| run.task() == Some(task));
        runs
    }

    /// Returns the active runs that are nested directly in the run `id`, oldest first.
    pub fn active_children(&self, id: &str) -> Vec<&Arc<TrackedRun>> {
        let index_entries = self.runs_by_parent.range((id.to_owned(), String::new())..);
        self.active_by_age(index_entries.take_while(|(parent, _)| parent == id).map(|(_, id)| id))
    }

    fn active_by_age<'a>(&self, ids: impl Iterator<Item = &'a String>) -> Vec<&Arc<TrackedRun>> {
        let runs = ids.filter_map(|id| self.runs.get(id));
        let mut runs: Vec<_> = runs.filter(|run| !run.is_deleted()).collect();
        runs.sort_by_key(|run| run.start_ms);
        runs
    }

    pub fn model(&self, id: &str) -> Result<&Arc<LoggedModel>, TrackingError> {
        self.models.get(id).ok_or_else(|| model_not_found(id))
    }

    /// Returns a logged model. As in MLflow, a deleted one is not found.
    pub fn active_model(&self, id: &str) -> Result<&Arc<LoggedModel>, TrackingError> {
        self.models.get(id).filter(|model| !model.is_deleted()).ok_or_else(|| model_not_found(id))
    }

    pub fn models(&self) -> impl Iterator<Item = &Arc<LoggedModel>> {
        self.models.values()
    }

    /// Returns a named JSON value that a caller has stored, such as a registered model's details.
    pub fn document(&self, name: &str) -> Option<Value> {
        serde_json::from_str(&self.documents.get(name)?.json).ok()
    }

    /// Returns the documents whose names start with `prefix`, ordered by name.
    pub fn documents<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Value)> {
        let documents =
            self.documents.values().filter(move |document| document.name.starts_with(prefix));
        documents.filter_map(|document| {
            Some((document.name.as_str(), serde_json::from_str(&document.json).ok()?))
        })
    }

    pub(crate) fn root(&self) -> Option<Digest> {
        self.root
    }

    /// Returns the directory with a run's points and artifacts.
    pub(crate) fn run_dir(&self, id: &str) -> Result<TreePath, TrackingError> {
        self.runs.dir_of(id).ok_or_else(|| run_not_found(id))
    }

    /// Returns the directory with a logged model's artifacts.
    pub(crate) fn model_dir(&self, id: &str) -> Result<TreePath, TrackingError> {
        self.models.dir_of(id).ok_or_else(|| model_not_found(id))
    }
}

fn run_not_found(id: &str) -> TrackingError {
    TrackingError::NotFound(format!("Run with id={} not found", escape_for_message(id)))
}

fn model_not_found(id: &str) -> TrackingError {
    TrackingError::NotFound(format!("Logged model with ID '{}' not found.", escape_for_message(id)))
}

fn not_active(entity_kind: &str, id: &str) -> TrackingError {
    TrackingError::Invalid(format!(
        "The {entity_kind} {id} must be in the 'active' state. Current state is deleted."
    ))
}
