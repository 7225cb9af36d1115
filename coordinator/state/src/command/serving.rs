//! Commands for rollouts in progress, scaling, restarts, alarms and API keys.

use runyard_types::{DeploymentName, Digest, Name, NodeName, ProjectName, RequestCounts};
use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;
use crate::entity::{
    BatchNumber, LiveLook, MissingEvidence, RateLimit, Replay, RequestAccount, Role,
};

/// Changes a revision's progress. Proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateRevision {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    pub update: RevisionUpdate,
}

/// A change to a revision's progress. `step` and `epoch` are the rollout step and the watch epoch
/// that the leader saw, so that a stale decision fails. A new watch epoch clears the alarm and
/// restarts the gateways' statistical tests of the revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionUpdate {
    /// The step has lasted for its hold time: take the next step, or ask for approval.
    FinishStep { step: u32 },
    /// Run this many replicas, for this many concurrent requests.
    Scale {
        replicas: u32,
        concurrency: u32,
        /// The work to which the other replicas yield, as the event names it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yields_to: Option<String>,
    },
    /// A replica has passed its agent's readiness check.
    ReplicaReady { replica: u32, attempt: u32 },
    /// A gateway's test crossed its threshold, and the gateway could not roll back.
    /// `affected` counts requests.
    RaiseAlarm {
        epoch: u32,
        reason: String,
        affected: u64,
        /// The revision fails nearly all requests, so it is rolled back whatever `on-alarm` says.
        #[serde(default, skip_serializing_if = "is_default")]
        fails_nearly_all: bool,
    },
    /// The leader has computed the serving model's live quality and drift.
    RecordLook(Box<RecordLook>),
    /// The deployment's traffic is no longer captured or watched, so its last look is dropped.
    ForgetLook,
    /// Raise the alarm for what the latest look has found.
    RaiseLiveAlarm { epoch: u32 },
    /// The alarm's cool-down is over.
    ExpireAlarm { epoch: u32 },
    /// The step cannot end, or the serving revision cannot be proven, for lack of evidence.
    AwaitEvidence { step: u32, missing: MissingEvidence },
    /// The serving revision has answered enough requests.
    Prove,
    /// Stop replicas of the serving revision, `yielded` in all, to free capacity for this revision.
    TakeCapacity { yielded: u32 },
    /// Give the rolling revision at most this share of the traffic, or lift the limit.
    /// `lacks_replicas` says that this is more than its replicas stand for.
    LimitWeight { permille: Option<u16>, lacks_replicas: bool },
    /// Change the replacement of one replica.
    Replace { replica: u32, change: ReplacementChange },
    /// The revision is ready for the replay of captured requests.
    StartReplay,
    /// The replay has ended.
    FinishReplay { replay: Box<Replay> },
}

/// A look at captured traffic, with the blob that summarizes the training data if that is new.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLook {
    pub look: LiveLook,
    pub training_summary: Option<Digest>,
}

/// A step in replacing one replica by another of the same revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementChange {
    /// Start an additional replica.
    Start,
    /// The additional replica is ready: stop the old replica.
    Finish { reason: String },
    /// Stop the additional replica, which is not needed or does not fit.
    Cancel,
    /// The additional replica has failed: stop it, and give up the restart that a user asked for.
    Fail { reason: String },
}

/// Records that a deployment is down or has recovered, which notifies. Proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportOutage {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub is_down: bool,
    /// What the leader observes.
    pub reason: String,
    /// Requests have failed in the wait for a turn, and no replica has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_waited: bool,
}

/// Scales or restarts a deployment at a user's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlDeployment {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub action: DeploymentAction,
    pub principal: String,
}

/// What a user does to a deployment's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentAction {
    /// Run this many replicas, until a pipeline changes `replicas`.
    Scale(u32),
    /// Replace the serving revision's replicas, one at a time.
    Restart,
}

/// Promotes, pauses or resumes a rollout at a user's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRollout {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub action: RolloutAction,
    /// The revision and the step index that the user saw. The command fails if they have changed.
    #[serde(rename = "expected")]
    pub expected_revision_and_step: Option<(u32, u32)>,
    /// The model version of the waiting release that the user saw, with the same effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<u64>,
    pub principal: String,
    /// The role that the user's token has in the project.
    pub role: Role,
    pub reason: String,
}

/// What a user does to a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutAction {
    /// Take the next step now.
    Promote,
    /// Skip all remaining steps.
    PromoteFully,
    Pause,
    Resume,
}

/// Changes who may call a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeApiKeys {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub change: ApiKeyChange,
    pub principal: String,
}

/// A change to a deployment's API keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiKeyChange {
    /// With `before_deploy`, the deployment need not exist yet.
    Add {
        name: Name,
        hash: Digest,
        rate: Option<RateLimit>,
        before_deploy: bool,
    },
    Remove {
        name: Name,
    },
    /// Remove all keys and accept requests without one.
    Disable,
    /// Refuse requests without a key.
    Require {
        before_deploy: bool,
    },
}

/// Adds or removes a key that covers all of a project's deployments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeProjectKeys {
    pub project: ProjectName,
    pub change: ApiKeyChange,
    pub principal: String,
}

/// Adds a gateway's counts since its previous batch to the usage record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRequests {
    pub node: NodeName,
    pub batch: BatchNumber,
    pub rows: Vec<(RequestAccount, RequestCounts)>,
}
