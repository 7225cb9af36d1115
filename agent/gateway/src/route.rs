//! The types exchanged between the daemon and the gateway: routes and reports.

use runyard_types::{DeploymentName, ProjectName, TaskKey};

/// The routing configuration of one deployment: all revisions that have or may get traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revisions: Vec<RouteRevision>,
    /// Revisions up to this number were rolled back and get no traffic, except for `serving`.
    pub latch: u32,
    /// The revision that gets the remaining traffic and is the rollback target. During a canary it
    /// is the stable revision. Otherwise it is the previous revision, for as long as its replicas
    /// are kept warm.
    pub serving: u32,
    /// How long in-flight requests may continue after their revision has lost its traffic.
    pub drain_ms: u64,
}

/// A revision of a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteRevision {
    pub number: u32,
    /// The revision's share of requests in thousandths, once it is ready.
    pub weight_permille: u32,
    pub replicas: Vec<Replica>,
    pub ready: ReadinessProbe,
    /// The previous revision's request count. With `baseline_errors`, it gives the error rate that
    /// this revision is compared with when it serves alone.
    pub baseline_requests: u64,
    pub baseline_errors: u64,
}

/// A serving process of a revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    pub task: TaskKey,
    /// `host:port`.
    pub address: String,
}

/// The checks that a revision must pass before it gets traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadinessProbe {
    /// The path polled with GET until it returns 2xx. If empty, `/` is polled and any status below
    /// 500 passes.
    pub path: String,
    /// Timeout for all replicas to become ready, counted from the placement of the first. 0 means
    /// no limit.
    pub within_ms: u64,
    /// Warm-up requests sent to each replica before any client request, as one JSON object per
    /// line. `path` is required. The optional keys are `method` (default: POST with a body,
    /// otherwise GET), `headers`, `body` (a string is sent as is, anything else as JSON) and
    /// `expect_status` (default: any 2xx).
    pub warm_up: Vec<u8>,
}

/// A gateway's report on one revision. Counters are totals since the gateway started, not deltas.
#[derive(Debug, Clone, PartialEq)]
pub struct RevisionReport {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    /// All replicas have been ready at the same time, and at least one is ready now.
    pub ready: bool,
    /// The number of replicas that are ready now.
    pub ready_replicas: u32,
    /// Why the revision is not ready, or the error of the last failed attempt. Empty if there is
    /// neither.
    pub detail: String,
    /// The revision did not become ready within its timeout, or later became unreachable for that
    /// long.
    pub failed: bool,
    pub requests: u64,
    /// Counts 5xx responses, connection resets, timeouts, responses with `x-runyard-error: 1` and
    /// negative feedback. 429 is not an error.
    pub errors: u64,
    /// The errors that no client saw, because a retry on another replica succeeded.
    pub rescued: u64,
    /// Requests whose response is not yet complete.
    pub in_flight: u64,
    /// The revision may be stopped: it gets no traffic, and either has nothing in flight or has
    /// exceeded its drain timeout. A revision that appears in no report also has nothing in flight.
    pub drained: bool,
    /// Histogram of the time to first byte, with one count per bucket of
    /// [`crate::LATENCY_BUCKETS_MS`] and a final overflow bucket.
    pub latency: Vec<u64>,
    /// The error monitor's evidence against the revision, as an e-value. 1 means no evidence.
    pub e_value: f64,
    /// This gateway, or an earlier one on this host, rolled the revision back. Set after the
    /// rollback has been written to disk, or the write has failed.
    pub rolled_back: bool,
    pub reason: String,
    /// Requests for which the client saw an error before the rollback.
    pub affected: u64,
}
