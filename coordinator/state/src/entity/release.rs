//! Releases, and what the release policy remembers of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_pipeline_model::{ApproverRole, ModelRef, RegisterAs};
use runyard_types::{
    DeploymentName, Digest, ModelName, PipelineName, ProjectName, RunName, StageName, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::{
    Fingerprint, GateOverride, GateVerdict, ModelRollback, Overrides, RecentRollback,
    ReleaseEvaluation, ReleaseMetric, ReleasePin, ReleaseSources, Revision, RevisionRef, RunOrigin,
    SuspectSources,
};
use crate::compact_types::is_default;

/// Identifies a release by its project, model and number.
pub type ReleaseKey = (ProjectName, ModelName, u64);

/// The part of the state that serves the release policy. Empty before state version 5.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReleaseState {
    pub(crate) history: RedBlackTreeMapSync<ReleaseKey, Arc<Release>>,
    /// The releases whose outcome is [`ReleaseOutcome::Open`].
    pub(crate) open: RedBlackTreeSetSync<ReleaseKey>,
    /// The unfinished runs that may release and have asked for a stage's approval.
    #[serde(rename = "asking_runs")]
    pub(crate) runs_asking_approval: RedBlackTreeSetSync<(ProjectName, RunName)>,
    #[serde(rename = "holds")]
    pub(crate) rollback_holds: RedBlackTreeMapSync<(ProjectName, RevisionRef), Arc<RollbackHold>>,
    /// The newest run that made or confirmed a version of each dataset and model.
    #[serde(rename = "registrars")]
    pub(crate) newest_registering_runs:
        RedBlackTreeMapSync<(ProjectName, RegisterAs), Arc<RunOrigin>>,
    /// The highest number given to a run, which counts runs in the order of their submission.
    #[serde(rename = "submissions")]
    pub(crate) last_submission_number: u64,
    /// The pins by ID. Like the fields below, empty before state version 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) pins: RedBlackTreeMapSync<u64, ReleasePin>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) last_pin_id: u64,
    /// The weights that were rolled back as an alias or as a server's input, with a description.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) alias_rollbacks: RedBlackTreeMapSync<(ProjectName, Digest), String>,
    /// The weights of the canaries that a person cancelled, until that deployment serves them. Like the
    /// next field, empty before state version 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) cancelled_canaries:
        RedBlackTreeMapSync<(ProjectName, Digest, DeploymentName), Objection>,
    /// The last rollback of each deployment and alias, by its name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) recent_rollbacks: RedBlackTreeMapSync<(ProjectName, String), RecentRollback>,
    /// The setups that a person has accepted, with who did so in which run. Empty before state version 9.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) accepted_setups: RedBlackTreeMapSync<(ProjectName, Digest), String>,
}

/// What one run, or one person's move of an alias, put forward.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Release {
    pub project: ProjectName,
    /// The alias or the fixed version that the gate or the deploy stages name.
    pub model: ModelRef,
    /// Increases with each release of the model.
    pub number: u64,
    /// The digest of the model's files.
    pub root: Digest,
    /// `None` until a gate has passed the model.
    pub version: Option<u64>,
    pub created_at: TimestampMs,
    pub run: Option<RunName>,
    pub principal: String,
    pub commit: String,
    /// The dataset versions, as `NAME@NUMBER`.
    pub datasets: BTreeSet<String>,
    /// The gate's stage and verdict.
    pub gate: Option<(StageName, GateVerdict)>,
    pub approvers: BTreeSet<String>,
    /// The deployments that the release was meant for.
    pub deployments: BTreeSet<DeploymentName>,
    pub outcome: ReleaseOutcome,
    /// Who rolled the release back and why, by deployment.
    pub rollbacks: BTreeMap<DeploymentName, String>,
    /// `None` for an old or rejected release.
    pub sources: Option<Arc<ReleaseSources>>,
    /// `None` for an old or rejected release, and if no gate has judged its version. A later run that
    /// changes only the test replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluation: Option<Arc<ReleaseEvaluation>>,
    /// The values with which its gate judged it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<ReleaseMetric>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overridden: Option<GateOverride>,
    /// The releases against which it passed, or over which a person accepted it. `None` unless a gate
    /// that compares with its alias has let it through, and before state version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_replace: Option<BTreeSet<ReleaseIdentity>>,
    /// The number of the [staged](ReleaseOutcome::Staged) release that this one continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<u64>,
    /// Describes the code if the run was an [`Experiment`](super::Experiment).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub experiment: Option<String>,
}

