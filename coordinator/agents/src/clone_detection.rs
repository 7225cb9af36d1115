//! Detects two agents that share one node identity, as happens with a copied state directory or a
//! cloned image.
//!
//! After a restart, the agent presents a new process nonce and the old one never returns. Two live
//! processes instead keep taking the session over from each other.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use runyard_state::entity::Eligibility;
use runyard_state::{Command, SetEligibility};
use runyard_types::NodeName;

use crate::context::SessionContext;

/// The window in which alternations are counted.
const WINDOW_MS: u64 = 60_000;
/// Number of sessions that reveal a clone: A, B, A, B is three alternations.
const SESSIONS_TO_DETECT: usize = 4;

/// An agent process that opened a session, as described by its hello and its connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AgentProcess {
    pub(crate) nonce: u64,
    pub(crate) address: String,
    pub(crate) boot_id: String,
}

impl fmt::Display for AgentProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The boot ID is shown only to distinguish two hosts that share an address.
        let boot: String = self.boot_id.chars().take(8).flat_map(char::escape_default).collect();
        write!(f, "process {:016x} at {} (boot {boot})", self.nonce, self.address)
    }
}

/// Tracks each node's most recent sessions.
#[derive(Debug, Default)]
pub(crate) struct CloneDetector {
    /// When each recent session opened, in milliseconds, and its process.
    nodes: BTreeMap<NodeName, VecDeque<(u64, AgentProcess)>>,
    /// The nonce of the process currently accepted as each node.
    accepted_nonces: BTreeMap<NodeName, u64>,
}

impl CloneDetector {
    /// Returns whether a process other than `nonce` is currently accepted as `node`.
    pub(crate) fn has_other_process(&self, node: &NodeName, nonce: u64) -> bool {
        self.accepted_nonces.get(node).is_some_and(|accepted_nonce| *accepted_nonce != nonce)
    }

    /// Accepts the process `nonce` as `node` from now on.
    pub(crate) fn accept_agent_process(&mut self, node: &NodeName, nonce: u64) {
        self.accepted_nonces.insert(node.clone(), nonce);
    }

    /// Records that `process` opened a session at `now_ms` (monotonic clock). If two processes have
    /// alternated three times within a minute, returns them in a stable order and resets the count.
    pub(crate) fn record_session(
        &mut self,
        node: &NodeName,
        now_ms: u64,
        process: AgentProcess,
    ) -> Option<(AgentProcess, AgentProcess)> {
        let sessions = self.nodes.entry(node.clone()).or_default();
        match sessions.back_mut() {
            // A reconnect by the same process is not an alternation.
            Some((at_ms, last)) if last.nonce == process.nonce => *at_ms = now_ms,
            _ => sessions.push_back((now_ms, process)),
        }
        while sessions.len() > SESSIONS_TO_DETECT
            || sessions.front().is_some_and(|(at_ms, _)| now_ms.saturating_sub(*at_ms) > WINDOW_MS)
        {
            sessions.pop_front();
        }

        let [(_, first), (_, second), (_, third), (_, fourth)] = sessions.make_contiguous() else {
            return None;
        };
        if first.nonce != third.nonce || second.nonce != fourth.nonce {
            return None;
        }

        let pair = (third.clone().min(fourth.clone()), third.clone().max(fourth.clone()));
        sessions.clear();
        Some(pair)
    }
}

/// Cordons a node that two agents claim to be, naming both in the reason. Running work continues.
pub(crate) async fn cordon_cloned_node(
    ctx: &SessionContext,
    node: &NodeName,
    first: &AgentProcess,
    second: &AgentProcess,
) {
    tracing::error!(%node, one = %first, other = %second, "two agents claim to be this node; cordoning it");

    let view = ctx.replicated.local_view();
    let Some(stored_node) = view.state.nodes.get(node) else { return };
    let eligibility = match stored_node.eligibility {
        Eligibility::Open => Eligibility::Cordoned,
        current @ (Eligibility::Cordoned | Eligibility::Draining) => current,
    };
    let command = SetEligibility {
        node: node.clone(),
        eligibility,
        reason: format!(
            "two agents claim to be this node: {first} and {second}; its state directory was copied. Stop one \
             of them and give it its own directory and join token, then run `runyard nodes uncordon {node}`"
        ),
        principal: "coordinator".to_owned(),
    };

    if let Err(error) = ctx.replicated.propose(Command::SetEligibility(command)).await {
        // The agents keep alternating, so they will be detected again.
        tracing::warn!(%node, %error, "failed to cordon node");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(nonce: u64) -> AgentProcess {
        AgentProcess { nonce, address: format!("10.0.0.{nonce}"), boot_id: "boot".into() }
    }

    /// Opens a session for each nonce, `apart_ms` apart, and returns for each whether a clone was
    /// detected.
    fn shows(nonces: &[u64], apart_ms: u64) -> Vec<bool> {
        let node: NodeName = "gpu-7".parse().expect("a name");
        let mut clones = CloneDetector::default();
        let note = |(at, nonce): (usize, &u64)| {
            clones.record_session(&node, at as u64 * apart_ms, process(*nonce)).is_some()
        };
        nonces.iter().enumerate().map(note).collect()
    }

    #[test]
    fn f29_three_session_alternations_in_a_minute_are_detected_as_clone() {
        assert_eq!(shows(&[1, 2, 1, 2], 5_000), [false, false, false, true]);
        let again = shows(&[1, 2, 1, 2, 1, 2, 1, 2], 5_000);
        assert_eq!(again, [false, false, false, true, false, false, false, true]);
        assert_eq!(shows(&[9, 1, 1, 2, 2, 1, 2], 1_000).iter().filter(|seen| **seen).count(), 1);
    }

    #[test]
    fn f29_restarts_reconnects_and_slow_alternations_are_not_clones() {
        for (nonces, apart_ms) in [
            // A crash loop, one process that keeps reconnecting, and an upgrade that is rolled
            // back.
            (&[1, 2, 3, 4, 5, 6, 7, 8][..], 100),
            (&[1; 50], 100),
            (&[1, 1, 2, 2, 2, 3, 3], 100),
            (&[1, 2, 1], 100),
            // Four sessions span more than a minute.
            (&[1, 2, 1, 2, 1, 2], 21_000),
        ] {
            assert!(!shows(nonces, apart_ms).contains(&true), "{nonces:?}");
        }
    }

    #[test]
    fn f29_clone_detection_is_per_node_and_reports_processes_in_stable_order() {
        let mut clones = CloneDetector::default();
        let names: Vec<NodeName> =
            ["a", "b"].iter().map(|name| name.parse().expect("a name")).collect();
        let mut found = Vec::new();
        for (at_ms, nonce) in [(0, 7), (1, 3), (2, 7), (3, 3)] {
            for (node, nonce) in [(&names[0], nonce), (&names[1], 10 - nonce)] {
                found.extend(clones.record_session(node, at_ms, process(nonce)));
            }
        }
        assert_eq!(found, [(process(3), process(7)), (process(3), process(7))]);
        let text = process(255).to_string();
        assert_eq!(text, "process 00000000000000ff at 10.0.0.255 (boot boot)");
    }
}
