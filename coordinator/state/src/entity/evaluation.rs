//! The evaluation with which a release passed its gate, and how a later run repeats it.

use std::collections::BTreeMap;

use runyard_pipeline_model::{Risk, Stage, TestDefinition};
use runyard_types::{Digest, Name, Parent, TaskKey};
use serde::{Deserialize, Serialize};

use super::{Ancestor, ResolvedInput, ResolvedSource, Run, Task};

/// What a gate found out about its candidate's evaluation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgedEvaluation {
    /// Identifies everything around the weights: the evaluation's cache key without the model.
    pub key: Digest,
    pub metrics: Vec<ReleaseMetric>,
    /// See [`ReleaseEvaluation::anchor`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<Box<AutomaticAnchor>>,
    /// See [`ReleaseEvaluation::check_anchors`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub check_anchors: Vec<CheckAnchor>,
}

/// An earlier champion that limits the total loss of the releases after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticAnchor {
    pub version: u64,
    /// The gate that released it, if one did, and its decision record.
    pub released_by: Option<(TaskKey, Digest)>,
    /// The last gate of a release that evaluated it as the anchor, and its decision record.
    pub scored_by: Option<(TaskKey, Digest)>,
    /// Its index among the further anchors of that record; `None` if it is the record's first anchor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scored_as: Option<u32>,
}

/// Identifies a check from one release to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchoredCheck {
    pub name: String,
    /// What it measures: the metric, the statistic, and the column of its slices.
    pub measure: (String, String, Option<String>),
}

impl AnchoredCheck {
    /// Finds this check among an earlier release's, by what it measures or else by its name. So neither a
    /// renamed check nor a renamed metric loses its anchor.
    pub fn find_in<'a>(&self, earlier: &'a [CheckAnchor]) -> Option<&'a CheckAnchor> {
        let likeness =
            |it: &&CheckAnchor| (it.check.measure == self.measure, it.check.name == self.name);
        earlier.iter().filter(|it| likeness(it) != (false, false)).max_by_key(likeness)
    }
}

/// The automatic anchor of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckAnchor {
    pub check: AnchoredCheck,
    /// `None` if that is the release itself.
    pub anchor: Option<AutomaticAnchor>,
}

/// A model's value in one of its gate's checks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseMetric {
    pub check: String,
    pub metric: String,
    pub value: f64,
    /// Whether the value is a proportion, such as an accuracy.
    pub is_share: bool,
}

// A gate reports only finite values.
impl Eq for ReleaseMetric {}

/// Locates the evaluation and the results that stand for a release. The gate's run has both, and is
/// kept for as long as a release of an existing version refers to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseEvaluation {
    pub gate: TaskKey,
    /// The blob that contains the gate's decision record.
    pub record: Digest,
    /// See [`JudgedEvaluation::key`].
    pub key: Digest,
    pub test: Option<TestDefinition>,
    /// The automatic anchor of a check that `check_anchors` lacks: the oldest of the gate's. `None` if that is
    /// the release itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<Box<AutomaticAnchor>>,
    /// The automatic anchors while this release is the champion, so that a rollback restores them. A check
    /// that the gate no longer has keeps its entry, in case it returns. Empty before state version 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub check_anchors: Vec<CheckAnchor>,
}

impl ReleaseEvaluation {
    /// Returns the automatic anchor of `check`, or of a new check; `None` if that is the release itself.
    pub(crate) fn anchor_of(&self, check: Option<&AnchoredCheck>) -> Option<&AutomaticAnchor> {
        match check.and_then(|check| check.find_in(&self.check_anchors)) {
            Some(own) => own.anchor.as_ref(),
            None => self.anchor.as_deref(),
        }
    }

    /// Returns the earlier releases that are anchors, with repetitions.
    pub(crate) fn anchors(&self) -> impl Iterator<Item = &AutomaticAnchor> {
        let of_checks = self.check_anchors.iter().filter_map(|it| it.anchor.as_ref());
        self.anchor.as_deref().into_iter().chain(of_checks)
    }
}

/// A baseline's evaluation as it was released, with what `test:` names taken from today's run.
/// With `server:`, only the server is as released, and the client is today's.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleasedStage {
    /// The gate that judged the release, or the deploy task that has replaced its server.
    pub gate: TaskKey,
    /// The released definition, with the name, the needs and the test's inputs of today's.
    pub definition: Stage,
    pub code_root: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_code_root: Option<Digest>,
    /// The command with any appended parameters.
    pub command: String,
    pub params: BTreeMap<Name, String>,
    /// The expanded `env` of each task, by its matrix label.
    pub env: BTreeMap<String, BTreeMap<String, String>>,
    /// The inputs other than the weights and the test's, with the image and the git requirements.
    pub inputs: Vec<ResolvedInput>,
    /// The `RUNYARD_COMMIT_*` variables of those inputs.
    pub commit_variables: BTreeMap<String, String>,
    /// The dataset and model versions among those inputs.
    pub versions: Vec<Ancestor>,
    /// The version of the released pipeline file, if its stages run under other rules than today's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline_version: Option<u32>,
}

impl ReleasedStage {
    /// Returns the code snapshots of the command and of its server.
    pub fn code_roots(&self) -> impl Iterator<Item = Digest> + use<> {
        self.code_root.into_iter().chain(self.server_code_root)
    }

    /// Returns the name and the root of each input that is in the blob store.
    pub fn input_trees(&self) -> impl Iterator<Item = (&str, Digest)> {
        self.inputs.iter().filter_map(|input| {
            let ResolvedSource::Tree(root) = input.source else { return None };
            Some((input.name.as_str(), root))
        })
    }
}

impl Run {
    /// Returns the released evaluation that `task` repeats, if a gate added it for that.
    pub fn released_stage(&self, task: &Task) -> Option<&ReleasedStage> {
        let Parent::Stage { stage, .. } = &task.key.parent else { return None };
        self.released_stages.get(stage).map(|released| &**released)
    }

    /// Returns the stage that defines `task`. If a gate added the task, its key names another.
    pub fn definition_of(&self, task: &Task) -> Option<&Stage> {
        match self.released_stage(task) {
            Some(released) => Some(&released.definition),
            None => self.pipeline.stage(task.stage.as_ref()?.as_str()),
        }
    }

    /// Returns whether `task` may succeed although it has read other data than was pinned. The run's
    /// own file decides, because nobody can edit that of a champion or of a reproduction.
    pub fn allows_misread_inputs(&self, task: &Task) -> bool {
        let own_stage = task.stage.as_ref().and_then(|name| self.pipeline.stage(name.as_str()));
        let stage = own_stage.or(self.definition_of(task));
        self.policy.reproduces.is_some()
            || stage.is_some_and(|it| it.allowed.contains(&Risk::MisreadInputs))
    }

    /// Returns the code snapshot in which `task` runs.
    pub fn code_root_of(&self, task: &Task) -> Option<Digest> {
        self.released_stage(task).map_or(self.code_root, |released| released.code_root)
    }

    /// Returns the code snapshot in which the server of `task` runs.
    pub fn server_code_root_of(&self, task: &Task) -> Option<Digest> {
        match self.released_stage(task) {
            Some(released) if released.definition.deployed_server().is_some() => {
                released.server_code_root
            }
            _ => self.code_root_of(task),
        }
    }

    /// Returns the versions that the run's baselines read as they were released.
    pub(crate) fn baseline_input_versions(&self) -> impl Iterator<Item = Ancestor> {
        self.released_stages.values().flat_map(|released| released.versions.iter().cloned())
    }
}
