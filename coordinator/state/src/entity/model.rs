//! Registered models, their versions and aliases.

use std::collections::BTreeMap;

use rpds::{RedBlackTreeMapSync, VectorSync};
use runyard_pipeline_model::ModelAt;
use runyard_types::states::VersionStatus;
use runyard_types::{
    AliasName, Digest, ModelName, PipelineName, ProjectName, RunName, TaskKey, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::version_numbers::position_of;
use super::{AliasTarget, AliasTargets, Ancestor, VersionRemoval};
use crate::compact_types::is_default;

/// A registered model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Model {
    pub project: ProjectName,
    pub name: ModelName,
    /// The versions that have not been removed, sorted by number. The numbers can have gaps.
    pub versions: VectorSync<ModelVersion>,
    pub aliases: BTreeMap<AliasName, Alias>,
    /// The removed versions by number, which only the lineage shows. Empty before state version 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removed: RedBlackTreeMapSync<u64, RemovedModelVersion>,
}

impl Model {
    /// Returns a model without versions.
    pub fn new(project: ProjectName, name: ModelName) -> Self {
        Self {
            project,
            name,
            versions: Default::default(),
            aliases: Default::default(),
            removed: Default::default(),
        }
    }

    /// Returns the version with this number, unless it was removed.
    pub fn version(&self, number: u64) -> Option<&ModelVersion> {
        self.versions.get(position_of(&self.versions, number, |version| version.number)?)
    }

    /// Returns the record of the version with this number, even if it was removed.
    pub fn recorded_version(&self, number: u64) -> Option<&ModelVersion> {
        self.version(number).or_else(|| Some(&self.removed.get(&number)?.version))
    }

    /// Returns the highest number that a version has had, or 0.
    pub fn highest_version_number(&self) -> u64 {
        let highest_removed = self.removed.last().map_or(0, |(number, _)| *number);
        self.versions.last().map_or(0, |version| version.number).max(highest_removed)
    }

    /// Returns the number that the next version gets.
    pub fn next_version_number(&self) -> u64 {
        self.highest_version_number() + 1
    }

    /// Returns the newest version that is not outdated, and an outdated one only if no other is left.
    pub fn latest(&self) -> Option<&ModelVersion> {
        let current = self.versions.iter().rev().find(|version| !version.outdated);
        current.or_else(|| self.versions.last().filter(|_| !self.removed.is_empty()))
    }

    pub(crate) fn version_mut(&mut self, number: u64) -> Option<&mut ModelVersion> {
        let position = position_of(&self.versions, number, |version| version.number)?;
        self.versions.get_mut(position)
    }

    /// Explains why `at` selects no version, with a remedy.
    pub fn describe_missing(&self, at: &ModelAt) -> String {
        let name = &self.name;
        let removed = match at {
            ModelAt::Version(number) => self.removed.get(number),
            ModelAt::Alias(_) => None,
        };

        match removed {
            Some(removed) => format!(
                "model version {name}@{at} was {}; `runyard models get {name}` lists the others",
                removed.removal
            ),
            None => format!(
                "model `{name}` has no version or alias `{at}`; `runyard models get {name}` lists them"
            ),
        }
    }

    /// Returns the version that a number or an alias selects.
    pub fn version_at(&self, at: &ModelAt) -> Option<&ModelVersion> {
        match at {
            ModelAt::Version(number) => self.version(*number),
            ModelAt::Alias(alias) => self.version(self.aliases.get(alias)?.version),
        }
    }
}

/// What remains of a removed model version. The store may have deleted its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedModelVersion {
    pub version: ModelVersion,
    pub removal: VersionRemoval,
}

/// A numbered model artifact with its lineage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelVersion {
    pub number: u64,
    pub root: Digest,
    /// The task that produced the artifact. `None` for a model that a user added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskKey>,
    /// The gate that promoted the version.
    pub gate: Option<TaskKey>,
    /// The blob that holds the record of that gate's decision.
    pub gate_record: Option<Digest>,
    pub approver: Option<String>,
    pub created_at: TimestampMs,
    /// The Git commit of the run's code, or empty if unknown.
    #[serde(default)]
    pub commit: String,
    pub status: VersionStatus,
    /// The hyperparameter values of the trial that produced the artifact. Empty unless a sweep did.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tuned_params: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
    /// Labels that users set. A value may be empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: BTreeMap<String, String>,
    /// For a model that is no task's output, where it came from: a path, `hf://…@COMMIT` or an MLflow URI.
    #[serde(default, skip_serializing_if = "is_default")]
    pub source: Option<String>,
    /// The user who added the version, or the owner of the run that registered it. Like the fields
    /// below, it is not recorded before state version 4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub principal: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub bytes: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub made_from: Vec<Ancestor>,
    /// Whether a newer run had already registered a version. This one then does not become the latest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outdated: bool,
    /// The MLflow run in which the task made the artifact, or empty. Like the field below, it is not
    /// recorded before state version 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mlflow_run: String,
    /// When the description was last set, after the version was added.
    #[serde(default, skip_serializing_if = "is_default")]
    pub described_at: Option<TimestampMs>,
    /// The data on which gates judged the version, oldest first. `None` until a gate has done so in
    /// state version 5. It identifies the data, and does not keep it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub judged_on: Option<Vec<Ancestor>>,
    /// The models that the same training made with further seeds, in the order of the seeds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub siblings: Vec<SiblingModel>,
    /// The stages, as `PIPELINE/STAGE`, whose last run with this model failed, and that run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_tests: BTreeMap<String, RunName>,
    /// The `path` of the output that it is. Empty if it is none, and before state version 7.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output_path: String,
}

