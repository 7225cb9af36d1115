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
const NUMBER_MAX: u64 = 1 << 62;

impl RaftCore {
    /// Checks that a correct member of this cluster could have sent `message`.
    ///
    /// # Errors
    ///
    /// Returns the reason that the message is invalid.
    pub(super) fn check(&self, message: &Message) -> Result<(), &'static str> {
        let (raft, kind) = (&self.raw.raft, message.get_msg_type());
        let numbers = [
            message.term,
            message.log_term,
            message.index,
            message.commit,
            message.commit_term,
            message.reject_hint,
        ];
        require(
            numbers.iter().all(|number| *number < NUMBER_MAX),
            "a term or index is out of range",
        )?;
        require(message.from != 0, "the sender is missing")?;
        // ReadIndex requests are the only messages that raft-rs sends without a term.
        let is_timeless = kind == MessageType::MsgReadIndex;
        require((message.term == 0) == is_timeless, "the term is invalid for the message type")?;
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
                let is_beyond = message.index > raft.raft_log.last_index();
                let is_answer = self.leads() && message.term == raft.term && !message.reject;
                require(
                    !(is_beyond && is_answer),
                    "it acknowledges entries that the leader does not have",
                )
            }
            // This peer requests votes only once its whole log is durable.
            MessageType::MsgRequestVoteResponse => {
                let asks = raft.state == StateRole::Candidate;
                require(message.reject || !asks || self.is_durable(), "no vote was requested")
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
    pub(super) fn is_snapshot_consistent_with_log(&self, mark: &SnapshotMeta) -> bool {
        let log = &self.raw.raft.raft_log;
        mark.index != log.committed || log.match_term(mark.index, mark.term)
    }
}

/// Checks that the entries are contiguous, follow the message's previous index, and have no term
/// later than the leader's.
fn check_entries(message: &Message) -> Result<(), &'static str> {
    let mut before = (message.index, message.log_term);
    require(before.0 > 0 && before.1 > 0, "the previous index or term is 0")?;
    for entry in &message.entries {
        require(
            entry.index == before.0 + 1 && entry.term >= before.1,
            "the entries are not contiguous",
        )?;
        before = (entry.index, entry.term);
    }
    require(before.1 <= message.term, "an entry's term is later than the message's")
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}
