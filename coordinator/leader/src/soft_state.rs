//! What the leader knows beyond the truth: it is told again by the agents after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use prost::Message as _;
use runyard_proto::agent::{
    NodeHealth, Report, RevisionReport, ToAgent, UpgradeReport, WorkerReport,
};
use runyard_proto::v1::{Device, DeviceSample};
use runyard_state::State;
use runyard_state::entity::Liveness;
use runyard_types::{DeploymentName, NodeName, ProjectName, WorkerKey};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::gpu_samples::GpuTrends;
use crate::node_timeouts::NodeTimeouts;

/// Where messages to an agent go. In a box, for a place is kept for each of 32 of them.
pub type SessionSender = mpsc::Sender<Box<ToAgent>>;

/// The open session of a node.
#[derive(Debug, Clone)]
pub struct SessionHandle {
    pub id: u64,
    pub send: SessionSender,
    pub capabilities: AgentCapabilities,
}

/// What an agent can do that older ones can't.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgentCapabilities {
    /// Say what a mount holds.
    pub survey: bool,
    /// Let users into its workers.
    pub enter: bool,
    /// Go on as another program.
    pub upgrade: bool,
    /// Look whether they reach each other.
    pub meet: bool,
}

/// What is known of a node's connection. Times are those of [`LeaderSoftState::age_ms`].
#[derive(Debug)]
struct AgentConnection {
    session: Option<SessionHandle>,
    heard_ms: u64,
    /// When the last session broke with none following; `None` while one is open.
    reset_ms: Option<u64>,
    /// It has said hello since its last session was opened.
    greeted: bool,
    /// What its driver told last, encoded: so it takes a quarter of the memory, and few ask for it.
    devices: Vec<u8>,
    trends: GpuTrends,
    /// When the certificate ends that the open session was begun with.
    certificate_until_ms: u64,
    /// Fingerprints of the authorities that the agent believes, sorted; none of one that learns of no other.
    authorities: Vec<String>,
    /// It was asked in this session to renew its certificate, so that it learns of others.
    is_to_renew: bool,
    /// How its agent says that the host is.
    health: NodeHealth,
    /// How far its clock is ahead of ours, as its agent finds.
    clock_ahead_ms: i64,
}

/// Once another coordinator leads, agents come to it within so long.
const RECONNECT_TIMEOUT_MS: u64 = 5_000;
/// Orphans of a node that are told apart; beyond, some must be stopped before others are listed.
const ORPHANS_MAX: usize = 1_000;

/// A revision of a deployment of a project.
pub type RevisionKey = (ProjectName, DeploymentName, u32);

#[derive(Debug, Default)]
struct SoftStateInner {
    contacts: BTreeMap<NodeName, AgentConnection>,
    workers: BTreeMap<WorkerKey, WorkerReport>,
    revisions: BTreeMap<(RevisionKey, NodeName), RevisionReport>,
    next_session: u64,
    /// When what costs much was last done, by its name.
    done_ms: BTreeMap<&'static str, u64>,
    /// Workers that a node has and nobody knows.
    orphans: BTreeMap<NodeName, BTreeSet<WorkerKey>>,
    /// Projects whose work a node has had since this process leads: what is left of it may still be on its way.
    grants: BTreeSet<(NodeName, ProjectName)>,
}

impl SoftStateInner {
    /// That of a node, which is new now if it was never heard.
    fn contact(&mut self, node: &NodeName, now_ms: u64) -> &mut AgentConnection {
        self.contacts.entry(node.clone()).or_insert_with(|| AgentConnection {
            session: None,
            heard_ms: now_ms,
            reset_ms: None,
            greeted: false,
            devices: Vec::new(),
            trends: GpuTrends::default(),
            certificate_until_ms: 0,
            authorities: Vec::new(),
            is_to_renew: false,
            health: NodeHealth::default(),
            clock_ahead_ms: 0,
        })
    }
}