impl ModelVersion {
    /// Returns a version about which nothing else is known.
    pub fn new(number: u64, root: Digest, created_at: TimestampMs) -> Self {
        Self {
            number,
            root,
            task: None,
            gate: None,
            gate_record: None,
            approver: None,
            created_at,
            commit: String::new(),
            status: VersionStatus::Registered,
            tuned_params: BTreeMap::new(),
            output_path: String::new(),
            description: String::new(),
            tags: BTreeMap::new(),
            source: None,
            principal: String::new(),
            bytes: 0,
            files: 0,
            made_from: Vec::new(),
            outdated: false,
            mlflow_run: String::new(),
            described_at: None,
            judged_on: None,
            siblings: Vec::new(),
            failed_tests: BTreeMap::new(),
        }
    }

    /// Returns the trees that the version keeps: its own, and those of its siblings.
    pub fn roots(&self) -> impl Iterator<Item = Digest> {
        std::iter::once(self.root).chain(self.siblings.iter().map(|sibling| sibling.root))
    }
}

/// A model that differs from its version only in the training's seed. Gates judge it with the version,
/// and nothing serves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingModel {
    pub seed: u32,
    /// The task that produced the artifact.
    pub task: TaskKey,
    pub root: Digest,
    pub bytes: u64,
    pub files: u64,
}

/// Changes to a model version's description and tags.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelNotes {
    /// `None` keeps the description.
    pub description: Option<String>,
    /// The new value of each tag, or `None` to remove it.
    pub tags: BTreeMap<String, Option<String>>,
}

/// A movable pointer to a version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    pub version: u64,
    /// Whether the alias can be moved only by its gate, by a rollback to a version that has served,
    /// or by an override with a reason.
    pub protected: bool,
    /// The most recent moves, oldest first. The events record the full history.
    pub moves: Vec<AliasMove>,
    /// The log index of the last move. It only increases, even if the alias is removed and
    /// recreated. 0 stands for a missing alias, so an alias stored before this field existed has 1.
    #[serde(default = "legacy_alias_revision")]
    pub revision: u64,
    /// The pipeline whose gate first promoted to the alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<PipelineName>,
    /// `None` before state version 5. Read it with [`Alias::targets`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_targets: Option<AliasTargets>,
}

impl Alias {
    /// Returns the alias's last final move, and the pending ones after it.
    pub fn targets(&self) -> AliasTargets {
        self.recorded_targets.clone().unwrap_or_else(|| {
            let (at, by_hand) = self
                .moves
                .last()
                .map_or((TimestampMs(0), false), |last_move| (last_move.at, last_move.by_hand));
            let target =
                AliasTarget { version: self.version, at, by_hand, release: None, origin: None };
            AliasTargets { settled: Some(target), pending: Vec::new() }
        })
    }

    /// Returns whether the alias leaves its version again unless that reaches production.
    pub fn is_pending(&self) -> bool {
        self.targets().settled.is_none_or(|settled| settled.version != self.version)
    }

    /// Moves the alias in the log entry `index`. Earlier moves are discarded unless `keeps_moves`
    /// is set.
    pub(crate) fn record_move(&mut self, alias_move: AliasMove, index: u64, keeps_moves: bool) {
        self.version = alias_move.version;
        self.revision = index;
        if !keeps_moves {
            self.moves.clear();
        }
        self.moves.push(alias_move);
    }
}

fn legacy_alias_revision() -> u64 {
    1
}

/// One move of an alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasMove {
    pub version: u64,
    pub at: TimestampMs,
    /// A description of the user, gate or rollback that moved the alias.
    pub by: String,
    /// Whether a user moved the alias, rather than a gate or a rollback. Deployments that track the
    /// alias should then follow it.
    #[serde(default)]
    pub by_hand: bool,
}
