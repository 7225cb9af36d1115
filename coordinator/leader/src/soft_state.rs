//! The leader's soft state: in-memory data that is not replicated, and that agents report again
//! after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use prost::Message as _;
use runyard_proto::agent::{
    NodeHealth, Report, RevisionReport, ToAgent, UpgradeReport, WorkerReport,
};
use runyard_proto::v1::{Device, DeviceSample};
use runyard_scheduler::{Demand, QueueMemory};
use runyard_state::State;
use runyard_state::entity::Liveness;
use runyard_types::{Digest, NodeName, ProjectName, WorkerKey};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::gpu_samples::GpuTrends;
use crate::input_locations::InputLocations;
use crate::node_timeouts::NodeTimeouts;
pub use crate::serving_memory::RevisionKey;
use crate::serving_memory::ServingMemory;

/// The channel for messages to an agent. Messages are boxed because the channel preallocates 32
/// slots.
pub type SessionSender = mpsc::Sender<Box<ToAgent>>;

/// A handle to a node's open session.
#[derive(Debug, Clone)]
pub struct SessionHandle {
    pub id: u64,
    pub send: SessionSender,
    pub capabilities: AgentCapabilities,
}

/// Optional agent features that older agents lack.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgentCapabilities {
    /// The agent can fingerprint the contents of a mount.
    pub survey: bool,
    /// The agent can give users interactive access to its workers.
    pub enter: bool,
    /// The agent can upgrade itself to another binary.
    pub upgrade: bool,
    /// The agent can probe connectivity to other nodes.
    pub meet: bool,
    /// The agent can keep a fork's workers out of the caches that other runs read.
    pub cache_scopes: bool,
    /// The agent supports version 2 of the pipeline file, the keys that were added with it, and git
    /// lookups.
    pub new_pipelines: bool,
}

/// The state of a node's connection. Times are on the [`LeaderSoftState::age_ms`] clock.
#[derive(Debug)]
struct AgentConnection {
    session: Option<SessionHandle>,
    last_seen_ms: u64,
    /// When the last session closed without a successor. `None` while a session is open.
    reset_ms: Option<u64>,
    /// Whether the agent has sent a hello since its last session was opened.
    has_sent_hello: bool,
    /// The latest device report. Stored encoded, because that takes a quarter of the memory and it
    /// is rarely read.
    devices: Vec<u8>,
    trends: GpuTrends,
    /// Expiry time of the certificate that opened the session.
    certificate_until_ms: u64,
    /// Sorted fingerprints of the CAs that the agent trusts. Empty if the agent cannot learn of
    /// other CAs.
    authorities: Vec<String>,
    /// Whether the agent was asked in this session to renew its certificate, which gives it the
    /// current CAs.
    was_asked_to_renew: bool,
    /// The host's health, as reported by the agent.
    health: NodeHealth,
    /// How far the node's clock is ahead of the leader's, as measured by the agent.
    clock_ahead_ms: i64,
}

/// Time within which agents reconnect after a leader change.
pub(crate) const RECONNECT_TIMEOUT_MS: u64 = 5_000;
/// Maximum number of orphans tracked per node. Further ones are listed only after some have been
/// stopped.
const ORPHANS_MAX: usize = 1_000;

#[derive(Debug, Default)]
struct SoftStateInner {
    connections: BTreeMap<NodeName, AgentConnection>,
    workers: BTreeMap<WorkerKey, WorkerReport>,
    revisions: BTreeMap<(RevisionKey, NodeName), RevisionReport>,
    next_session: u64,
    /// When each rate-limited operation last ran, by name.
    last_run_ms: BTreeMap<&'static str, u64>,
    /// Workers that a node has but the state does not know.
    orphans: BTreeMap<NodeName, BTreeSet<WorkerKey>>,
    /// The projects whose work each node has run during this leadership. Data from that work may
    /// still be in transit.
    grants: BTreeSet<(NodeName, ProjectName)>,
    /// What the last scheduling pass left for the next one.
    queue_memory: QueueMemory,
    input_locations: InputLocations,
    serving: ServingMemory,
}

impl SoftStateInner {
    /// Returns a node's connection state, creating it if the node has not been seen yet.
    fn connection(&mut self, node: &NodeName, now_ms: u64) -> &mut AgentConnection {
        self.connections.entry(node.clone()).or_insert_with(|| AgentConnection {
            session: None,
            last_seen_ms: now_ms,
            reset_ms: None,
            has_sent_hello: false,
            devices: Vec::new(),
            trends: GpuTrends::default(),
            certificate_until_ms: 0,
            authorities: Vec::new(),
            was_asked_to_renew: false,
            health: NodeHealth::default(),
            clock_ahead_ms: 0,
        })
    }
}

