//! The agents' sessions and heartbeats.

use std::time::Duration;

use runyard_proto::agent::{Hello, NodeHealth, ToAgent};
use runyard_state::State;
use runyard_state::entity::Liveness;
use runyard_types::NodeName;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{LeaderSoftState, SoftStateInner};
use crate::gpu_samples::GpuTrends;

/// Time within which agents reconnect after a leader change.
pub(crate) const RECONNECT_TIMEOUT_MS: u64 = 5_000;

/// The channel for messages to an agent. Messages are boxed because the channel preallocates 32
/// slots.
pub type SessionSender = mpsc::Sender<Box<ToAgent>>;

/// A handle to a node's open session.
#[derive(Debug, Clone)]
pub struct SessionHandle {
    pub id: u64,
    pub sender: SessionSender,
    /// Whether the agent accepts an order to switch to another binary.
    pub upgrades_itself: bool,
}

/// The state of a node's connection. Times are on the [`LeaderSoftState::leadership_age_ms`] clock.
#[derive(Debug)]
pub(super) struct AgentConnection {
    pub(super) session: Option<SessionHandle>,
    last_seen_ms: u64,
    /// When the last session closed without a successor. `None` while a session is open.
    closed_at_ms: Option<u64>,
    /// Whether the agent has sent a hello since its last session was opened.
    has_sent_hello: bool,
    /// The latest device report. Stored encoded, because that takes a quarter of the memory and it
    /// is rarely read.
    pub(super) encoded_devices: Vec<u8>,
    pub(super) gpu_trends: GpuTrends,
    /// Expiry time of the certificate that opened the session.
    pub(super) certificate_until_ms: u64,
    /// Sorted fingerprints of the CAs that the agent trusts. Empty if the agent cannot learn of
    /// other CAs.
    pub(super) authorities: Vec<String>,
    /// Whether the agent was asked in this session to renew its certificate, which gives it the
    /// current CAs.
    pub(super) was_asked_to_renew: bool,
    /// The host's health, as reported by the agent.
    pub(super) health: NodeHealth,
    /// How far the node's clock is ahead of the leader's, as measured by the agent.
    pub(super) clock_ahead_ms: i64,
}

impl SoftStateInner {
    /// Returns a node's connection state, creating it if the node has not been seen yet.
    fn connection(&mut self, node: &NodeName, now_ms: u64) -> &mut AgentConnection {
        self.connections.entry(node.clone()).or_insert_with(|| AgentConnection {
            session: None,
            last_seen_ms: now_ms,
            closed_at_ms: None,
            has_sent_hello: false,
            encoded_devices: Vec::new(),
            gpu_trends: GpuTrends::default(),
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
    pub disconnected_ms: Option<u64>,
}

impl LeaderSoftState {
    /// Records a node's hello as a sign of life, because the state marks the node ready before its
    /// session is open. This counts only once per session, so that a node whose hellos are
    /// repeatedly rejected does not appear alive.
    pub fn record_hello(&self, node: &NodeName) {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| {
            let connection = inner.connection(node, now_ms);
            if !std::mem::replace(&mut connection.has_sent_hello, true) {
                connection.last_seen_ms = now_ms;
                connection.closed_at_ms = None;
            }
        });
    }

    /// Opens a session, replacing any older session of the node, and returns its ID.
    pub fn open_session(&self, node: &NodeName, sender: SessionSender, hello: &Hello) -> u64 {
        let now_ms = self.leadership_age_ms();
        let id = self.with_inner(|inner| {
            inner.next_session += 1;
            let id = inner.next_session;

            let connection = inner.connection(node, now_ms);
            connection.session =
                Some(SessionHandle { id, sender, upgrades_itself: hello.upgrades });
            connection.last_seen_ms = now_ms;
            connection.closed_at_ms = None;
            connection.has_sent_hello = false;

            // Drop the gateway's old reports. Its current status is the first thing that it sends.
            inner.revisions.retain(|(_, gateway), _| gateway != node);
            id
        });

        // Queued tasks may now be placed on the node.
        self.wake_controllers();
        id
    }

    /// Records that a session has closed, unless another one has replaced it.
    pub fn close_session(&self, node: &NodeName, id: u64) {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node)
                && connection.session.as_ref().is_some_and(|session| session.id == id)
            {
                connection.session = None;
                connection.closed_at_ms = Some(now_ms);
            }
        });
    }

    pub fn session(&self, node: &NodeName) -> Option<SessionHandle> {
        self.with_inner(|inner| inner.connections.get(node)?.session.clone())
    }

    /// Returns the node's session. Shortly after a leader change, waits for the node to reconnect.
    pub async fn wait_for_session(&self, node: &NodeName) -> Option<SessionHandle> {
        let mut reports = self.report_counter.subscribe();
        loop {
            let session = self.session(node);
            let remaining_ms = RECONNECT_TIMEOUT_MS.saturating_sub(self.leadership_age_ms());
            if session.is_some() || remaining_ms == 0 {
                return session;
            }
            // The next iteration detects both a change and a timeout.
            let _ = timeout(Duration::from_millis(remaining_ms), reports.changed()).await;
        }
    }

    /// Returns those of `nodes` that have no open session.
    pub(crate) fn nodes_without_session<'a>(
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

    /// Records a heartbeat. Returns `false` if `session_id` is not the node's open session.
    pub fn record_heartbeat(&self, node: &NodeName, session_id: u64) -> bool {
        let now_ms = self.leadership_age_ms();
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
    pub fn record_confirmed_heartbeat(
        &self,
        state: &State,
        node: &NodeName,
        session_id: u64,
    ) -> bool {
        let is_lost = state.nodes.get(node).is_none_or(|node| node.liveness == Liveness::Lost);
        !is_lost && self.record_heartbeat(node, session_id)
    }

    /// Returns how long ago a node was last seen, or `None` if this leader has never seen it.
    pub fn silence(&self, node: &NodeName) -> Option<NodeSilence> {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| {
            let connection = inner.connections.get(node)?;
            Some(NodeSilence {
                silent_ms: now_ms.saturating_sub(connection.last_seen_ms),
                disconnected_ms: connection
                    .closed_at_ms
                    .map(|closed_ms| now_ms.saturating_sub(closed_ms)),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn f12_new_leader_waits_for_node_session_until_reconnect_timeout() {
        let (live, node) = (LeaderSoftState::with_clock(|| 0), "n1".parse().expect("a name"));
        let comes = async {
            live.wake_controllers();
            tokio::task::yield_now().await;
            live.open_session(&node, mpsc::channel(1).0, &Hello::default())
        };
        let (met, id) = tokio::join!(biased; live.wait_for_session(&node), comes);
        assert_eq!(met.expect("it has come").id, id);
        let late = LeaderSoftState::with_clock(|| RECONNECT_TIMEOUT_MS);
        assert!(late.wait_for_session(&node).await.is_none(), "it would have come by now");
    }
}
