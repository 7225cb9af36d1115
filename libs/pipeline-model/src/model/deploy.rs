//! Deployment settings: the command that serves a model, its readiness probe and its rollout.

pub use runyard_types::Protocol;
use runyard_types::{
    CaptureSettings, DeploymentName, DurationMs, Name, TrafficSettings, WatchSettings,
};
use serde::{Deserialize, Serialize};

use crate::model::{ApproverRole, ModelRef, Priority};

/// A deployment that serves a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deploy {
    pub name: DeploymentName,
    pub model: ModelRef,
    /// The server command, which must listen on `$HOST:$PORT`. If empty, the command of the stage's
    /// image is used.
    pub run: String,
    /// The port on which the server listens inside a container with its own network. With `None`,
    /// the server uses the host's network and the port assigned to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    pub ready: Ready,
    /// The number of replicas that a revision starts with. At least 1.
    pub replicas: u32,
    /// The step of a rollout that has one canary weight and no approval. Other rollouts are in
    /// [`ServingOptions::steps`].
    #[serde(default)]
    pub canary: Option<Canary>,
    #[serde(default)]
    pub protocol: Protocol,
    /// The drain timeout: how long in-flight requests and streams may take to finish.
    pub drain: DurationMs,
    /// How long the old revision is kept warm after the new one receives all traffic.
    pub keep_warm: DurationMs,
    #[serde(default, skip_serializing_if = "ServingOptions::is_default")]
    pub options: Box<ServingOptions>,
    /// What the deployment records. It is no part of a revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Box<CaptureSettings>>,
    /// `None` if the file does not say; see [`Pipeline::is_staging`](crate::Pipeline::is_staging).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<Tier>,
    /// The stage's own `priority`, never that of `defaults:`. It is no part of a revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// Whether requests need no API key, or `None` if the file does not say. It is no part of a revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<bool>,
}

/// What a deployment is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tier {
    /// It tests releases, so any model that has passed its gate may replace what it serves.
    Staging,
    /// It serves users.
    Production,
}

/// The readiness probe that a replica must pass before it receives traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// The HTTP path that returns 2xx when the server is ready.
    pub path: String,
    /// The timeout from start to readiness.
    pub within: DurationMs,
    /// A snapshot file of warm-up requests that must get the expected responses before any traffic
    /// is sent.
    #[serde(default)]
    pub warm_up: Option<String>,
}

/// The canary step of a rollout, in which a new revision receives part of the traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// The canary's traffic share in thousandths, from 1 to 999.
    pub weight_permille: u16,
    /// How long the canary is monitored at that share.
    pub hold: DurationMs,
}

/// The optional settings of a deployment, which each revision copies unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServingOptions {
    /// The steps before the revision gets all traffic. Empty if [`Deploy::canary`] describes them.
    pub steps: Vec<RolloutStep>,
    pub autoscale: Option<Autoscale>,
    /// A check on the replica's node, which replaces the request to [`Ready::path`].
    pub ready_check: Option<ReadyCheck>,
    /// The service named in gRPC health checks. Empty for the server as a whole.
    pub health_service: String,
    pub traffic: TrafficSettings,
    /// What gateways compare with the previous revision, to detect a regression.
    pub watch: WatchSettings,
    /// The requests that the new revision must answer well in each step that gives it traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_requests: Option<u32>,
    /// The number of captured requests that are replayed before the revision gets traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replay: Option<u32>,
    /// The share of the replay's compared answers that may change, in thousandths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_changed_permille: Option<u16>,
    /// Set if the command publishes the model elsewhere and exits, instead of serving it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publish>,
    /// The adapters that a request to `/v1` can name. In a revision, `None` stands for all `model://`
    /// inputs, as in release 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adapters: Option<Vec<Name>>,
}

/// The limits of a command that publishes a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The timeout for each attempt.
    pub timeout: DurationMs,
    /// How long the next command waits for one on an unreachable node.
    pub lease: DurationMs,
}

impl ServingOptions {
    /// Returns whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// One step of a rollout. A blue-green step has neither a weight nor mirrored traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStep {
    /// The new revision's traffic share in thousandths, from 0 to 999.
    pub weight_permille: u16,
    /// The share of requests that is copied to the new revision, whose responses are discarded.
    pub mirror_permille: u16,
    /// How long the rollout stays at this step.
    pub hold: DurationMs,
    /// The role that must promote the revision to the next step.
    pub approval: Option<ApproverRole>,
}

impl RolloutStep {
    /// Returns whether the new revision gets requests, or copies of them, in this step.
    pub fn has_traffic(&self) -> bool {
        self.weight_permille > 0 || self.mirror_permille > 0
    }
}

/// Scales the number of replicas with the load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscale {
    /// The least number of replicas. With 0, gateways hold requests while a replica starts.
    pub min: u32,
    pub max: u32,
    /// The number of concurrent requests that one replica should have.
    pub target_concurrency: u32,
    /// How long the load must stay lower before replicas are stopped, or [`Autoscale::NEVER`].
    pub scale_down_after: DurationMs,
}

impl Autoscale {
    /// The value of `scale-down-after: never`.
    pub const NEVER: DurationMs = DurationMs(u64::MAX);

    /// Returns whether idle replicas stay until other work needs their resources.
    pub fn stays_loaded(&self) -> bool {
        self.scale_down_after == Self::NEVER
    }
}

/// A readiness check that the replica's agent performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadyCheck {
    /// A shell command that exits with 0 in the replica's environment.
    Exec(String),
    /// A file that the replica creates, relative to its working directory.
    File(String),
    /// Text that appears in the replica's output.
    Log(String),
}
