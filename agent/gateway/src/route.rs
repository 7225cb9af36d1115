//! The types exchanged between the daemon and the gateway: routes and reports.
//!
//! Routes are stored as JSON, and the next release reads them, so a new field needs a serde default.

use std::time::Duration;

use runyard_evaluation::watch::FeedbackSums;
use runyard_types::{
    CaptureSettings, DeploymentName, Digest, DurationMs, ProjectName, TaskKey, TrafficSettings,
    WatchSettings,
};
use serde::{Deserialize, Serialize};

use crate::outcome::Outcomes;

/// The routing configuration of one deployment: all revisions that have or may get traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revisions: Vec<RouteRevision>,
    /// Revisions up to this number were rolled back and get no traffic, except for the fallback.
    pub rolled_back_through: u32,
    /// The revision that gets the remaining traffic and is the rollback target. During a canary it
    /// is the stable revision. Otherwise it is the previous revision, for as long as its replicas
    /// are kept warm.
    pub fallback_revision: u32,
    /// How long in-flight requests may continue after their revision has lost its traffic.
    pub drain_timeout_ms: u64,
    /// Requests need one of `keys`. If that list is empty, all requests are refused.
    pub requires_key: bool,
    /// `requires_key` does not apply at a gateway that only its own host can reach.
    #[serde(default)]
    pub is_open_on_loopback: bool,
    /// Feedback needs a key at a gateway that other hosts can reach, even without `requires_key`.
    #[serde(default)]
    pub labels_require_key: bool,
    pub keys: Vec<RouteKey>,
    /// The log index at which a user last disabled the keys, or 0. Indexes also grow across restores.
    #[serde(default)]
    pub keys_disabled_index: u64,
    /// The generation of the cluster that sent the route. Each restore starts a new one.
    #[serde(default)]
    pub generation: u64,
    /// Host names that select this deployment and no other.
    pub hosts: Vec<String>,
    /// The number of gateways, which share the false-alarm rate of automatic rollbacks.
    pub gateway_count: u32,
    /// The plain name is not this deployment's, so a request must name its project too.
    pub needs_project: bool,
    /// It gets the gRPC calls that name no deployment.
    pub is_grpc_default: bool,
    /// Entries `HOST/NAME@PROJECT`. That host name does not take the requests for that deployment.
    pub reserved_names: Vec<String>,
    /// What to record of the deployment's traffic.
    #[serde(default)]
    pub capture: Option<CaptureSettings>,
    /// The names that a request to `/v1` can write after the deployment's, as in `chat:acme`.
    #[serde(default)]
    pub adapters: Vec<String>,
}

/// An API key that may call a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteKey {
    pub name: String,
    /// The digest of the key's text.
    pub digest: Digest,
    pub rate: Option<RateLimit>,
    /// All routes of the project have the key, and share its rate limit.
    #[serde(default)]
    pub covers_project: bool,
}

/// The requests that a key may make per period at each gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    pub requests: u32,
    pub period: DurationMs,
}

/// A revision of a deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRevision {
    pub number: u32,
    /// The model version that it serves, for captured records.
    #[serde(default)]
    pub model: String,
    /// The revision's share of requests in thousandths, once it is ready.
    pub weight_permille: u32,
    pub replicas: Vec<Replica>,
    pub readiness_probe: ReadinessProbe,
    /// The previous revision's request count. With `baseline_errors`, it gives the error rate that
    /// this revision is compared with when it serves alone.
    pub baseline_requests: u64,
    pub baseline_errors: u64,
    /// The revision that this one is compared with, or 0.
    pub baseline_revision: u32,
    /// The share of requests that is copied to this revision, in thousandths.
    pub mirror_permille: u32,
    /// The replicas speak gRPC, and are probed with its health check.
    pub grpc: bool,
    /// The revision fails if a replica that was told to listen on loopback listens on all addresses.
    #[serde(default)]
    pub requires_loopback: bool,
    /// Replicas come and go. Requests wait while none is ready.
    pub autoscaled: bool,
    /// Its predecessor was stopped for it. The deployment's requests wait in its queue until it serves.
    #[serde(default)]
    pub is_awaited: bool,
    /// The requests that one replica should have, or 0 unless the revision is autoscaled.
    pub target_concurrency: u32,
    /// The most replicas that the autoscaler runs.
    pub replicas_max: u32,
    /// A replica waits for resources, so more may not come.
    pub lacks_capacity: bool,
    /// The revision is past its start, so one ready replica is enough.
    pub is_past_startup: bool,
    /// The rollout has not finished. A request may select the revision with `x-runyard-revision`.
    pub is_rolling_out: bool,
    /// The revision serves and has answered enough requests, so a short outage is not its fault.
    #[serde(default)]
    pub is_proven: bool,
    pub traffic: TrafficSettings,
    /// The statistical tests that compare this revision with `baseline_revision`.
    pub watch: WatchSettings,
    /// When it changes, the alarm is cleared and those tests start again.
    pub watch_epoch: u32,
    /// For how long after its first request a replica's times are not compared.
    pub watch_warm_up_ms: u64,
    /// The rollout's step. When it changes, [`RevisionReport::step_successes`] starts again.
    pub step: u32,
}

/// A serving process of a revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    pub task: TaskKey,
    /// `host:port`.
    pub address: String,
    #[serde(default)]
    pub path: ReplicaPath,
    /// The task's attempt, which changes when the replica is restarted.
    pub attempt: u32,
}

/// How the gateway connects to a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaPath {
    /// At its address.
    #[default]
    Direct,
    /// At this port of the gateway's own loopback address.
    Loopback(u16),
    /// Through the relay at `address`, whose node's key has the digest `key`.
    Relay { address: String, key: Digest },
}