impl Release {
    /// Returns whether the release has ended without reaching production.
    pub(crate) fn has_ended_unreleased(&self) -> bool {
        !matches!(self.outcome, ReleaseOutcome::Open | ReleaseOutcome::Released)
    }

    /// Returns whether a gate judged this release itself, in its own run or in the staged one.
    pub fn is_judged(&self) -> bool {
        self.gate.is_some() || self.continues.is_some()
    }

    pub(crate) fn key(&self) -> ReleaseKey {
        (self.project.clone(), self.model.name.clone(), self.number)
    }
}

/// What a gate compares of a release: its weights, and the evaluation that stands for everything
/// around them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReleaseIdentity {
    pub root: Digest,
    /// The evaluation key, if it is known.
    pub evaluation: Option<Digest>,
}

impl ReleaseIdentity {
    /// Returns whether nothing is known to differ between the two.
    pub fn matches(self, other: Self) -> bool {
        self.root == other.root
            && self.evaluation.zip(other.evaluation).is_none_or(|(own, other)| own == other)
    }
}

/// How far a release got. Each text is the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseOutcome {
    /// It waits, or is on its way.
    Open,
    Released,
    /// Its gate or an approver turned it down.
    Rejected(String),
    Superseded(String),
    /// It stopped short of production for another reason.
    Stopped(String),
    /// It was released, and its alias was rolled back. A revision's rollback is in `rollbacks`.
    RolledBack(String),
    /// Its run, which had this code snapshot, deployed it only to staging.
    Staged(Option<Digest>),
}

/// The release that a revision serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionRelease {
    pub number: u64,
    /// The newest run that deployed this server, or found it unchanged.
    pub origin: Option<Arc<RunOrigin>>,
    /// Identifies the server's code; see [`ServerSources::code`](super::ServerSources::code).
    #[serde(rename = "code")]
    pub server_code: Option<Fingerprint>,
    /// Whether its stage deploys to staging.
    pub is_staging: bool,
    /// Whether the pipeline file has `version: 3` or later, so that a rollback pins.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pins_on_rollback: bool,
    /// The releases of the aliases under `inputs:`, by model and number. Empty before state version 6.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub input_releases: BTreeSet<(ModelName, u64)>,
}

/// Blocks releases with the sources of a rolled-back release until an operator allows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RollbackHold {
    pub(crate) rollback: ModelRollback,
    pub(crate) model: ModelName,
    pub(crate) version: u64,
    pub(crate) root: Digest,
    /// The model that the rollback returned to, if any.
    pub(crate) restored_root: Option<Digest>,
    /// The sources in which the rolled-back model differed from the restored one.
    pub(crate) model_suspects: SuspectSources,
    /// The sources in which the rolled-back server differed from the restored one.
    pub(crate) server_suspects: SuspectSources,
    /// Whether the hold also covers releases of the model that do not go to this deployment.
    pub(crate) blames_model: bool,
    /// What `-p` or a trigger set for the rolled-back release. Other runs differ in that without any fix.
    #[serde(default)]
    pub(crate) overrides: Overrides,
    /// Whether the rollback set a pin instead. The hold then keeps out only the same weights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_weights_only: bool,
}

/// A reason for which a release needs a person's approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objection {
    pub kind: ObjectionKind,
    pub message: String,
}

impl Objection {
    /// Returns the ID of the pin that the objection is about.
    pub fn pin(&self) -> Option<u64> {
        let ObjectionKind::Pinned { pin, .. } = self.kind else { return None };
        Some(pin)
    }

