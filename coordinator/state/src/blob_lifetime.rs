//! Decides how long the data of runs and replicas is kept.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::FrozenText::{DatasetSource, ModelSource};
use runyard_types::{Parent, ProjectName, RunName, StageName, TaskKey, TimestampMs};

use crate::entity::{Attempt, ClusterRetention, RetainedData, Run, Task};
use crate::released_content::ReleasedContent;
use crate::state::State;

/// How long a reference keeps its blob in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobLifetime<'a> {
    /// As long as the entity that holds the reference exists.
    WithOwner,
    /// As long as the model or dataset version with this label exists, which the run made.
    WithVersion(&'a str),
    /// The run or replica has not ended, so its retention has not begun.
    Unfinished,
    /// Until its retention ends. `None` if that is `never`.
    Retained(RetainedData, Option<TimestampMs>),
    Expired(RetainedData),
}

/// A version that a run made or promoted.
#[derive(Debug, Clone)]
struct ProducedVersion {
    /// Such as `model digits@3`.
    label: String,
    /// The task that produced the version, or its gate.
    task: TaskKey,
}

/// The rules by which one state keeps the data of a project. They also apply to its archived runs.
#[derive(Debug, Clone)]
pub struct RetentionRules {
    project: ProjectName,
    retention: ClusterRetention,
    versions_by_run: BTreeMap<RunName, Vec<ProducedVersion>>,
    pub(crate) released: ReleasedContent,
}

impl RetentionRules {
    /// Collects the rules. Takes time in proportion to the project's versions.
    pub fn new(state: &State, project: &ProjectName) -> Self {
        let mut versions_by_run: BTreeMap<RunName, Vec<ProducedVersion>> = BTreeMap::new();
        let mut add = |label: String, task: &Option<TaskKey>| {
            if let Some((task, run)) = task.as_ref().and_then(|task| Some((task, task.run()?))) {
                let version = ProducedVersion { label, task: task.clone() };
                versions_by_run.entry(run.clone()).or_default().push(version);
            }
        };

        for model in state.models.values().filter(|model| model.project == *project) {
            for version in &model.versions {
                // The gate may be in a later run, which produced the same content again.
                for task in [&version.task, &version.gate] {
                    add(format!("{ModelSource}{}@{}", model.name, version.number), task);
                }
            }
        }
        for (model, version, gate, _) in state.kept_evaluations(project) {
            add(format!("{ModelSource}{model}@{version}"), &Some(gate.clone()));
        }
        for dataset in state.datasets.values().filter(|dataset| dataset.project == *project) {
            for version in dataset.live_versions() {
                add(format!("{DatasetSource}{}@{}", dataset.name, version.number), &version.task);
            }
        }

        Self {
            project: project.clone(),
            retention: state.retention.clone(),
            versions_by_run,
            released: ReleasedContent::new(state, project),
        }
    }

    pub fn project(&self) -> &ProjectName {
        &self.project
    }

    /// Names a version that `run` made or promoted and that still exists, such as `model digits@3`.
    pub fn version_made_by(&self, run: &RunName) -> Option<&str> {
        self.versions_by_run.get(run)?.first().map(|version| version.label.as_str())
    }

    /// Returns the lifetime of the data of work that ended at `ended`, if it has ended.
    pub fn lifetime(
        &self,
        data: RetainedData,
        ended: Option<TimestampMs>,
    ) -> BlobLifetime<'static> {
        let Some(ended) = ended else { return BlobLifetime::Unfinished };
        if self.retention.has_expired(&self.project, data, ended) {
            return BlobLifetime::Expired(data);
        }

        let period = self.retention.period(&self.project, data).duration();
        BlobLifetime::Retained(
            data,
            period.map(|period| TimestampMs(ended.0.saturating_add(period.0))),
        )
    }

    /// Returns the lifetime of an attempt's logs and metrics. `run` is `None` for a replica.
    pub(crate) fn log_lifetime(
        &self,
        run: Option<&Run>,
        attempt: &Attempt,
    ) -> BlobLifetime<'static> {
        if has_log_expired(&self.retention, &self.project, run, attempt) {
            BlobLifetime::Expired(RetainedData::Logs)
        } else {
            self.lifetime(RetainedData::Logs, run.map_or(attempt.ended_at, ended_at))
        }
    }

    /// Applies the rules to one run.
    pub fn for_run<'a>(&'a self, run: &'a Run) -> RunRetention<'a> {
        let versions = self.versions_by_run.get(&run.name).map_or(&[][..], Vec::as_slice);
        let mut upstream = BTreeMap::new();
        for version in versions {
            let mut to_visit: Vec<&StageName> = stage_of(&version.task).into_iter().collect();
            let mut seen = BTreeSet::new();
            while let Some(name) = to_visit.pop() {
                if seen.insert(name) {
                    upstream.entry(name).or_insert(version.label.as_str());
                    to_visit.extend(
                        run.pipeline
                            .stage(name.as_str())
                            .into_iter()
                            .flat_map(|stage| &stage.needs),
                    );
                }
            }
        }

        RunRetention { rules: self, run, versions, upstream }
    }
}