/// The checks that a revision must pass before it gets traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessProbe {
    /// The path polled with GET until it returns 2xx. If empty, `/` is polled and any status below
    /// 500 passes.
    pub path: String,
    /// Timeout for all replicas to become ready, counted from the placement of the first. 0 means
    /// no limit.
    pub timeout_ms: u64,
    /// Warm-up requests sent to each replica before any client request, as one JSON object per
    /// line. `path` is required. The optional keys are `method` (default: POST with a body,
    /// otherwise GET), `headers`, `body` (a string is sent as is, anything else as JSON) and
    /// `expect_status` (default: any 2xx).
    pub warm_up: Vec<u8>,
    /// The service named in gRPC health checks. If empty, the whole server is checked.
    pub health_service: String,
    /// The replicas' agents have checked them, so they only have to accept connections.
    pub checked_by_agent: bool,
}

/// A gateway's report on one revision. Counters are totals since the gateway started, not deltas.
#[derive(Debug, Clone, PartialEq)]
pub struct RevisionReport {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    /// The revision is past its start, at least one replica is ready now, and it is not stalled.
    pub ready: bool,
    /// The number of replicas that are ready now.
    pub ready_replicas: u32,
    /// Why the revision is not ready, or the error of the last failed attempt. Empty if there is
    /// neither.
    pub detail: String,
    /// The revision did not become ready within its timeout, or later was unreachable for that
    /// long. A revision in rollout also fails if it is stalled (full, and completing no request)
    /// for that long.
    pub failed: bool,
    pub requests: u64,
    /// The requests that have ended.
    pub outcomes: Outcomes,
    pub recent: crate::RecentAnswers,
    /// The successes that are evidence for the revision, including mirrored copies. Previews,
    /// retries, redirects, health checks and marginal kinds of request are left out.
    pub watched_successes: u64,
    /// The part of `watched_successes` since the rollout's step changed.
    pub step_successes: u64,
    /// Counts 5xx responses, connection resets, timeouts, responses with `x-runyard-error: 1`, error
    /// events, scores that count as errors, and gRPC statuses and WebSocket closes that blame the
    /// server. 429 is not an error.
    pub errors: u64,
    /// The errors that no client saw, because a retry succeeded or the request was mirrored.
    pub hidden_errors: u64,
    /// Requests whose response is not yet complete.
    pub in_flight: u64,
    /// The revision may be stopped: it gets no traffic, and either has nothing in flight or has
    /// exceeded its drain timeout. A revision that appears in no report also has nothing in flight.
    pub drained: bool,
    /// Histogram of the time from a request's arrival to its first byte, with one count per bucket of
    /// [`crate::LATENCY_BUCKETS_MS`] and a final overflow bucket.
    pub latency: Vec<u64>,
    pub tokens: crate::tokens::TokenCounts,
    /// The error monitor's evidence against the revision, as an e-value. 1 means no evidence.
    pub e_value: f64,
    /// This gateway, or an earlier one on this host, rolled the revision back. Set after the
    /// rollback has been written to disk, or the write has failed.
    pub rolled_back: bool,
    pub rollback_reason: String,
    /// Requests for which the client saw an error before the rollback.
    pub affected_requests: u64,
    /// Requests in flight or waiting, without polls: the mean of about the last second, rounded up.
    /// It is at least the number that wait now, and at least 1 for two seconds after any request.
    pub concurrency: u32,
    /// Requests and mirrored copies for which the revision had no capacity. They are not errors.
    pub rejected: u64,
    /// Why a test crossed its threshold when there was no revision to roll back to.
    pub alarm: String,
    /// `alarm` says that the revision fails nearly all requests, where its predecessor did not.
    pub fails_nearly_all: bool,
    /// The epoch that `alarm` belongs to.
    pub watch_epoch: u32,
    /// The evidence of each watched quantity, such as latency or feedback.
    pub signals: Vec<WatchSignal>,
    /// The scores that it and its predecessor got while they split the traffic.
    pub feedback: Option<FeedbackSums>,
    /// One entry for each routed replica.
    pub replicas: Vec<ReplicaReport>,
}

/// A gateway's view of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    pub task: TaskKey,
    pub attempt: u32,
    /// It is in the rotation.
    pub ready: bool,
    /// Until it has first been ready: why its last probe failed, and the remedy.
    pub not_ready: String,
    /// Why it should be restarted. Normally empty.
    pub unhealthy: String,
    /// A restart would interrupt useful work.
    pub busy: bool,
    /// Its last probes got no connection, and it has made no progress since.
    pub unreachable: bool,
}

/// The state of one watched quantity.
#[derive(Debug, Clone, PartialEq)]
pub struct WatchSignal {
    /// `errors`, `latency`, `first-byte`, `feedback` or `field PATH`.
    pub name: String,
    /// The revision's observations that were counted.
    pub samples: u64,
    /// From 0 (none) to 1 (the alarm threshold).
    pub evidence: f64,
    pub detail: String,
    /// Why there is no usable sample although the revision has had traffic. Normally empty.
    pub blind_reason: String,
}

pub(crate) fn to_duration(duration: DurationMs) -> Duration {
    Duration::from_millis(duration.0)
}

pub(crate) fn to_ms(duration: Duration) -> DurationMs {
    DurationMs(duration.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Returns the name under which the gateway's files list a deployment.
pub(crate) fn qualified_name(project: &ProjectName, deployment: &DeploymentName) -> String {
    format!("{deployment}@{project}")
}
