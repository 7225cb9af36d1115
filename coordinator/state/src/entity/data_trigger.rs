//! Data triggers: pipelines that a new dataset version, a moved model alias or a deployment's alarm
//! starts.
//!
//! The command that adds a version also queues a firing for each trigger that watches it. The
//! `SubmitRun` that starts the run removes the firing, so each one starts at most one run, and a new
//! leader finds those that have not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use runyard_pipeline_model::{
    DatasetAt, DatasetRef, ModelAt, ModelRef, Pipeline, Source, StageKind, TriggerConditions,
};
use runyard_types::{
    AliasName, DatasetName, DeploymentName, Digest, ModelName, Name, OnAlarm, PipelineName,
    ProjectName, RunName, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::GitInfo;
use super::TriggerKind;

/// All data triggers. Empty before state version 4.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DataTriggers {
    pub triggers: RedBlackTreeMapSync<DataTriggerKey, Arc<DataTrigger>>,
    /// The highest firing number assigned.
    #[serde(rename = "firings")]
    pub(crate) last_firing_number: u64,
    /// The pipelines that caused the last move of each alias, if a gate made it. A rollback of that
    /// move has the same causes.
    pub(crate) alias_causes: RedBlackTreeMapSync<(ProjectName, WatchedData), Vec<PipelineName>>,
}

/// Identifies a data trigger.
pub type DataTriggerKey = (ProjectName, TriggerOwner);

/// The pipeline file that declares a data trigger.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TriggerOwner {
    /// A file that a user submitted.
    Submitted(PipelineName),
    /// A file on the default branch of a connected repository.
    Repository { repository: Name, file: String },
}

/// What a trigger watches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WatchedData {
    Dataset(DatasetName),
    Model(ModelName, AliasName),
    /// The alarms of a deployment with `on-alarm: run`. A firing's version is the revision.
    Alarm(DeploymentName),
}

impl WatchedData {
    /// Returns the value of `trigger.kind`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Dataset(_) => TriggerKind::Dataset.name(),
            Self::Model(..) => TriggerKind::Model.name(),
            Self::Alarm(_) => TriggerKind::Alarm.name(),
        }
    }

    /// Returns the name of the dataset, model or deployment.
    pub fn name(&self) -> &str {
        match self {
            Self::Dataset(name) => name.as_str(),
            Self::Model(name, _) => name.as_str(),
            Self::Alarm(name) => name.as_str(),
        }
    }

    /// Returns the input source that a triggered run has pinned to the firing's version.
    pub fn source(&self) -> Option<Source> {
        Some(match self.clone() {
            Self::Dataset(name) => Source::Dataset(DatasetRef { name, at: DatasetAt::Latest }),
            Self::Model(name, alias) => Source::Model(ModelRef { name, at: ModelAt::Alias(alias) }),
            Self::Alarm(_) => return None,
        })
    }
}

impl fmt::Display for WatchedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dataset(name) => write!(f, "dataset://{name}"),
            Self::Model(name, alias) => write!(f, "model://{name}@{alias}"),
            Self::Alarm(name) => write!(f, "alarm of {name}"),
        }
    }
}

/// What a pipeline file's `triggers:` block says about data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerDeclaration {
    pub pipeline: PipelineName,
    pub watched: BTreeSet<WatchedData>,
    /// Whether the pipeline promotes, deploys or registers anything.
    pub publishes: bool,
    /// The conditions of the watched datasets that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conditions: BTreeMap<DatasetName, TriggerConditions>,
}