/// The lifetimes of one run's data.
#[derive(Debug)]
pub struct RunRetention<'a> {
    pub(crate) rules: &'a RetentionRules,
    pub(crate) run: &'a Run,
    versions: &'a [ProducedVersion],
    /// The stages that made or judged a version, and all that they need, each with that version.
    upstream: BTreeMap<&'a StageName, &'a str>,
}

impl<'a> RunRetention<'a> {
    /// Returns the lifetime of data that no version needs.
    pub(crate) fn lifetime_by_retention(&self, data: RetainedData) -> BlobLifetime<'a> {
        self.rules.lifetime(data, ended_at(self.run))
    }

    fn with_version_or_retained(&self, version: Option<&'a str>) -> BlobLifetime<'a> {
        version.map_or_else(
            || self.lifetime_by_retention(RetainedData::Outputs),
            BlobLifetime::WithVersion,
        )
    }

    /// Returns the lifetime of the run's code and `file:` inputs.
    pub fn code_lifetime(&self) -> BlobLifetime<'a> {
        self.with_version_or_retained(self.versions.first().map(|version| version.label.as_str()))
    }

    /// Returns the lifetime of a task's inputs. A task that a gate added to evaluate a baseline
    /// counts as its evaluation stage.
    pub(crate) fn input_lifetime(&self, task: &Task) -> BlobLifetime<'a> {
        let stage = task.stage.as_ref().or_else(|| stage_of(&task.key));
        self.with_version_or_retained(stage.and_then(|stage| self.upstream.get(stage).copied()))
    }

    /// Returns the lifetime of a task's outputs. A sweep has many trials, so a version keeps only the
    /// one that made it. Those that later stages read are kept as their inputs.
    pub fn output_lifetime(&self, task: &Task) -> BlobLifetime<'a> {
        if task.trial().is_none() {
            return self.input_lifetime(task);
        }
        let produced = self.versions.iter().find(|version| version.task == task.key);
        self.with_version_or_retained(produced.map(|version| version.label.as_str()))
    }
}

fn stage_of(task: &TaskKey) -> Option<&StageName> {
    match &task.parent {
        Parent::Stage { stage, .. } => Some(stage),
        Parent::Revision { .. } => None,
    }
}

fn ended_at(run: &Run) -> Option<TimestampMs> {
    if run.state.is_final() { run.ended_at } else { None }
}

fn has_log_expired(
    retention: &ClusterRetention,
    project: &ProjectName,
    run: Option<&Run>,
    attempt: &Attempt,
) -> bool {
    let expired_before_retry = run.and_then(|run| run.logs_expired_until);
    let ended = run.map_or(attempt.ended_at, ended_at);
    expired_before_retry.is_some_and(|until| attempt.placed_at <= until)
        || ended.is_some_and(|ended| retention.has_expired(project, RetainedData::Logs, ended))
}

impl State {
    /// Returns whether `run` finished so long ago that `data` has expired, except for what a version
    /// needs.
    pub fn is_past_retention(&self, run: &Run, data: RetainedData) -> bool {
        ended_at(run).is_some_and(|ended| self.retention.has_expired(&run.project, data, ended))
    }

    /// Explains why the logs and metrics of an attempt are gone, or returns `None` if they are kept.
    pub fn log_expiry_reason(&self, task: &TaskKey, attempt: &Attempt) -> Option<String> {
        let run = task.run().and_then(|run| self.run(&task.project, run));
        has_log_expired(&self.retention, &task.project, run.map(|run| &**run), attempt)
            .then(|| self.retention.describe_expiry(&task.project, RetainedData::Logs))
    }
}
