//! The states of gates, model versions, releases and deployments.

use serde::{Deserialize, Serialize};

use super::named_enum::named_enum;

named_enum! {
    /// The result of a gate's statistical test.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum GateVerdict {
        Pass = "pass",
        Fail = "fail",
        Inconclusive = "inconclusive",
        CannotTest = "cannot_test",
    }
}

named_enum! {
    /// A gate's stored decision, refined by whether the alias moved.
    pub enum GateStatus {
        Promoted = "promoted",
        Passed = "passed",
        /// The gate itself turned the candidate down.
        Rejected = "rejected",
        /// The gate is waiting for an approver.
        Waiting = "waiting",
        Approved = "approved",
        /// An approver turned the candidate down.
        Refused = "refused",
    }
}

named_enum! {
    /// The deployment status of a model version.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum VersionStatus {
        Registered = "registered",
        /// Has served all of a deployment's traffic.
        Served = "served",
        RolledBack = "rolled_back",
    }
}

named_enum! {
    /// Why a version's files are gone.
    pub enum RemovalState {
        Removed = "removed",
        Expired = "expired",
    }
}

named_enum! {
    /// How a reproduced output compares with the original.
    pub enum ReproductionVerdict {
        Same = "same",
        Different = "different",
        Missing = "missing",
    }
}

named_enum! {
    /// Where a release stands, or how it ended.
    pub enum ReleaseState {
        /// It waits for a person.
        Waiting = "waiting",
        /// It is on its way.
        Pending = "pending",
        Live = "live",
        Replaced = "replaced",
        RolledBack = "rolled_back",
        Rejected = "rejected",
        Superseded = "superseded",
        /// It stopped short of production for another reason.
        Stopped = "stopped",
        /// Its run deployed it only to staging.
        Staged = "staged",
    }
}

impl ReleaseState {
    /// Returns whether the release may still go live.
    pub fn is_open(self) -> bool {
        match self {
            Self::Waiting | Self::Pending => true,
            Self::Live
            | Self::Replaced
            | Self::RolledBack
            | Self::Rejected
            | Self::Superseded
            | Self::Stopped
            | Self::Staged => false,
        }
    }

    /// Returns whether the release is live, or was until it was replaced.
    pub fn has_succeeded(self) -> bool {
        match self {
            Self::Live | Self::Replaced => true,
            Self::Waiting
            | Self::Pending
            | Self::RolledBack
            | Self::Rejected
            | Self::Superseded
            | Self::Stopped
            | Self::Staged => false,
        }
    }
}

named_enum! {
    /// Whether a deployment answers requests, as observed.
    pub enum DeploymentHealth {
        Healthy = "healthy",
        /// It answers, but lacks replicas, fails some requests or has just been down.
        Degraded = "degraded",
        Down = "down",
        /// It is ready, but the serving revision has only ever answered with server errors.
        Failing = "failing",
        /// It has scaled to zero, and the next request starts it.
        Asleep = "asleep",
        /// It scales to zero, and a replica waits for its turn or starts. No request has failed for that.
        Waiting = "waiting",
    }
}

impl DeploymentHealth {
    /// Returns whether something is wrong.
    pub const fn is_problem(self) -> bool {
        matches!(self, Self::Degraded | Self::Down | Self::Failing)
    }
}

named_enum! {
    /// The lifecycle state of a revision.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum RevisionState {
        /// The replicas are being placed, prepared and started.
        Starting = "starting",
        /// In a rollout step: evaluated on a share of the traffic, on copies of it, or by previews. Also
        /// after the last step, while the old revision's replicas are replaced one at a time.
        Canary = "canary",
        /// Receives all traffic.
        Serving = "serving",
        /// Replaced, but its replicas keep running for a rollback.
        Warm = "warm",
        /// Replaced, and its replicas are stopped.
        Retired = "retired",
        RolledBack = "rolled_back",
        Failed = "failed",
    }
}

impl RevisionState {
    /// Returns whether the revision is being rolled out.
    pub fn is_rolling(self) -> bool {
        match self {
            Self::Starting | Self::Canary => true,
            Self::Serving | Self::Warm | Self::Retired | Self::RolledBack | Self::Failed => false,
        }
    }

    /// Returns whether the revision's replicas should be running.
    pub fn wants_replicas(self) -> bool {
        match self {
            Self::Starting | Self::Canary | Self::Serving | Self::Warm => true,
            Self::Retired | Self::RolledBack | Self::Failed => false,
        }
    }

    /// Returns whether the revision is serving or in a rollout step.
    pub fn takes_requests(self) -> bool {
        match self {
            Self::Canary | Self::Serving => true,
            Self::Starting | Self::Warm | Self::Retired | Self::RolledBack | Self::Failed => false,
        }
    }

    /// Returns whether the revision is serving, or served until it was replaced.
    pub fn has_served(self) -> bool {
        match self {
            Self::Serving | Self::Warm | Self::Retired => true,
            Self::Starting | Self::Canary | Self::RolledBack | Self::Failed => false,
        }
    }

    /// Returns whether the revision served until it was replaced.
    pub fn is_replaced(self) -> bool {
        match self {
            Self::Warm | Self::Retired => true,
            Self::Starting | Self::Canary | Self::Serving | Self::RolledBack | Self::Failed => {
                false
            }
        }
    }

    /// Returns whether the revision failed or was rolled back.
    pub fn is_failure(self) -> bool {
        match self {
            Self::RolledBack | Self::Failed => true,
            Self::Starting | Self::Canary | Self::Serving | Self::Warm | Self::Retired => false,
        }
    }
}

named_enum! {
    /// How a replay has ended, if it has.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ReplayOutcome {
        Running = "running",
        Passed = "passed",
        /// The new revision alone failed a request. It is rolled back.
        Failed = "failed",
        /// Both revisions failed every request. The rollout goes on with a warning.
        Inconclusive = "inconclusive",
        /// There were no requests. The rollout goes on with a warning.
        Skipped = "skipped",
        /// The requests could not be read or sent. The rollout fails, but its release is not kept out.
        Interrupted = "interrupted",
    }
}

named_enum! {
    /// What a revision's alarm is about.
    pub enum AlarmKind {
        /// A signal of a gateway's watch.
        Gateway = "gateway",
        /// A metric of the serving model fell on labelled rows.
        Quality = "quality",
        Drift = "drift",
        /// A metric fell for a model that no longer serves.
        ReplacedModel = "replaced_model",
    }
}