impl TriggerDeclaration {
    /// Returns the pipeline's declaration, or `None` if it has no data trigger.
    pub fn from_pipeline(pipeline: &Pipeline) -> Option<Self> {
        let datasets = pipeline.triggers.dataset.iter().cloned().map(WatchedData::Dataset);
        let models = pipeline.triggers.model.iter().filter_map(|model| match &model.at {
            ModelAt::Alias(alias) => Some(WatchedData::Model(model.name.clone(), alias.clone())),
            ModelAt::Version(_) => None,
        });
        let alarms = pipeline.stages.iter().filter_map(|stage| {
            let StageKind::Deploy(deploy) = &stage.kind else { return None };
            let starts_run = deploy.options.watch.on_alarm == OnAlarm::Run;
            starts_run.then(|| WatchedData::Alarm(deploy.name.clone()))
        });
        let watched: BTreeSet<WatchedData> = datasets.chain(models).chain(alarms).collect();

        let publishes = pipeline.stages.iter().any(|stage| {
            matches!(&stage.kind, StageKind::Deploy(_))
                || matches!(&stage.kind, StageKind::Gate(gate) if gate.promote.is_some())
                || stage.outputs.values().any(|output| output.register.is_some())
        });

        let conditions = pipeline.triggers.dataset_conditions.clone();
        let pipeline = pipeline.name.clone();
        (!watched.is_empty()).then_some(Self { pipeline, watched, publishes, conditions })
    }
}

/// A pipeline that waits for new data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DataTrigger {
    pub declaration: TriggerDeclaration,
    /// The run that is submitted again. `None` for a repository's trigger.
    pub template: Option<Arc<RunTemplate>>,
    /// The firings that have not started a run yet, oldest first.
    pub pending: VecDeque<DataFiring>,
    /// Why the oldest pending firing could not start its run. The leader keeps trying.
    #[serde(rename = "delay")]
    pub delay_reason: Option<String>,
    /// What became of the most recent firings, oldest first.
    pub recent: VecDeque<FiringRecord>,
    /// The fault that has kept a submitted pipeline's trigger from starting runs since its last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_reason: Option<String>,
    /// An entry for each dataset that has conditions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub progress: BTreeMap<DatasetName, DatasetProgress>,
}

impl DataTrigger {
    /// Returns the dataset of `firing` and its conditions, if it has any.
    pub fn conditions_of<'a>(
        &self,
        firing: &'a DataFiring,
    ) -> Option<(&'a DatasetName, TriggerConditions)> {
        let WatchedData::Dataset(name) = &firing.data else { return None };
        Some((name, *self.declaration.conditions.get(name)?))
    }
}

/// The point from which the conditions of a dataset trigger count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetProgress {
    /// The version that last started a run, or else the latest when the conditions were declared, or 0.
    pub base_version: u64,
    /// The rows that had ever been added to a captured dataset at that version.
    pub base_rows: u64,
    pub base_labels: u64,
    /// When that run was submitted.
    pub started_at: Option<TimestampMs>,
    /// The new rows in the pending version of a dataset that is not captured, once they are counted.
    pub counted_rows: Option<u64>,
}

/// A user's submission, kept so that a trigger can repeat it. Its trees must stay in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTemplate {
    pub run: RunName,
    pub principal: String,
    pub file: SubmittedFile,
    pub code_root: Option<Digest>,
    /// The tree roots of the `file:` inputs, by path.
    pub files: BTreeMap<String, Digest>,
    pub git: GitInfo,
    pub priority: i32,
}

/// A pipeline file as a user submitted it. The stages of a run depend on the versions that it reads,
/// so each triggered run is built from the text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmittedFile {
    pub name: String,
    pub text: String,
    pub params: BTreeMap<String, String>,
}

/// A new dataset version, an alias move or an alarm that starts one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFiring {
    /// Unique within the state.
    pub number: u64,
    pub data: WatchedData,
    pub version: u64,
    /// The pipelines whose runs led to the change, first cause first. Empty if a user made it.
    #[serde(rename = "causes")]
    pub causing_pipelines: Vec<PipelineName>,
}

impl fmt::Display for DataFiring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.data {
            WatchedData::Dataset(_) => write!(f, "{}@{}", self.data, self.version),
            WatchedData::Model(..) => write!(f, "{} (version {})", self.data, self.version),
            WatchedData::Alarm(_) => write!(f, "{} (revision {})", self.data, self.version),
        }
    }
}

/// The run that a firing started, or why it started none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FiringRecord {
    pub firing: DataFiring,
    pub at: TimestampMs,
    pub outcome: Result<RunName, String>,
}
