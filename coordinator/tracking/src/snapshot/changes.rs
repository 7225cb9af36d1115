//! Changes a snapshot, and keeps its indexes current. A *run* here is an MLflow run; its
//! `running_in` is the attempt that started or resumed it, with which it ends.

use std::sync::Arc;

use runyard_types::AttemptKey;

use super::TrackingSnapshot;
use super::records::{METRIC_BYTES, NamedDocument};
use crate::entity::{
    Experiment, LoggedModel, MetricPoint, ModelMetric, TrackedRun, TrackedRunStatus,
};
use crate::host::{AttemptEnd, TrackingHost};

/// MLflow's client reports its open run as finished when the interpreter exits, even after an
/// exception. A run that finished longer than this before the exit was ended by the script itself.
const EXIT_HOOK_MS_MAX: i64 = 60_000;

impl TrackingSnapshot {
    pub(crate) fn next_experiment_id(&mut self) -> String {
        self.last_experiment_id += 1;
        self.last_experiment_id.to_string()
    }

    pub(crate) fn put_experiment(&mut self, experiment: Experiment) -> Arc<Experiment> {
        let experiment = Arc::new(experiment);
        if let Some(old) = self.experiments.get(&experiment.id) {
            self.experiments_by_name.remove_mut(&old.name);
        }
        self.experiments_by_name.insert_mut(experiment.name.clone(), Arc::clone(&experiment));
        self.experiments.put(Arc::clone(&experiment));
        experiment
    }

    pub(crate) fn remove_experiment(&mut self, id: &str) {
        if let Some(old) = self.experiments.get(id) {
            self.experiments_by_name.remove_mut(&old.name);
        }
        self.experiments.remove(id);
    }

    pub(crate) fn put_run(&mut self, run: TrackedRun) -> Arc<TrackedRun> {
        let run = Arc::new(run);
        self.unindex_run(&run.id);
        self.index_run(&run);
        self.runs.put(Arc::clone(&run));
        run
    }

    pub(crate) fn remove_run(&mut self, id: &str) {
        self.unindex_run(id);
        self.runs.remove(id);
    }

    pub(super) fn index_run(&mut self, run: &TrackedRun) {
        if let Some(name) = run.pipeline_run() {
            self.runs_by_pipeline_run.insert_mut((name.clone(), run.id.clone()));
        }
        if let Some(parent) = run.parent_id() {
            self.runs_by_parent.insert_mut((parent.to_owned(), run.id.clone()));
        }
        if run.running_in.is_some() {
            self.runs_in_attempts.insert_mut(run.id.clone());
        }
    }

    fn unindex_run(&mut self, id: &str) {
        let Some(run) = self.runs.get(id) else { return };
        if let Some(name) = run.pipeline_run() {
            self.runs_by_pipeline_run.remove_mut(&(name.clone(), run.id.clone()));
        }
        if let Some(parent) = run.parent_id() {
            self.runs_by_parent.remove_mut(&(parent.to_owned(), run.id.clone()));
        }
        self.runs_in_attempts.remove_mut(id);
    }

    /// Updates a metric's last value, unless the run has been purged.
    pub(crate) fn record_points(&mut self, run_id: &str, key: &str, points: &[MetricPoint]) {
        self.runs.update(run_id, |run| {
            let old_count = run.metrics.len();
            points.iter().for_each(|point| run.record_point(key, *point));
            // The added memory, which the table accounts for.
            (run.metrics.len() - old_count) * METRIC_BYTES
        });
    }

    pub(crate) fn record_model_metric(&mut self, model_id: &str, metric: &ModelMetric) {
        self.models.update(model_id, |model| {
            let old_count = model.metrics.len();
            ModelMetric::record(&mut model.metrics, metric);
            (model.metrics.len() - old_count) * METRIC_BYTES
        });
    }

    pub(crate) fn put_model(&mut self, model: LoggedModel) -> Arc<LoggedModel> {
        let model = Arc::new(model);
        self.models.put(Arc::clone(&model));
        model
    }

    pub(crate) fn remove_model(&mut self, id: &str) {
        self.models.remove(id);
    }

    pub(crate) fn put_document(&mut self, name: String, json: Option<String>) {
        match json {
            Some(json) => self.documents.put(Arc::new(NamedDocument { name, json })),
            None => self.documents.remove(&name),
        }
    }

    pub(crate) fn has_runs_in_attempts(&self) -> bool {
        !self.runs_in_attempts.is_empty()
    }

    /// Makes the runs that `attempt` has finished stay so, because it goes on to another.
    pub(crate) fn confirm_finished_runs(&mut self, attempt: &AttemptKey) {
        let runs = self.runs_in_attempts.iter().filter_map(|id| self.runs.get(id));
        let finished_runs = runs.filter(|run| {
            run.status == TrackedRunStatus::Finished && run.running_in.as_ref() == Some(attempt)
        });
        let finished_runs: Vec<TrackedRun> = finished_runs
            .map(|run| TrackedRun { running_in: None, ..TrackedRun::clone(run) })
            .collect();

        for run in finished_runs {
            self.put_run(run);
        }
    }

    /// Ends the runs whose attempts have ended, and returns whether there were any.
    pub(crate) fn end_abandoned_runs(&mut self, host: &dyn TrackingHost) -> bool {
        let running_runs = self.runs_in_attempts.iter().filter_map(|id| self.runs.get(id));
        let ended_runs = running_runs
            .filter_map(|run| Some(ended_with(run, host.attempt_end(run.running_in.as_ref()?)?)));
        let ended_runs: Vec<TrackedRun> = ended_runs.collect();

        let has_ended_runs = !ended_runs.is_empty();
        for run in ended_runs {
            self.put_run(run);
        }
        has_ended_runs
    }
}

/// Returns `run` as it is after the `end` of the attempt that it was running in.
fn ended_with(run: &TrackedRun, end: AttemptEnd) -> TrackedRun {
    let (status, end_ms) = if run.status == TrackedRunStatus::Finished {
        let is_ended_at_exit = end.exited_ms.is_some_and(|exited_ms| {
            run.end_ms.is_none_or(|end_ms| exited_ms.saturating_sub(end_ms) <= EXIT_HOOK_MS_MAX)
        });
        (if is_ended_at_exit { end.status } else { run.status }, run.end_ms)
    } else {
        let last_point_ms = || run.metrics.values().map(|point| point.timestamp_ms).max();
        (end.status, end.at_ms.or_else(last_point_ms).max(Some(run.start_ms)))
    };
    TrackedRun { status, end_ms, running_in: None, ..run.clone() }
}
