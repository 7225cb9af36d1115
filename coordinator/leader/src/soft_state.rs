//! The leader's soft state: in-memory data that is not replicated, and that agents report again
//! after a failover.

mod certificates;
mod gateways;
mod hosts;
mod inputs;
mod sessions;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use runyard_proto::agent::{InputPrefetch, RevisionReport, WorkerReport};
use runyard_scheduler::QueueMemory;
use runyard_types::{NodeName, ProjectName, WorkerKey};
use tokio::sync::watch;

use self::sessions::AgentConnection;
pub(crate) use self::sessions::RECONNECT_TIMEOUT_MS;
pub use self::sessions::{NodeSilence, SessionHandle, SessionSender};
use crate::input_locations::InputLocations;
use crate::input_sizes::InputSizes;
use crate::node_pool::NodePool;
use crate::node_timeouts::NodeTimeouts;
pub use crate::serving_memory::RevisionKey;
use crate::serving_memory::ServingMemory;
use crate::shared_shards::AwaitedShards;

/// How long a pool counts after its autoscaler's last report. A call of Slurm can take a minute.
const POOL_TIMEOUT_MS: u64 = 90_000;

#[derive(Debug, Default)]
struct SoftStateInner {
    connections: BTreeMap<NodeName, AgentConnection>,
    workers: BTreeMap<WorkerKey, WorkerReport>,
    /// When each worker was first reported as prepared.
    prepared_at_ms: BTreeMap<WorkerKey, u64>,
    revisions: BTreeMap<(RevisionKey, NodeName), RevisionReport>,
    next_session: u64,
    /// When each rate-limited operation last ran, by name.
    last_run_ms: BTreeMap<&'static str, u64>,
    /// Workers that a node has but the state does not know.
    orphans: BTreeMap<NodeName, BTreeSet<WorkerKey>>,
    /// The projects whose work each node has run during this leadership. Data from that work may
    /// still be in transit.
    project_grants: BTreeSet<(NodeName, ProjectName)>,
    /// What the last scheduling pass left for the next one.
    queue_memory: QueueMemory,
    input_locations: InputLocations,
    input_sizes: InputSizes,
    /// The replicas that autoscaled revisions have recently needed, and those that gateways use.
    serving: ServingMemory,
    /// Each autoscaler's last report and its time, by the ID of its token.
    pools: BTreeMap<String, (Arc<NodePool>, u64)>,
}

/// A monotonic clock of the milliseconds since this coordinator became leader.
struct LeaderClock(Box<dyn Fn() -> u64 + Send + Sync>);

impl fmt::Debug for LeaderClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0())
    }
}

/// The leader's in-memory state about agents, which is not replicated.
#[derive(Debug)]
pub struct LeaderSoftState {
    inner: Mutex<SoftStateInner>,
    age: LeaderClock,
    timeouts: NodeTimeouts,
    /// A counter that advances with every report, to wake the controllers.
    pub report_counter: watch::Sender<u64>,
    pub awaited_shards: AwaitedShards,
    /// What each node should download for waiting tasks, according to the last scheduling pass.
    input_prefetches: watch::Sender<BTreeMap<NodeName, InputPrefetch>>,
}

impl Default for LeaderSoftState {
    fn default() -> Self {
        Self::new()
    }
}

impl LeaderSoftState {
    pub fn new() -> Self {
        let started = Instant::now();
        Self::with_clock(move || started.elapsed().as_millis() as u64)
    }

    /// Creates soft state with a custom clock. `age_ms` must be monotonic.
    pub fn with_clock(age_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let age = LeaderClock(Box::new(age_ms));
        let timeouts = NodeTimeouts::DEFAULT;
        Self {
            inner: Mutex::default(),
            age,
            timeouts,
            report_counter: watch::Sender::new(0),
            awaited_shards: AwaitedShards::default(),
            input_prefetches: watch::Sender::new(BTreeMap::new()),
        }
    }

    /// Replaces the default liveness timeouts.
    pub fn with_timeouts(self, timeouts: NodeTimeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// Returns the liveness timeouts that this coordinator applies.
    pub fn timeouts(&self) -> NodeTimeouts {
        self.timeouts
    }

    /// Returns how long this coordinator has been the leader.
    pub fn leadership_age_ms(&self) -> u64 {
        self.age.0()
    }

    fn with_inner<T>(&self, f: impl FnOnce(&mut SoftStateInner) -> T) -> T {
        f(&mut self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    /// Forgets a node that was removed from the cluster.
    pub fn remove_node(&self, node: &NodeName) {
        self.with_inner(|inner| {
            inner.connections.remove(node);
            inner.orphans.remove(node);
            inner.input_locations.remove(node);
            inner.serving.replicas_in_use.remove(node);
            inner.revisions.retain(|(_, gateway), _| gateway != node);
            inner.project_grants.retain(|(owner, _)| owner != node);
        });
    }

    /// Records the report of the autoscaler with the token `token_id`.
    pub fn set_pool(&self, token_id: &str, pool: NodePool) {
        let report = (Arc::new(pool), self.leadership_age_ms());
        self.with_inner(|inner| inner.pools.insert(token_id.to_owned(), report));
    }

    /// Returns the pools whose autoscalers are running.
    pub fn pools(&self) -> Vec<Arc<NodePool>> {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| {
            inner.pools.retain(|_, (_, at_ms)| now_ms.saturating_sub(*at_ms) < POOL_TIMEOUT_MS);
            inner.pools.values().map(|(pool, _)| Arc::clone(pool)).collect()
        })
    }

    pub(crate) fn queue_memory(&self) -> QueueMemory {
        self.with_inner(|inner| inner.queue_memory.clone())
    }

    pub(crate) fn set_queue_memory(&self, memory: QueueMemory) {
        self.with_inner(|inner| inner.queue_memory = memory);
    }

    /// Rate-limits an expensive `operation`: returns `true`, and records it as done now, if it has
    /// not run for `interval`.
    pub(crate) fn is_due(&self, operation: &'static str, interval: Duration) -> bool {
        let now_ms = self.leadership_age_ms();
        let interval_ms = interval.as_millis() as u64;
        self.with_inner(|inner| {
            let last_run_ms = inner.last_run_ms.get(operation);
            let is_due =
                last_run_ms.is_none_or(|ran_ms| now_ms.saturating_sub(*ran_ms) >= interval_ms);
            if is_due {
                inner.last_run_ms.insert(operation, now_ms);
            }
            is_due
        })
    }

    /// Makes the next [`Self::is_due`] for `operation` return true.
    pub(crate) fn make_due(&self, operation: &'static str) {
        self.with_inner(|inner| inner.last_run_ms.remove(operation));
    }

    /// Wakes the controllers.
    pub fn wake_controllers(&self) {
        self.report_counter.send_modify(|count| *count += 1);
    }
}