/// Silence and reset of a node, as the liveness monitor sees them.
#[derive(Debug, Clone, Copy)]
pub struct NodeSilence {
    pub silent_ms: u64,
    /// Since the session broke, if none is open.
    pub reset_ms: Option<u64>,
}

/// Milliseconds since somebody leads, by a clock that only goes on.
struct LeaderClock(Box<dyn Fn() -> u64 + Send + Sync>);

impl fmt::Debug for LeaderClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0())
    }
}

/// The leader's memory.
#[derive(Debug)]
pub struct LeaderSoftState {
    inner: Mutex<SoftStateInner>,
    age: LeaderClock,
    timeouts: NodeTimeouts,
    /// Moves whenever a report came, so that reconcilers wake.
    pub reports: watch::Sender<u64>,
}

impl Default for LeaderSoftState {
    fn default() -> Self {
        Self::new()
    }
}

impl LeaderSoftState {
    pub fn new() -> Self {
        let begun = Instant::now();
        Self::by(move || begun.elapsed().as_millis() as u64)
    }

    /// The memory of a leader whose clock is not this machine's. `age_ms` never goes back.
    pub fn by(age_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let age = LeaderClock(Box::new(age_ms));
        let timeouts = NodeTimeouts::DEFAULT;
        Self { inner: Mutex::default(), age, timeouts, reports: watch::Sender::new(0) }
    }