/// How long a node has been silent or disconnected, for the liveness monitor.
#[derive(Debug, Clone, Copy)]
pub struct NodeSilence {
    pub silent_ms: u64,
    /// Time since the session closed, if none is open.
    pub reset_ms: Option<u64>,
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
    pub reports: watch::Sender<u64>,
}

impl Default for LeaderSoftState {
    fn default() -> Self {
        Self::new()
    }
}

impl LeaderSoftState {
    pub fn new() -> Self {
        let started = Instant::now();
        Self::by(move || started.elapsed().as_millis() as u64)
    }

    /// Creates soft state with a custom clock. `age_ms` must be monotonic.
    pub fn by(age_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let age = LeaderClock(Box::new(age_ms));
        let timeouts = NodeTimeouts::DEFAULT;
        Self { inner: Mutex::default(), age, timeouts, reports: watch::Sender::new(0) }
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
    pub fn age_ms(&self) -> u64 {
        self.age.0()
    }

    fn with_inner<T>(&self, f: impl FnOnce(&mut SoftStateInner) -> T) -> T {
        f(&mut self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    /// Records a node's hello as a sign of life, because the state marks the node ready before its
    /// session is open. This counts only once per session, so that a node whose hellos are
    /// repeatedly rejected does not appear alive.
    pub fn record_hello(&self, node: &NodeName) {
        let now_ms = self.age_ms();
        self.with_inner(|inner| {
            let connection = inner.connection(node, now_ms);
            if !std::mem::replace(&mut connection.has_sent_hello, true) {
                connection.last_seen_ms = now_ms;
                connection.reset_ms = None;
            }
        });
    }

    /// Opens a session, replacing any older session of the node, and returns its ID.
    pub fn open_session(
        &self,
        node: &NodeName,
        sender: SessionSender,
        capabilities: AgentCapabilities,
    ) -> u64 {
        let now_ms = self.age_ms();
        let id = self.with_inner(|inner| {
            inner.next_session += 1;
            let id = inner.next_session;

            let connection = inner.connection(node, now_ms);
            connection.session = Some(SessionHandle { id, send: sender, capabilities });
            connection.last_seen_ms = now_ms;
            connection.reset_ms = None;
            connection.has_sent_hello = false;

            // Drop the gateway's old reports. Its current status is the first thing that it sends.
            inner.revisions.retain(|(_, gateway), _| gateway != node);
            id
        });

        // Queued tasks may now be placed on the node.
        self.notify();
        id
    }

    /// Returns those of `nodes` that have no open session.
    pub(crate) fn absent<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeName>,
    ) -> Vec<&'a NodeName> {
        self.with_inner(|inner| {
            let has_session = |node: &NodeName| {
                inner.connections.get(node).is_some_and(|connection| connection.session.is_some())
            };
            nodes.filter(|node| !has_session(node)).collect()
        })
    }

    /// Returns the nodes with an open session whose agent cannot run all kinds of workers.
    pub(crate) fn old_agents(&self) -> Vec<(NodeName, AgentCapabilities)> {
        self.with_inner(|inner| {
            let old_agents = inner.connections.iter().filter_map(|(node, connection)| {
                let capabilities = connection.session.as_ref()?.capabilities;
                (!capabilities.cache_scopes || !capabilities.new_pipelines)
                    .then(|| (node.clone(), capabilities))
            });
            old_agents.collect()
        })
    }

    /// Records that a session has closed, unless another one has replaced it.
    pub fn close_session(&self, node: &NodeName, id: u64) {
        let now_ms = self.age_ms();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node)
                && connection.session.as_ref().is_some_and(|session| session.id == id)
            {
                connection.session = None;
                connection.reset_ms = Some(now_ms);
            }
        });
    }

    /// Records the expiry time of the certificate of a node's session, and the CAs that its agent
    /// trusts.
    pub fn record_session_certificate(
        &self,
        node: &NodeName,
        until_ms: u64,
        mut authorities: Vec<String>,
    ) {
        authorities.sort();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.certificate_until_ms = until_ms;
                connection.authorities = authorities;
                connection.was_asked_to_renew = false;
            }
        });
    }

    /// Returns the expiry time of the certificate of a node's session, or 0 if no session is open.
    pub fn certificate_until_ms(&self, node: &NodeName) -> u64 {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some());
            connection.map_or(0, |connection| connection.certificate_until_ms)
        })
    }

    /// Returns the CAs that a node's agent trusts, or `None` if no session is open.
    pub fn authorities(&self, node: &NodeName) -> Option<Vec<String>> {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some())?;
            Some(connection.authorities.clone())
        })
    }

    /// Returns up to `max` agents whose trusted CAs differ from `authorities` and that have not
    /// been asked to renew in their current session. Marks them as asked.
    pub fn select_agents_for_renewal(
        &self,
        authorities: &[String],
        max: usize,
    ) -> Vec<SessionSender> {
        self.with_inner(|inner| {
            let outdated = inner.connections.values_mut().filter(|connection| {
                !connection.was_asked_to_renew
                    && !connection.authorities.is_empty()
                    && connection.authorities != authorities
            });
            let senders = outdated.filter_map(|connection| {
                let sender = connection.session.as_ref()?.send.clone();
                // If the agent's channel is full, leave it to be asked later, because its session
                // may last for weeks.
                connection.was_asked_to_renew = sender.capacity() > 0;
                connection.was_asked_to_renew.then_some(sender)
            });
            senders.take(max).collect()
        })
    }

    pub fn session(&self, node: &NodeName) -> Option<SessionHandle> {
        self.with_inner(|inner| inner.connections.get(node)?.session.clone())
    }

    /// Returns the node's session. Shortly after a leader change, waits for the node to reconnect.
    pub async fn wait_for_session(&self, node: &NodeName) -> Option<SessionHandle> {
        let mut reports = self.reports.subscribe();
        loop {
            let session = self.session(node);
            let remaining_ms = RECONNECT_TIMEOUT_MS.saturating_sub(self.age_ms());
            if session.is_some() || remaining_ms == 0 {
                return session;
            }
            // The next iteration detects both a change and a timeout.
            let _ = timeout(Duration::from_millis(remaining_ms), reports.changed()).await;
        }
    }

    /// Records a heartbeat. Returns `false` if `session_id` is not the node's open session.
    pub fn record_heartbeat(&self, node: &NodeName, session_id: u64) -> bool {
        let now_ms = self.age_ms();
        self.with_inner(|inner| match inner.connections.get_mut(node) {
            Some(connection)
                if connection.session.as_ref().is_some_and(|session| session.id == session_id) =>
            {
                connection.last_seen_ms = now_ms;
                true
            }
            _ => false,
        })
    }

    /// Records a heartbeat that reached a coordinator that is confirmed to still be the leader.
    /// Returns `false` if the node must send a new hello. That includes a lost node, whose work may
    /// have been replaced.
    pub fn record_confirmed_heartbeat(&self, state: &State, node: &NodeName, session: u64) -> bool {
        let is_lost = state.nodes.get(node).is_none_or(|node| node.liveness == Liveness::Lost);
        !is_lost && self.record_heartbeat(node, session)
    }

    /// Returns how long ago a node was last seen, or `None` if this leader has never seen it.
    pub fn silence(&self, node: &NodeName) -> Option<NodeSilence> {
        let now_ms = self.age_ms();
        self.with_inner(|inner| {
            let connection = inner.connections.get(node)?;
            Some(NodeSilence {
                silent_ms: now_ms.saturating_sub(connection.last_seen_ms),
                reset_ms: connection.reset_ms.map(|closed_ms| now_ms.saturating_sub(closed_ms)),
            })
        })
    }

    pub fn set_health(&self, node: &NodeName, health: NodeHealth) {
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.health = health;
            }
        });
    }

    pub fn set_clock(&self, node: &NodeName, ahead_ms: i64) {
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.clock_ahead_ms = ahead_ms;
            }
        });
    }

    /// Returns how far a node's clock is ahead of the leader's, or 0 if no session is open.
    pub fn clock_ahead_ms(&self, node: &NodeName) -> i64 {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some());
            connection.map_or(0, |connection| connection.clock_ahead_ms)
        })
    }

    /// Describes the largest users of a node's full disk, across all projects. Empty if the disk is
    /// not full.
    pub fn disk_owners(&self, node: &NodeName) -> String {
        self.with_inner(|inner| {
            let connection = inner.connections.get(node);
            connection.map(|connection| connection.health.owners.clone()).unwrap_or_default()
        })
    }

    /// Returns the agent's report on its last upgrade request.
    pub fn upgrade(&self, node: &NodeName) -> Option<UpgradeReport> {
        self.with_inner(|inner| inner.connections.get(node)?.health.upgrade.clone())
    }

    pub fn set_devices(&self, node: &NodeName, devices: Vec<Device>) {
        let report = Report { devices, ..Report::default() };
        let encoded = report.encode_to_vec();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.devices = encoded;
                connection.trends.take(&report.devices);
            }
        });
    }

    /// Returns a device's recent samples under its current worker, oldest first.
    pub fn trend(&self, node: &NodeName, device: &str) -> Vec<DeviceSample> {
        let samples = |connection: &AgentConnection| connection.trends.of(device);
        self.with_inner(|inner| inner.connections.get(node).map(samples).unwrap_or_default())
    }

    pub fn devices(&self, node: &NodeName) -> Vec<Device> {
        let encoded = self.with_inner(|inner| Some(inner.connections.get(node)?.devices.clone()));
        // Decoding cannot fail, because `set_devices` encoded it.
        encoded.and_then(|encoded| Report::decode(&*encoded).ok()).unwrap_or_default().devices
    }

    pub(crate) fn set_worker_report(&self, key: WorkerKey, report: WorkerReport) {
        self.with_inner(|inner| {
            // Phases only advance: a stale report must not erase a result.
            let is_stale =
                inner.workers.get(&key).is_some_and(|current| current.phase > report.phase);
            if !is_stale {
                inner.workers.insert(key, report);
            }
        });
    }

    /// Records that a node runs, or has run, work of a project.
    pub fn grant(&self, node: &NodeName, project: &ProjectName) {
        self.with_inner(|inner| {
            inner.grants.insert((node.clone(), project.clone()));
        });
    }

    pub fn is_granted(&self, node: &NodeName, project: &ProjectName) -> bool {
        self.with_inner(|inner| inner.grants.contains(&(node.clone(), project.clone())))
    }

    /// Returns the latest report on a worker.
    pub fn worker(&self, key: &WorkerKey) -> Option<WorkerReport> {
        self.with_inner(|inner| inner.workers.get(key).cloned())
    }

    /// Drops the reports of the workers that `keep` rejects.
    pub(crate) fn retain_worker_reports(&self, keep: impl Fn(&WorkerKey) -> bool) {
        self.with_inner(|inner| inner.workers.retain(|key, _| keep(key)));
    }

    /// Records a worker that a node has but the state does not know.
    pub(crate) fn add_orphan(&self, node: &NodeName, key: WorkerKey) {
        self.with_inner(|inner| {
            let orphans = inner.orphans.entry(node.clone()).or_default();
            if orphans.len() < ORPHANS_MAX {
                orphans.insert(key);
            }
        });
    }

    /// Records that an orphaned worker is gone.
    pub(crate) fn drop_orphan(&self, node: &NodeName, key: &WorkerKey) {
        self.with_inner(|inner| {
            if let Some(orphans) = inner.orphans.get_mut(node) {
                orphans.remove(key);
            }
        });
    }

    /// Forgets a node that was removed from the cluster.
    pub fn forget(&self, node: &NodeName) {
        self.with_inner(|inner| {
            inner.connections.remove(node);
            inner.orphans.remove(node);
            inner.serving.replicas_in_use.remove(node);
            inner.revisions.retain(|(_, gateway), _| gateway != node);
            inner.grants.retain(|(owner, _)| owner != node);
        });
    }

    /// Clears a node's orphans, because its hello lists them all again.
    pub fn clear_orphans(&self, node: &NodeName) {
        self.with_inner(|inner| drop(inner.orphans.remove(node)));
    }

    pub fn orphans(&self, node: &NodeName) -> BTreeSet<WorkerKey> {
        self.with_inner(|inner| inner.orphans.get(node).cloned().unwrap_or_default())
    }

    /// Returns the projects whose work the node has run.
    pub fn projects(&self, node: &NodeName) -> Vec<ProjectName> {
        self.with_inner(|inner| {
            let grants = inner.grants.iter().filter(|(owner, _)| owner == node);
            grants.map(|(_, project)| project.clone()).collect()
        })
    }

    /// Drops the reports of the revisions that `keep` rejects.
    pub(crate) fn retain_revision_reports(&self, keep: impl Fn(&RevisionKey) -> bool) {
        self.with_inner(|inner| inner.revisions.retain(|(key, _), _| keep(key)));
        self.serving(|memory| memory.needed.retain(|key, _| keep(key)));
    }

    pub(crate) fn serving<T>(&self, f: impl FnOnce(&mut ServingMemory) -> T) -> T {
        self.with_inner(|inner| f(&mut inner.serving))
    }

    /// Records the addresses of the replicas that a node's gateway uses.
    pub fn set_replicas_in_use(&self, node: &NodeName, addresses: Vec<String>) {
        let addresses = addresses.into_iter().collect();
        self.serving(|memory| memory.replicas_in_use.insert(node.clone(), addresses));
    }

    pub(crate) fn set_revision_report(
        &self,
        node: &NodeName,
        key: RevisionKey,
        report: RevisionReport,
    ) {
        self.with_inner(|inner| drop(inner.revisions.insert((key, node.clone()), report)));
    }

    /// Returns every gateway's report on a revision.
    pub fn revision(&self, key: &RevisionKey) -> Vec<RevisionReport> {
        self.with_inner(|inner| {
            inner
                .revisions
                .iter()
                .filter(|((revision, _), _)| revision == key)
                .map(|(_, report)| report.clone())
                .collect()
        })
    }

    /// Returns the report on a revision that a node's gateway sent in its open session.
    pub(crate) fn node_revision_report(
        &self,
        node: &NodeName,
        key: &RevisionKey,
    ) -> Option<RevisionReport> {
        self.with_inner(|inner| {
            inner.connections.get(node)?.session.as_ref()?;
            inner.revisions.get(&(key.clone(), node.clone())).cloned()
        })
    }

    /// Records the large inputs that a worker has put into its node's cache.
    pub(crate) fn record_large_inputs(&self, node: &NodeName, inputs: &BTreeMap<String, u64>) {
        for (root, bytes) in inputs {
            let Ok(root) = Digest::parse(root) else { continue };
            self.with_inner(|inner| inner.input_locations.record(node, root, *bytes));
        }
    }

    /// Makes `demands` prefer the nodes that have their large inputs.
    pub(crate) fn prefer_input_nodes(&self, state: &State, demands: &mut [Demand]) {
        self.with_inner(|inner| inner.input_locations.prefer(state, demands));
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
        let now_ms = self.age_ms();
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

    pub fn notify(&self) {
        self.reports.send_modify(|count| *count += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f28_out_of_order_worker_report_does_not_erase_result() {
        use runyard_proto::agent::{Phase, Result};
        let live = LeaderSoftState::new();
        let key = WorkerKey::parse(&ProjectName::default_project(), "a-1/b.1:0").expect("a key");
        let result = Some(Result { succeeded: true, ..Result::default() });
        let at = |phase: Phase, result| WorkerReport {
            phase: phase.into(),
            result,
            ..WorkerReport::default()
        };
        live.set_worker_report(key.clone(), at(Phase::Finished, result));
        live.set_worker_report(key.clone(), at(Phase::Running, None));
        assert!(live.worker(&key).expect("known").result.is_some());
        live.set_worker_report(key.clone(), at(Phase::Released, None));
        assert_eq!(live.worker(&key).expect("known").phase, Phase::Released as i32);
    }

    #[tokio::test]
    async fn f12_new_leader_waits_for_node_session_until_reconnect_timeout() {
        let (live, node) = (LeaderSoftState::by(|| 0), "n1".parse().expect("a name"));
        let comes = async {
            live.notify();
            tokio::task::yield_now().await;
            live.open_session(&node, mpsc::channel(1).0, AgentCapabilities::default())
        };
        let (met, id) = tokio::join!(biased; live.wait_for_session(&node), comes);
        assert_eq!(met.expect("it has come").id, id);
        let late = LeaderSoftState::by(|| RECONNECT_TIMEOUT_MS);
        assert!(late.wait_for_session(&node).await.is_none(), "it would have come by now");
    }

    #[test]
    fn reports_of_finished_revisions_are_pruned() {
        let live = LeaderSoftState::new();
        let node: NodeName = "n1".parse().expect("a name");
        let key = |number| {
            let deployment = "digits".parse().expect("a name");
            (ProjectName::default_project(), deployment, number)
        };
        for number in 1..=3 {
            live.set_revision_report(&node, key(number), RevisionReport::default());
        }
        live.retain_revision_reports(|(_, _, number)| *number == 3);
        let left = |number| live.revision(&key(number)).len();
        assert_eq!((left(1), left(2), left(3)), (0, 0, 1));
    }
}