    /// Joins the messages of `objections`.
    pub fn describe_all(objections: &[Self]) -> String {
        Vec::from_iter(objections.iter().map(|objection| objection.message.as_str())).join("; ")
    }
}

/// What an approval of an [`Objection`] covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectionKind {
    /// The release repeats what was rolled back with this revision.
    RolledBack(RevisionRef),
    /// The release is older than that of the run with this submission number.
    Older(u64),
    /// Another pipeline owns the alias, and the gate did not compare with it.
    NotCompared,
    /// The release restores an earlier one, and did not pass its gate.
    Restores,
    /// The release has not had the approval that its deployment requires.
    Unapproved(ApproverRole),
    /// The champion scores worse than at its release, and the candidate passed only against that.
    ChampionScoresWorse,
    /// A pin applies. Going live with this approval ends the pin if `ends_pin` is set.
    Pinned { pin: u64, ends_pin: bool },
    /// The release has weights that were rolled back as an alias or as a server's input.
    RolledBackWeights(Digest),
    /// The run leaves out this stage, which has failed with its model.
    FailedTest(StageName),
    /// The release has results that `--reuse` took from an earlier run.
    Reused,
    /// The run leaves out its gate, and changes files that the server shares with the training.
    UnjudgedFiles,
    /// The model has not passed against this release, which the deployment serves.
    NotPassedAgainst(ReleaseIdentity),
    /// The release has weights of this canary, which a person cancelled.
    CancelledCanary(RevisionRef),
    /// These weights became the champion after the release's holdout had its verdict.
    HoldoutOutdated(Digest),
    /// A lower `capture.keep` would delete labelled rows at once.
    ShorterKeep,
    /// The rollout has no capacity for its steps. The digest identifies the setup, for which a yes carries.
    SkippedSteps(Digest),
}

/// The stage whose `approval:` every release to a deployment needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredApproval {
    pub role: ApproverRole,
    pub pipeline: PipelineName,
    pub stage: StageName,
}

/// A deployment's request to follow an alias that a person moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowRequest {
    pub version: u64,
    /// When the alias was moved. Another move needs another approval.
    pub moved_at: TimestampMs,
    pub role: ApproverRole,
    pub approver: Option<String>,
}

/// A version that an alias points to, and what put it there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasTarget {
    pub version: u64,
    pub at: TimestampMs,
    /// Whether a person chose the version. Deployments follow only such moves.
    pub by_hand: bool,
    /// The number of the release that moved the alias.
    pub release: Option<u64>,
    /// The run that put the version there, if any.
    pub origin: Option<Arc<RunOrigin>>,
}

impl AliasTarget {
    /// Returns the target that stands for what `revision` serves.
    pub(crate) fn of_revision(revision: &Revision, at: TimestampMs) -> Self {
        let release = revision.release.as_ref();
        Self {
            version: revision.spec.model_version,
            at,
            by_hand: false,
            release: release.map(|release| release.number),
            origin: release.and_then(|release| release.origin.clone()),
        }
    }
}

/// The moves that determine where an alias points: the last pending one, or else the final one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasTargets {
    /// The last move that became final.
    pub settled: Option<AliasTarget>,
    /// The moves of releases that are on their way to production, oldest first.
    pub pending: Vec<AliasTarget>,
}

impl AliasTargets {
    /// Returns the move that is in effect.
    pub fn current(&self) -> Option<&AliasTarget> {
        self.pending.last().or(self.settled.as_ref())
    }
}

/// What became of a stage's attempt to move an alias, or the move that a staged release has left to the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageAliasMove {
    /// The version that the alias was moved to, or `None` if it was removed or not moved.
    pub version: Option<u64>,
    /// What the user must know about it, if anything.
    pub warning: Option<String>,
    /// The number of that staged release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged_release: Option<u64>,
}

impl StageAliasMove {
    pub(crate) fn new(version: Option<u64>, warning: Option<String>) -> Self {
        Self { version, warning, staged_release: None }
    }
}
