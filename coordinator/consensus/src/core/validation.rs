//! Validates messages before they reach raft-rs.
//!
//! raft-rs trusts cluster members and panics on messages that a correct member would never send. A
//! member may have a corrupt disk or run a different binary than before, and that must not crash
//! other peers.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftCore;
use crate::snapshot::SnapshotMeta;

/// Upper bound on terms and indexes. No real cluster reaches it, and sums of such numbers cannot
/// overflow.
const TERM_OR_INDEX_MAX: u64 = 1 << 62;

impl RaftCore {
    /// Checks that a correct member of this cluster could have sent `message`.
    ///
    /// # Errors
    ///
    /// Returns the reason that the message is invalid.
    pub(super) fn validate_message(&self, message: &Message) -> Result<(), &'static str> {
        let raft = &self.raw_node.raft;
        let kind = message.get_msg_type();

        let numbers = [
            message.term,
            message.log_term,
            message.index,
            message.commit,
            message.commit_term,
            message.reject_hint,
        ];
        require(
            numbers.iter().all(|number| *number < TERM_OR_INDEX_MAX),
            "a term or index is out of range",
        )?;
        require(message.from != 0, "the sender is missing")?;
        // ReadIndex requests are the only messages that raft-rs sends without a term.
        let expects_no_term = kind == MessageType::MsgReadIndex;
        require(
            (message.term == 0) == expects_no_term,
            "the term is invalid for the message type",
        )?;

        match kind {
            MessageType::MsgAppend => check_entries(message),
            MessageType::MsgSnapshot => {
                let term = message.get_snapshot().get_metadata().term;
                require(
                    (1..=message.term).contains(&term),
                    "the snapshot's term is 0 or later than the message's",
                )
            }
            // A heartbeat's commit index never exceeds what this peer has acknowledged.
            MessageType::MsgHeartbeat => require(
                message.commit <= raft.raft_log.last_index(),
                "this peer has lost committed entries: its disk was rolled back to an older state or is \
                 corrupt; replace this peer",
            ),
            MessageType::MsgAppendResponse => {
                require(message.request_snapshot == 0, "unexpected snapshot request")?;
                let is_beyond_log = message.index > raft.raft_log.last_index();
                let is_acknowledgement =
                    self.is_leader() && message.term == raft.term && !message.reject;
                require(
                    !(is_beyond_log && is_acknowledgement),
                    "it acknowledges entries that the leader does not have",
                )
            }
            // This peer requests votes only once its whole log is durable.
            MessageType::MsgRequestVoteResponse => {
                let is_candidate = raft.state == StateRole::Candidate;
                require(
                    message.reject || !is_candidate || self.is_log_durable(),
                    "no vote was requested",
                )
            }
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                require(message.entries.len() == 1, "expected exactly one read request")
            }
            MessageType::MsgRequestVote
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => Ok(()),
            // Proposals are forwarded by the server, which knows the caller's identity.
            MessageType::MsgPropose
            | MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => Err("the message type is local-only"),
        }
    }

    /// Returns whether a snapshot is consistent with the local committed log: at the commit index
    /// itself, the terms must match.
    pub(super) fn is_snapshot_consistent_with_log(&self, meta: &SnapshotMeta) -> bool {
        let log = &self.raw_node.raft.raft_log;
        meta.index != log.committed || log.match_term(meta.index, meta.term)
    }
}

/// Checks that the entries are contiguous, follow the message's previous index, and have no term
/// later than the leader's.
fn check_entries(message: &Message) -> Result<(), &'static str> {
    let mut previous_index = message.index;
    let mut previous_term = message.log_term;
    require(previous_index > 0 && previous_term > 0, "the previous index or term is 0")?;

    for entry in &message.entries {
        require(
            entry.index == previous_index + 1 && entry.term >= previous_term,
            "the entries are not contiguous",
        )?;
        previous_index = entry.index;
        previous_term = entry.term;
    }

    require(previous_term <= message.term, "an entry's term is later than the message's")
}

fn require(condition: bool, reason: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(reason) }
}