    /// Replaces the default liveness timeouts.
    pub fn with_timeouts(self, timeouts: NodeTimeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// The liveness timeouts that this coordinator applies.
    pub fn timeouts(&self) -> NodeTimeouts {
        self.timeouts
    }

    /// For how long this process leads.
    pub fn age_ms(&self) -> u64 {
        self.age.0()
    }

    fn with<T>(&self, f: impl FnOnce(&mut SoftStateInner) -> T) -> T {
        f(&mut self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    /// Notes that a node says hello. The state calls it ready before its session is open, and it is not silent meanwhile. That
    /// counts once: one whose hellos are refused again and again is not there.
    pub fn record_hello(&self, node: &NodeName) {
        let now_ms = self.age_ms();
        self.with(|inner| {
            let contact = inner.contact(node, now_ms);
            if !std::mem::replace(&mut contact.greeted, true) {
                (contact.heard_ms, contact.reset_ms) = (now_ms, None);
            }
        });
    }

    /// Opens a session, taking over from an older one of the node.
    pub fn open_session(
        &self,
        node: &NodeName,
        send: SessionSender,
        capabilities: AgentCapabilities,
    ) -> u64 {
        let now_ms = self.age_ms();
        let id = self.with(|inner| {
            inner.next_session += 1;
            let id = inner.next_session;
            let contact = inner.contact(node, now_ms);
            contact.session = Some(SessionHandle { id, send, capabilities });
            contact.heard_ms = now_ms;
            contact.reset_ms = None;
            contact.greeted = false;
            // What its gateway did meanwhile it tells first of all.
            inner.revisions.retain(|(_, of), _| of != node);
            id
        });
        // What waits for a node may go there now.
        self.notify();
        id
    }

    /// Those of these nodes that have no open session.
    pub(crate) fn absent<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeName>,
    ) -> Vec<&'a NodeName> {
        self.with(|inner| {
            let has_session = |node: &NodeName| {
                inner.contacts.get(node).is_some_and(|contact| contact.session.is_some())
            };
            nodes.filter(|node| !has_session(node)).collect()
        })
    }

    /// Notes that a session broke, unless another has taken over.
    pub fn close_session(&self, node: &NodeName, id: u64) {
        let now_ms = self.age_ms();
        self.with(|inner| {
            if let Some(contact) = inner.contacts.get_mut(node)
                && contact.session.as_ref().is_some_and(|session| session.id == id)
            {
                contact.session = None;
                contact.reset_ms = Some(now_ms);
            }
        });
    }

    /// Notes until when the certificate holds with which a node has its session, and by which authorities its agent knows
    /// the group.
    pub fn note_certificate(&self, node: &NodeName, until_ms: u64, mut authorities: Vec<String>) {
        authorities.sort();
        self.with(|inner| {
            if let Some(contact) = inner.contacts.get_mut(node) {
                contact.certificate_until_ms = until_ms;
                contact.authorities = authorities;
                contact.is_to_renew = false;
            }
        });
    }

    /// Until when that certificate holds; 0 without an open session.
    pub fn certificate_until_ms(&self, node: &NodeName) -> u64 {
        self.with(|inner| {
            let contact = inner.contacts.get(node).filter(|contact| contact.session.is_some());
            contact.map_or(0, |contact| contact.certificate_until_ms)
        })
    }

    /// The authorities that the agent of a node believes; `None` without an open session.
    pub fn authorities(&self, node: &NodeName) -> Option<Vec<String>> {
        self.with(|inner| {
            let contact = inner.contacts.get(node).filter(|contact| contact.session.is_some())?;
            Some(contact.authorities.clone())
        })
    }

    /// Up to `max` agents that believe others than these, and were not asked in their session to renew; now they are.
    pub fn ask_to_renew(&self, authorities: &[String], max: usize) -> Vec<SessionSender> {
        self.with(|inner| {
            let behind = inner.contacts.values_mut().filter(|contact| {
                !contact.is_to_renew
                    && !contact.authorities.is_empty()
                    && contact.authorities != authorities
            });
            let asked = behind.filter_map(|contact| {
                let send = contact.session.as_ref()?.send.clone();
                // One that is too busy to hear it is asked another time: its session may last for weeks.
                contact.is_to_renew = send.capacity() > 0;
                contact.is_to_renew.then_some(send)
            });
            asked.take(max).collect()
        })
    }

    pub fn session(&self, node: &NodeName) -> Option<SessionHandle> {
        self.with(|inner| inner.contacts.get(node)?.session.clone())
    }

    /// The same for whoever needs it now: while others have just led, a node that is about to come back is waited for.
    pub async fn wait_for_session(&self, node: &NodeName) -> Option<SessionHandle> {
        let mut reports = self.reports.subscribe();
        loop {
            let session = self.session(node);
            let left_ms = RECONNECT_TIMEOUT_MS.saturating_sub(self.age_ms());
            if session.is_some() || left_ms == 0 {
                return session;
            }
            // What has changed is seen above, and so is that time is up.
            let _ = timeout(Duration::from_millis(left_ms), reports.changed()).await;
        }
    }

    /// Notes a sign of life; false if the node has no such session.
    pub fn record_heartbeat(&self, node: &NodeName, session: u64) -> bool {
        let now_ms = self.age_ms();
        self.with(|inner| match inner.contacts.get_mut(node) {
            Some(contact) if contact.session.as_ref().is_some_and(|open| open.id == session) => {
                contact.heard_ms = now_ms;
                true
            }
            _ => false,
        })
    }

    /// The same of a heartbeat that has reached a leader which still is one. False: the node is to say hello, and so is one
    /// that is taken for lost, for others may have the place of its work.
    pub fn confirms(&self, state: &State, node: &NodeName, session: u64) -> bool {
        let is_lost = state.nodes.get(node).is_none_or(|n| n.liveness == Liveness::Lost);
        !is_lost && self.record_heartbeat(node, session)
    }

    /// How long ago a node was heard; `None` if never since this process leads.
    pub fn silence(&self, node: &NodeName) -> Option<NodeSilence> {
        let now_ms = self.age_ms();
        self.with(|inner| {
            let contact = inner.contacts.get(node)?;
            Some(NodeSilence {
                silent_ms: now_ms.saturating_sub(contact.heard_ms),
                reset_ms: contact.reset_ms.map(|at| now_ms.saturating_sub(at)),
            })
        })
    }

    pub fn set_health(&self, node: &NodeName, health: NodeHealth) {
        self.with(|inner| {
            if let Some(contact) = inner.contacts.get_mut(node) {
                contact.health = health;
            }
        });
    }

    pub fn set_clock(&self, node: &NodeName, ahead_ms: i64) {
        self.with(|inner| {
            if let Some(contact) = inner.contacts.get_mut(node) {
                contact.clock_ahead_ms = ahead_ms;
            }
        });
    }

    /// How far a node's clock is ahead of ours; 0 also without an open session.
    pub fn clock_ahead_ms(&self, node: &NodeName) -> i64 {
        self.with(|inner| {
            let contact = inner.contacts.get(node).filter(|contact| contact.session.is_some());
            contact.map_or(0, |contact| contact.clock_ahead_ms)
        })
    }

    /// Who has the most of a node's full disk, whatever their project; empty if it is not full.
    pub fn disk_owners(&self, node: &NodeName) -> String {
        self.with(|inner| {
            let contact = inner.contacts.get(node);
            contact.map(|contact| contact.health.owners.clone()).unwrap_or_default()
        })
    }

    /// What a node's agent says of the last order to go on as another program.
    pub fn upgrade(&self, node: &NodeName) -> Option<UpgradeReport> {
        self.with(|inner| inner.contacts.get(node)?.health.upgrade.clone())
    }

    pub fn set_devices(&self, node: &NodeName, devices: Vec<Device>) {
        let report = Report { devices, ..Report::default() };
        let encoded = report.encode_to_vec();
        self.with(|inner| {
            if let Some(contact) = inner.contacts.get_mut(node) {
                contact.devices = encoded;
                contact.trends.take(&report.devices);
            }
        });
    }

    /// What a device has done of late for the worker that has it, the oldest first.
    pub fn trend(&self, node: &NodeName, device: &str) -> Vec<DeviceSample> {
        let of = |contact: &AgentConnection| contact.trends.of(device);
        self.with(|inner| inner.contacts.get(node).map(of).unwrap_or_default())
    }

    pub fn devices(&self, node: &NodeName) -> Vec<Device> {
        let told = self.with(|inner| Some(inner.contacts.get(node)?.devices.clone()));
        // It was encoded here.
        told.and_then(|told| Report::decode(&*told).ok()).unwrap_or_default().devices
    }

    pub(crate) fn set_worker(&self, key: WorkerKey, report: WorkerReport) {
        self.with(|inner| {
            // Reports go forward only: one that was overtaken must not erase a result.
            let overtaken = inner.workers.get(&key).is_some_and(|known| known.phase > report.phase);
            if !overtaken {
                inner.workers.insert(key, report);
            }
        });
    }

    /// Notes that a node has, or had, work of a project.
    pub fn grant(&self, node: &NodeName, project: &ProjectName) {
        self.with(|inner| {
            inner.grants.insert((node.clone(), project.clone()));
        });
    }

    pub fn is_granted(&self, node: &NodeName, project: &ProjectName) -> bool {
        self.with(|inner| inner.grants.contains(&(node.clone(), project.clone())))
    }

    /// What was last told of a worker.
    pub fn worker(&self, key: &WorkerKey) -> Option<WorkerReport> {
        self.with(|inner| inner.workers.get(key).cloned())
    }

    /// Forgets workers that are no longer of interest.
    pub(crate) fn retain_workers(&self, keep: impl Fn(&WorkerKey) -> bool) {
        self.with(|inner| inner.workers.retain(|key, _| keep(key)));
    }

    /// Notes a worker that a node has and nobody knows.
    pub(crate) fn add_orphan(&self, node: &NodeName, key: WorkerKey) {
        self.with(|inner| {
            let orphans = inner.orphans.entry(node.clone()).or_default();
            if orphans.len() < ORPHANS_MAX {
                orphans.insert(key);
            }
        });
    }

    /// Notes that nothing is left of a worker.
    pub(crate) fn drop_orphan(&self, node: &NodeName, key: &WorkerKey) {
        self.with(|inner| {
            if let Some(orphans) = inner.orphans.get_mut(node) {
                orphans.remove(key);
            }
        });
    }

    /// Forgets a node that is no longer part of the group.
    pub fn forget(&self, node: &NodeName) {
        self.with(|inner| {
            inner.contacts.remove(node);
            inner.orphans.remove(node);
            inner.revisions.retain(|(_, gateway), _| gateway != node);
            inner.grants.retain(|(owner, _)| owner != node);
        });
    }

    /// Forgets a node's: a hello names them all again.
    pub fn clear_orphans(&self, node: &NodeName) {
        self.with(|inner| drop(inner.orphans.remove(node)));
    }

    pub fn orphans(&self, node: &NodeName) -> BTreeSet<WorkerKey> {
        self.with(|inner| inner.orphans.get(node).cloned().unwrap_or_default())
    }

    /// Projects whose work the node has had.
    pub fn projects(&self, node: &NodeName) -> Vec<ProjectName> {
        self.with(|inner| {
            let own = inner.grants.iter().filter(|(owner, _)| owner == node);
            own.map(|(_, project)| project.clone()).collect()
        })
    }

    /// Forgets revisions that are no longer of interest.
    pub(crate) fn retain_revisions(&self, keep: impl Fn(&RevisionKey) -> bool) {
        self.with(|inner| inner.revisions.retain(|(key, _), _| keep(key)));
    }

    pub(crate) fn set_revision(&self, node: &NodeName, key: RevisionKey, report: RevisionReport) {
        self.with(|inner| drop(inner.revisions.insert((key, node.clone()), report)));
    }

    /// What each gateway says of a revision.
    pub fn revision(&self, key: &RevisionKey) -> Vec<RevisionReport> {
        self.with(|inner| {
            inner
                .revisions
                .iter()
                .filter(|((own, _), _)| own == key)
                .map(|(_, report)| report.clone())
                .collect()
        })
    }

    /// What the gateway of a node says of a revision in its open session.
    pub(crate) fn revision_at(&self, node: &NodeName, key: &RevisionKey) -> Option<RevisionReport> {
        self.with(|inner| {
            inner.contacts.get(node)?.session.as_ref()?;
            inner.revisions.get(&(key.clone(), node.clone())).cloned()
        })
    }

    /// Whether something costly was not done for so long; it is done now.
    pub(crate) fn is_due(&self, what: &'static str, every: Duration) -> bool {
        let (now_ms, every_ms) = (self.age_ms(), every.as_millis() as u64);
        self.with(|inner| {
            let done_ms = inner.done_ms.get(what);
            let due = done_ms.is_none_or(|at| now_ms.saturating_sub(*at) >= every_ms);
            if due {
                inner.done_ms.insert(what, now_ms);
            }
            due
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
    fn f28_a_report_that_was_overtaken_erases_no_result() {
        use runyard_proto::agent::{Phase, Result};
        let live = LeaderSoftState::new();
        let key = WorkerKey::parse(&ProjectName::default_project(), "a-1/b.1:0").expect("a key");
        let result = Some(Result { succeeded: true, ..Result::default() });
        let at = |phase: Phase, result| WorkerReport {
            phase: phase.into(),
            result,
            ..WorkerReport::default()
        };
        live.set_worker(key.clone(), at(Phase::Finished, result));
        live.set_worker(key.clone(), at(Phase::Running, None));
        assert!(live.worker(&key).expect("known").result.is_some());
        live.set_worker(key.clone(), at(Phase::Released, None));
        assert_eq!(live.worker(&key).expect("known").phase, Phase::Released as i32);
    }

    #[tokio::test]
    async fn f12_who_needs_a_node_waits_for_it_while_a_leader_is_new() {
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
    fn reports_of_revisions_that_are_over_are_forgotten() {
        let live = LeaderSoftState::new();
        let node: NodeName = "n1".parse().expect("a name");
        let key = |number| {
            let deployment: DeploymentName = "digits".parse().expect("a name");
            (ProjectName::default_project(), deployment, number)
        };
        for number in 1..=3 {
            live.set_revision(&node, key(number), RevisionReport::default());
        }
        live.retain_revisions(|(_, _, number)| *number == 3);
        let left = |number| live.revision(&key(number)).len();
        assert_eq!((left(1), left(2), left(3)), (0, 0, 1));
    }
}
